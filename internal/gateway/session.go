package gateway

import (
	"cmp"
	"fmt"
	"math/rand/v2"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/fairlead-platform/fairlead/internal/gateway/dispatch"
	"github.com/fairlead-platform/fairlead/internal/schema/naming"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/internal/schema/rules"
)

// This file implements session affinity. A session's token is only a preference among the instances that the
// request could reach anyway, so it needs no signature.

const (
	// sessionHeader carries a rule's session to an activator or another region, which do not know the rule, and
	// the new token back.
	sessionHeader = "Fairlead-Session"
	// maxSessionWait limits how long a request waits for its session's instance before it takes any.
	maxSessionWait = 10 * time.Second
)

// session is a request's part in a session.
type session struct {
	rules.Affinity
	ofRule bool   // Affinity is that of the request's rule
	value  string // from the client; may be empty
	// excused is the number of failed attempts that do not move the session. Healthy servers retire connections.
	excused int
}

// token is the value that a client gets for its session. Both parts are hashes.
type token struct {
	backend  uint32
	instance uint64
}

const tokenPrefix = "fl1-"

// encode adds a random part, so that the sessions of an instance that has gone hash to different ones.
func (t token) encode() string {
	return fmt.Sprintf("%s%08x%016x%08x", tokenPrefix, t.backend, t.instance, rand.Uint32())
}

// parseToken returns the zero token if text is not one.
func parseToken(text string) token {
	digits, ok := strings.CutPrefix(text, tokenPrefix)
	if !ok || len(digits) != 32 {
		return token{}
	}
	backend, err1 := strconv.ParseUint(digits[:8], 16, 32)
	instance, err2 := strconv.ParseUint(digits[8:24], 16, 64)
	if err1 != nil || err2 != nil {
		return token{}
	}
	return token{uint32(backend), instance}
}

// backendName identifies a service and tag, in a form that is valid in a cookie's name.
func backendName(service, tag string) string { return strings.TrimSuffix(service+"."+tag, ".") }

func backendHash(service, tag string) uint32 {
	return uint32(dispatch.Hash(backendName(service, tag)) >> 32)
}

// serviceAffinity returns the affinity of a service that has the setting. Services can share a host name, so each
// has its own cookie.
func serviceAffinity(service, tag string) rules.Affinity {
	return rules.Affinity{Cookie: "fairlead-session-" + backendName(service, tag)}
}

func sessionValue(r *http.Request, a rules.Affinity) string {
	if a.Header != "" {
		return r.Header.Get(a.Header)
	}
	if c, err := r.Cookie(a.Cookie); err == nil {
		return c.Value
	}
	return ""
}

func (s *service) hasAffinity() bool {
	return len(s.queues) > 0 && s.queues[0].attributes().SessionAffinity
}

// startSession finds the request's session, if affinity applies. relayed is its original sessionHeader.
func (x *exchange) startSession(relayed []string) {
	if relayed != nil {
		delete(x.r.Header, sessionHeader)
	}
	switch a := x.rule().Affinity; {
	case x.fromGateway: // its response is not for the client
		return
	case a != nil:
		x.session = &session{Affinity: *a, ofRule: true, value: sessionValue(x.r, *a)}
	case len(relayed) > 0 && !x.g.forCaller:
		x.session = &session{Affinity: rules.Affinity{Header: sessionHeader}, ofRule: true}
		// A public client must not be able to aim at one instance of a service that has no affinity.
		if isInternalRequest(x.r) || x.crossing != nil {
			x.session.value = relayed[0]
		}
	case x.svc.hasAffinity():
		a := serviceAffinity(x.svc.name, x.entry.Tag)
		x.session = &session{Affinity: a, value: sessionValue(x.r, a)}
	default:
		return
	}
	s := x.session
	if x.entry.Session.Token = parseToken(s.value).instance; s.Header != "" && s.value != "" {
		x.entry.Session.Key = dispatch.Hash(s.value)
	} else if x.entry.Session.Token == 0 {
		s.value = "" // a cookie holds only tokens
	}
}

// chooseSplit returns the index of the request's traffic split, or -1. held is set if that has its session's instance.
func (x *exchange) chooseSplit() (i int, held bool) {
	t := &x.entry
	if x.session != nil && x.failures.total() > x.session.excused {
		t.Session = dispatch.Session{}
	}
	if i = x.svc.splitHolding(t.Session.Token, t.Tag, t.Route); i >= 0 {
		return i, true
	}
	if t.Session.Key == 0 || t.Tag != "" {
		return x.svc.chooser.Choose(t.Tag, rand.Uint32()), false
	}
	return rendezvous(t.Session.Key, x.svc.splits, func(s routing.Split) (string, int) {
		return strings.TrimPrefix(s.Group, revisionGroupPrefix), s.Percent
	}), false
}

// splitHolding returns the index of a split that gets requests with the tag and has the instance with a token, or -1.
func (s *service) splitHolding(token uint64, tag, route string) int {
	for i := 0; i < len(s.splits) && token != 0; i++ {
		if split := &s.splits[i]; tag == "" && split.Percent <= 0 || tag != "" && split.Tag != tag {
			continue
		}
		gq := s.queues[i]
		gq.mu.Lock()
		holds := gq.q.HoldsSession(token, route)
		gq.mu.Unlock()
		if holds {
			return i
		}
	}
	return -1
}

// rendezvous returns the index of the candidate that a key selects, or -1 if none has a positive weight.
func rendezvous[T any](key uint64, candidates []T, describe func(T) (name string, weight int)) int {
	chosen, best, seen := -1, 0.0, map[string]uint64{}
	for i, c := range candidates {
		name, weight := describe(c)
		if score := dispatch.Score(key, dispatch.Hash(name)+seen[name], weight); score > best {
			chosen, best = i, score
		}
		if weight > 0 {
			seen[name]++ // candidates with one name must score independently
		}
	}
	return chosen
}

// sessionBackend returns the back end of a rule that the request's session selects, or nil. serviceOf returns nil
// for one that the request cannot reach.
func sessionBackend(r *http.Request, rule *rules.Rule, serviceOf func(*rules.Backend) *service) *rules.Backend {
	if rule.Affinity == nil && r.Header["Cookie"] == nil {
		return nil
	}
	var value string
	for i := range rule.Backends {
		b := &rule.Backends[i]
		if rule.Affinity == nil {
			value = sessionValue(r, serviceAffinity(b.Service, b.Tag))
		} else if i == 0 {
			value = sessionValue(r, *rule.Affinity)
		}
		if t := parseToken(value); t.instance != 0 && b.Weight > 0 && t.backend == backendHash(b.Service, b.Tag) {
			if s := serviceOf(b); s != nil && (rule.Affinity != nil || s.hasAffinity()) && s.splitHolding(t.instance, b.Tag, rule.Name) >= 0 {
				return b
			}
		}
	}
	if rule.Affinity == nil || rule.Affinity.Header == "" || value == "" {
		return nil
	}
	describe := func(b rules.Backend) (string, int) { return "backend/" + backendName(b.Service, b.Tag), b.Weight }
	if i := rendezvous(dispatch.Hash(value), rule.Backends, describe); i >= 0 {
		return &rule.Backends[i]
	}
	return nil
}

// followSession replaces the back end that a rule has drawn with that of the request's session, if there is one.
func (ix *routeIndex) followSession(r *http.Request, drawn selection) selection {
	d := drawn.decision
	if d == nil || d.Entry == nil || len(d.Rule.Backends) < 2 {
		return drawn
	}
	if _, _, tagged := naming.CutTag(normalizeHostname(r.Host)); tagged {
		return drawn
	}
	with := func(b *rules.Backend) selection {
		ix.mu.RLock()
		defer ix.mu.RUnlock()
		return ix.selectBackend(ix.hostsFor(r), &rules.Decision{Entry: d.Entry, Backend: b, Authority: d.Authority, Path: d.Path})
	}
	b := sessionBackend(r, d.Rule, func(b *rules.Backend) *service { return with(b).svc })
	if b == nil {
		return drawn
	}
	out := with(b)
	out.protection = drawn.protection // the index may have newer rules by now
	return out
}

// FollowSession replaces the back end in a result of [ApplyRules] with that of the request's session, if there is
// one. dispatcherOf returns nil for a back end that the caller cannot reach.
func FollowSession(r *http.Request, d *rules.Decision, dispatcherOf func(*rules.Backend) *Dispatcher) {
	if len(d.Rule.Backends) < 2 {
		return
	}
	d.Backend = cmp.Or(sessionBackend(r, d.Rule, func(b *rules.Backend) *service {
		if to := dispatcherOf(b); to != nil {
			return to.service.Load()
		}
		return nil
	}), d.Backend)
}

// relays reports whether the attempt goes to another gateway, which chooses the instance.
func (a *attempt) relays() bool { return a.backend == nil || a.toActivator() }

// renewSession gives the client a token in h, unless its own leads to the instance that has responded.
func (a *attempt) renewSession(h, received http.Header) {
	x := a.exchange
	s := x.session
	if s == nil {
		if a.relays() || x.fromGateway || !a.backend.queue.attributes().SessionAffinity {
			return
		}
		s = &session{Affinity: serviceAffinity(x.svc.name, x.entry.Tag)} // the view arrived after the request
	}
	old, next := parseToken(s.value), token{backend: backendHash(x.svc.name, x.entry.Tag)}
	if s.Header != "" && s.value != "" && old.instance == 0 {
		return // the client has its own value
	}
	if a.relays() { // the other gateway sets the service's cookie itself
		next.instance = parseToken(received.Get(sessionHeader)).instance
	} else {
		next.instance = dispatch.Token(a.backend.inst.ID)
	}
	switch {
	case next == old || next.instance == 0:
	case s.Header != "":
		h.Set(s.Header, next.encode())
	default:
		c := http.Cookie{
			Name: s.Cookie, Value: next.encode(), Path: "/", HttpOnly: true, SameSite: http.SameSiteLaxMode,
			MaxAge: int((s.MaxAge + time.Second - 1) / time.Second),
		}
		// The cookie grants nothing, and pages of other sites need it for their calls. Browsers allow that only with TLS.
		if x.r.Header.Get("X-Forwarded-Proto") == "https" {
			c.Secure, c.SameSite = true, http.SameSiteNoneMode
		}
		h["Set-Cookie"] = append(slices.Clip(h["Set-Cookie"]), c.String())
	}
}
