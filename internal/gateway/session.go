package gateway

import (
	"cmp"
	"math/rand/v2"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/fairlead-platform/fairlead/internal/gateway/dispatch"
	"github.com/fairlead-platform/fairlead/internal/schema/naming"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/internal/schema/rules"
)

// This file implements session affinity, with the tokens and hashes of package rules.

// maxSessionWait limits how long a request waits for its session's instance before it takes any.
const maxSessionWait = 10 * time.Second

// session is a request's part in a session.
type session struct {
	rules.Session
	// excused is the number of failed attempts that do not move the session. Healthy servers retire connections.
	excused int
}

func (s *service) hasAffinity() bool {
	return s.attributes().SessionAffinity
}

// startSession finds the request's session, if affinity applies. relayed is its original rules.SessionHeader.
func (x *exchange) startSession(relayed []string) {
	if relayed != nil {
		delete(x.r.Header, rules.SessionHeader)
	}
	switch a := x.rule().Affinity; {
	case x.fromGateway: // its response is not for the client
		return
	case a != nil:
		x.session = &session{Session: rules.FindSession(x.r.Header, a, x.svc.name, x.entry.Tag)}
	case len(relayed) > 0 && !x.g.forCaller:
		x.session = &session{Session: rules.FindSession(nil, &rules.Affinity{Header: rules.SessionHeader}, x.svc.name, x.entry.Tag)}
		// A public client must not be able to aim at one instance of a service that has no affinity.
		if isInternalRequest(x.r) || x.crossing != nil {
			x.session.Value = relayed[0]
		}
	case x.svc.hasAffinity():
		x.session = &session{Session: rules.FindSession(x.r.Header, nil, x.svc.name, x.entry.Tag)}
	default:
		return
	}
	s := x.session
	if x.entry.Session.Token = rules.TokenInstance(s.Value); s.HasKey() {
		x.entry.Session.Key = rules.Hash(s.Value)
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
		i = x.svc.chooser.Choose(t.Tag, rand.Uint32())
	} else {
		i = rules.Rendezvous(t.Session.Key, x.svc.splits, describeSplit)
	}
	if x.g.forCaller && i >= 0 && t.Route != "" && t.Tag == "" && x.svc.splitFails(i, t.Route) {
		// A caller has a split for each revision, but a route is withdrawn from an instance if any revision in its
		// request group still serves it.
		others := slices.Clone(x.svc.splits)
		for j := range others {
			if x.svc.splitFails(j, t.Route) {
				others[j].Percent = 0
			}
		}
		if j := rules.Rendezvous(cmp.Or(t.Session.Key, rand.Uint64()), others, describeSplit); j >= 0 {
			i = j
		}
	}
	return i, false
}

func describeSplit(s routing.Split) (name string, weight int) {
	return strings.TrimPrefix(s.Group, revisionGroupPrefix), s.Percent
}

// splitFails reports whether all instances of a split fail a route.
func (s *service) splitFails(i int, route string) bool {
	gq := s.queues[i]
	gq.mu.Lock()
	defer gq.mu.Unlock()
	return gq.q.FailsRoute(route)
}

// keepsSessions reports whether sessions whose requests have the tag, which may be empty, can stay on a split.
func keepsSessions(split routing.Split, tag string) bool {
	if tag != "" {
		return split.Tag == tag
	}
	return split.Percent > 0 || split.Role() == routing.Standby
}

// splitHolding returns the index of a split that gets requests with the tag and has the instance with a token, or -1.
func (s *service) splitHolding(token uint64, tag, route string) int {
	for i := 0; i < len(s.splits) && token != 0; i++ {
		if !keepsSessions(s.splits[i], tag) {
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

// sessionBackend returns the back end of a rule that the request's session selects, or nil. serviceOf returns nil
// for one that the request cannot reach.
func sessionBackend(r *http.Request, rule *rules.Rule, serviceOf func(*rules.Backend) *service) *rules.Backend {
	return rule.SessionBackend(r.Header, func(b *rules.Backend, instance uint64) bool {
		s := serviceOf(b)
		return s != nil && (rule.Affinity != nil || s.hasAffinity()) && s.splitHolding(instance, b.Tag, rule.Name) >= 0
	})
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
	out.protections, out.vouched, out.mirrors = drawn.protections, drawn.vouched, drawn.mirrors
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
	if x.entry.Diverted && x.rescue.discarded > 0 { // one rescued request does not move its session
		return
	}
	s := x.session
	if s == nil {
		if a.relays() || x.fromGateway || !a.backend.queue.attributes().SessionAffinity {
			return
		}
		s = &session{Session: rules.FindSession(nil, nil, x.svc.name, x.entry.Tag)} // the view arrived after the request
	}
	instance := rules.TokenInstance(received.Get(rules.SessionHeader)) // another gateway sets the service's cookie itself
	if !a.relays() {
		instance = rules.InstanceToken(a.backend.inst.ID)
	}
	s.Renew(h, instance, x.r.Header.Get("X-Forwarded-Proto") == "https")
}
