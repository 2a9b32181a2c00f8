package rules

import (
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"math"
	"math/rand/v2"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"time"
)

// This file has the tokens and hashes of session affinity, by which gateways, node proxies and resolvers select the
// same instance without shared state. A token is only a preference among the instances that the request could reach
// anyway, or could before the last deploy, so it needs no signature.

// SessionHeader carries a rule's session to an activator or another region, which do not know the rule, and the new
// token back.
const SessionHeader = "Fairlead-Session"

// Session is a request's part in a session.
type Session struct {
	Affinity
	OfRule bool   // Affinity is that of the request's rule
	Value  string // from the client; may be empty

	service, tag string
}

// FindSession returns the session of a request to a service and tag. ofRule is nil for the service's own affinity.
func FindSession(h http.Header, ofRule *Affinity, service, tag string) Session {
	s := Session{OfRule: ofRule != nil, service: service, tag: tag}
	if s.OfRule {
		s.Affinity = *ofRule
	} else { // services can share a host name, so each has its own cookie
		s.Cookie = "fairlead-session-" + backendName(service, tag)
	}
	if s.Header != "" {
		s.Value = h.Get(s.Header)
	} else if c, err := (&http.Request{Header: h}).Cookie(s.Cookie); err == nil && TokenInstance(c.Value) != 0 {
		s.Value = c.Value // a cookie holds only tokens
	}
	return s
}

// HasKey reports whether the [Hash] of the value selects an instance, if it is not the token of a usable one.
func (s *Session) HasKey() bool { return s.Header != "" && s.Value != "" }

// Renew gives the client a token in a response's header, unless its own leads to the instance that has responded.
// instance is an [InstanceToken], or zero if that is unknown.
func (s *Session) Renew(h http.Header, instance uint64, https bool) {
	old, next := parseToken(s.Value), token{backendHash(s.service, s.tag), instance}
	switch {
	case next == old || instance == 0:
	case s.HasKey() && old.instance == 0: // the client has its own value
	case s.Header != "":
		h.Set(s.Header, next.encode())
	default:
		c := http.Cookie{
			Name: s.Cookie, Value: next.encode(), Path: "/", HttpOnly: true, SameSite: http.SameSiteLaxMode,
			MaxAge: int((s.MaxAge + time.Second - 1) / time.Second),
		}
		// The cookie grants nothing, and pages of other sites need it for their calls. Browsers allow that only with TLS.
		if https {
			c.Secure, c.SameSite = true, http.SameSiteNoneMode
		}
		h["Set-Cookie"] = append(slices.Clip(h["Set-Cookie"]), c.String())
	}
}

// SessionBackend returns the back end that a request's session selects, or nil. holds reports whether a back end has
// affinity for the rule, and would give the request to the instance with an [InstanceToken].
func (r *Rule) SessionBackend(h http.Header, holds func(b *Backend, instance uint64) bool) *Backend {
	if len(r.Backends) < 2 || r.Affinity == nil && h["Cookie"] == nil {
		return nil
	}
	var s Session
	for i := range r.Backends {
		b := &r.Backends[i]
		if r.Affinity == nil || i == 0 {
			s = FindSession(h, r.Affinity, b.Service, b.Tag)
		}
		if t := parseToken(s.Value); t.instance != 0 && b.Weight > 0 && t.backend == backendHash(b.Service, b.Tag) && holds(b, t.instance) {
			return b
		}
	}
	if !s.HasKey() {
		return nil
	}
	describe := func(b Backend) (string, int) { return "backend/" + backendName(b.Service, b.Tag), b.Weight }
	if i := Rendezvous(Hash(s.Value), r.Backends, describe); i >= 0 {
		return &r.Backends[i]
	}
	return nil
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

// InstanceToken returns the nonzero hash of an instance ID that session tokens carry. All processes compute the same.
func InstanceToken(id string) uint64 { return Hash("instance/" + id) }

// TokenInstance returns the [InstanceToken] in a session's value, or zero.
func TokenInstance(value string) uint64 { return parseToken(value).instance }

// backendName identifies a service and tag, in a form that is valid in a cookie's name.
func backendName(service, tag string) string { return strings.TrimSuffix(service+"."+tag, ".") }

func backendHash(service, tag string) uint32 { return uint32(Hash(backendName(service, tag)) >> 32) }

// Hash returns a nonzero hash that is the same in every process and version.
func Hash(text string) uint64 {
	sum := sha256.Sum256([]byte(text))
	return binary.BigEndian.Uint64(sum[:]) | 1
}

// Rank combines two hashes with the finalizer of SplitMix64. Among a revision's instances, a key selects the one
// whose [InstanceToken] has the highest rank.
func Rank(key, candidate uint64) uint64 {
	x := key + candidate
	x = (x ^ x>>30) * 0xbf58476d1ce4e5b9
	x = (x ^ x>>27) * 0x94d049bb133111eb
	return x ^ x>>31
}

// Rendezvous returns the index of the candidate that a key selects, or -1 if none has a positive weight. Each gets a
// share of the keys that is proportional to its weight, and a change in one moves keys only to or from that one.
func Rendezvous[T any](key uint64, candidates []T, describe func(T) (name string, weight int)) int {
	chosen, best, seen := -1, 0.0, map[string]uint64{}
	for i, c := range candidates {
		name, weight := describe(c)
		uniform := (float64(Rank(key, Hash(name)+seen[name])>>12) + 0.5) / (1 << 52)
		if score := -float64(weight) / math.Log(uniform); score > best {
			chosen, best = i, score
		}
		if weight > 0 {
			seen[name]++ // candidates with one name must score independently
		}
	}
	return chosen
}
