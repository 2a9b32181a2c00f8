package resolver

import (
	"net/http"
	"slices"

	"github.com/fairlead-platform/fairlead/internal/schema/rules"
	"github.com/fairlead-platform/fairlead/internal/stream/outlier"
)

func (r router) Session(service string, ofRule *rules.Affinity, h http.Header, options []Option) (*rules.Session, []Option) {
	if ofRule == nil && !r.hasAffinity(service) {
		return nil, options
	}
	tag := ""
	for _, o := range options {
		if o.kind == optTag {
			tag = o.value
		}
	}
	s := rules.FindSession(h, ofRule, service, tag)
	if s.Value != "" {
		options = append(slices.Clip(options), Option{optSessionToken, s.Value})
	}
	if s.HasKey() {
		options = append(options, Option{optSessionKey, s.Value})
	}
	return &s, options
}

// hasAffinity reports whether the service has the setting for session affinity.
func (r router) hasAffinity(service string) bool {
	t := r.tableOf(service)
	return t != nil && t.view != nil && t.view.SessionAffinity
}

// tableOf returns nil if the service's endpoints are unknown.
func (r router) tableOf(service string) *pickTable {
	if sb := (*r.balancers.Load())[service]; sb != nil {
		return sb.loadTable()
	}
	return nil
}

// followSession replaces the back end that a rule has drawn with that of the request's session, if there is one.
func (r router) followSession(service string, d *rules.Decision, h http.Header, options []Option) {
	holds := func(b *rules.Backend, instance uint64) bool {
		if t := r.tableOf(b.Service); t == nil || len(t.endpoints) == 0 { // Pick would count an unroutable request
			return false
		}
		s, options := r.Session(b.Service, d.Rule.Affinity, h, r.backendOptions(service, d.Rule, b, options))
		if s == nil {
			return false
		}
		pick, _ := r.Pick(b.Service, options...)
		defer pick.Done(Unknown)
		return rules.InstanceToken(pick.ID()) == instance
	}
	if b := d.Rule.SessionBackend(h, holds); b != nil {
		d.Backend = b
	}
}

// sessionEndpoint returns the endpoint that f's session selects, or nil. It chooses as a gateway does.
func (t *pickTable) sessionEndpoint(f *pickFilter) *lbEndpoint {
	if t.usesStandby {
		t = t.standby
	}
	// Zones, weights and slowness do not count: they differ between clients, and long polls look slow.
	usable := func(m *lbEndpoint) bool {
		return f.matches(m) && !m.ejected.Load() && m.history.Route(t.route).Penalty() != outlier.Failing
	}
	type revision struct {
		name   string
		weight int64
		best   *lbEndpoint // nil if no endpoint can keep a session
		rank   uint64
	}
	revisions := make([]revision, 0, 4)
	for _, m := range t.endpoints {
		weight := m.effectiveWeight
		if f.ignoreTrafficSplit {
			weight = m.weight
		}
		if m.id == "" || m.isActivator() {
			continue
		}
		if weight == 0 {
			if m.sessionToken() == f.sessionToken && t.view != nil && t.view.IsSessionsOnly(m.Revision) && m.Verdict.InRotation() && usable(m) {
				return m
			}
			continue
		}
		i := slices.IndexFunc(revisions, func(r revision) bool { return r.name == m.Revision })
		if i < 0 {
			i, revisions = len(revisions), append(revisions, revision{name: m.Revision})
		}
		own, token := &revisions[i], m.sessionToken()
		own.weight += weight
		rank := rules.Rank(f.sessionKey, token)
		if token != f.sessionToken && (f.sessionKey == 0 || rank < own.rank) {
			continue
		}
		if !usable(m) {
			continue
		}
		if token == f.sessionToken {
			return m
		}
		own.best, own.rank = m, rank
	}
	revisions = slices.DeleteFunc(revisions, func(r revision) bool { return r.best == nil })
	if i := rules.Rendezvous(f.sessionKey, revisions, func(r revision) (string, int) { return r.name, int(r.weight) }); i >= 0 {
		return revisions[i].best
	}
	return nil
}

// sessionToken returns the instance's [rules.InstanceToken], which it computes on first use.
func (s *endpointStats) sessionToken() uint64 {
	if s.token.Load() == 0 {
		s.token.Store(rules.InstanceToken(s.id))
	}
	return s.token.Load()
}
