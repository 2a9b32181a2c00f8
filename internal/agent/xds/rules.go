package xds

import (
	"cmp"
	"fmt"
	"iter"
	"maps"
	"slices"
	"strings"
	"sync"

	routev3 "github.com/envoyproxy/go-control-plane/envoy/config/route/v3"

	"github.com/fairlead-platform/fairlead/internal/agent/downstream"
	"github.com/fairlead-platform/fairlead/internal/agent/xds/bootstrap"
	"github.com/fairlead-platform/fairlead/internal/schema/rules"
	"github.com/fairlead-platform/fairlead/internal/stream/balance"
	"github.com/fairlead-platform/fairlead/internal/stream/viewclient"
	"github.com/fairlead-platform/fairlead/view"
)

// This file tracks the routing rules of services and their back ends. rules_envoy.go and rules_grpc.go translate
// them. See docs/adr/0102.

// ruleSet holds the routing rules of one service. It is immutable, and nil if there are none.
type ruleSet struct {
	text     string
	entries  []ruleEntry     // in order of precedence
	backends map[string]bool // the services that get requests, or copies of them
}

// ruleEntry is an entry with the matches that Envoy needs for it.
type ruleEntry struct {
	*rules.Entry
	match *routev3.RouteMatch
	// misread, unless it is nil, matches the paths that a server could take for ones that satisfy the entry.
	misread *routev3.RouteMatch
}

func newRuleSet(text string) (*ruleSet, error) {
	sets, err := rules.Decode(text)
	if len(sets) == 0 {
		return nil, err
	}
	s := &ruleSet{text: text, backends: map[string]bool{}}
	for _, e := range rules.NewTable(sets).Entries() {
		s.entries = append(s.entries, newRuleEntry(e))
		destinations := weighted(e.Rule)
		for _, m := range e.Rule.Mirrors {
			destinations = append(destinations, m.Backend)
		}
		for _, b := range destinations {
			if _, _, _, err := bootstrap.ParseService(target{service: b.Service, tag: b.Tag, port: b.Port}.String()); err != nil {
				return nil, fmt.Errorf("cannot read the routing rules: a back end of %s: %w", e.Set.Name, err)
			}
			s.backends[b.Service] = true
		}
	}
	return s, nil
}

func (s *ruleSet) services() iter.Seq[string] { return maps.Keys(cmp.Or(s, &ruleSet{}).backends) }

// weighted returns the back ends of a rule that get requests.
func weighted(r *rules.Rule) []rules.Backend {
	return slices.DeleteFunc(slices.Clone(r.Backends), func(b rules.Backend) bool { return b.Weight == 0 || r.Redirect != nil })
}

// ruleCache shares a service's compiled rules between streams.
type ruleCache struct {
	mu    sync.Mutex
	valid *ruleSet
}

// get returns the rules in text. If it returns an error, they are the last valid ones instead.
func (c *ruleCache) get(text string) (*ruleSet, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.valid == nil || c.valid.text != text {
		s, err := newRuleSet(text)
		if err != nil {
			return c.valid, err
		}
		c.valid = s
	}
	return c.valid, nil
}

// ruleState is one stream's progress in applying a service's rules. It is zero unless the client addresses the
// service, and has had a view of it.
type ruleState struct {
	started bool
	text    string
	err     error // why text cannot be used
	// latest replaces applied once its new back ends can be served, so that the change fails no request.
	applied, latest *ruleSet
}

// updateRules advances the state of each service's rules, and reports whether any changed.
func (s *snapshot) updateRules() (changed bool) {
	for _, svc := range s.services {
		r, before := &svc.rules, svc.rules
		switch {
		case !svc.addressed || svc.state == downstream.Denied:
			*r = ruleState{}
		case svc.view != nil && (!r.started || svc.view.Rules != r.text):
			if r.latest, r.err = svc.endpoints.rules.get(svc.view.Rules); !r.started {
				r.applied = r.latest
			}
			r.started, r.text = true, svc.view.Rules
		case r.applied != r.latest && s.awaitedBackend(r) == "":
			r.applied = r.latest
		}
		changed = changed || r.applied != before.applied || r.latest != before.latest
	}
	return changed
}

// awaitedBackend returns a back end that only the latest rules have, and whose view may still arrive, or "".
func (s *snapshot) awaitedBackend(r *ruleState) (awaited string) {
	for name := range r.latest.services() {
		state := s.services[name].state
		if (state == downstream.Loading || state == downstream.Unavailable) && (r.applied == nil || !r.applied.backends[name]) {
			awaited = max(awaited, name)
		}
	}
	return awaited
}

// isBackend reports whether the rules of some service name another.
func (s *snapshot) isBackend(name string) bool {
	for _, svc := range s.services {
		if svc.rules.latest != nil && svc.rules.latest.backends[name] {
			return true
		}
	}
	return false
}

// rulesOf returns the rules that apply to the requests for a target, or nil.
func (s *snapshot) rulesOf(t target) *ruleSet {
	svc := s.services[t.service]
	if v := svc.view; t.tag != "" || v == nil && t.port != "" || v != nil && (v.Deleted || v.Protocol == view.TCP) {
		return nil
	}
	if svc.rules.applied == nil || portView(svc.view, t.port) != svc.view {
		return nil
	}
	return svc.rules.applied
}

// ruleProblem describes how the client's routes differ from the service's rules, if they do.
func (s *snapshot) ruleProblem(svc *service) string {
	switch r := &svc.rules; {
	case r.err != nil:
		return r.err.Error() + "; the client keeps the previous ones"
	case r.applied != r.latest:
		if name := s.awaitedBackend(r); name != "" && s.services[name].state == downstream.Unavailable {
			return "the client keeps the previous routing rules until the endpoints of " + name + " can be loaded"
		}
	}
	const maxListed = 3
	if more := len(svc.unsupported) - maxListed; more > 0 {
		return fmt.Sprintf("%s; and %d more", strings.Join(svc.unsupported[:maxListed], "; "), more)
	}
	return strings.Join(svc.unsupported, "; ")
}

// cannotApply records a difference between the client's routes and the service's settings.
func (s *service) cannotApply(format string, args ...any) {
	if text := fmt.Sprintf(format, args...); !slices.Contains(s.unsupported, text) {
		s.unsupported = append(s.unsupported, text)
	}
}

func describeRule(e *rules.Entry) string {
	for i := range e.Set.Rules {
		if &e.Set.Rules[i] == e.Rule && e.Rule.Name == "" {
			return fmt.Sprintf("rules[%d] of %s", i, e.Set.Name)
		}
	}
	return "rule " + e.Rule.Name + " of " + e.Set.Name
}

// backendTarget returns the target for a back end of one of parent's rules. generated is set if the request has
// arrived at one of the listeners that the server configures.
func (s *snapshot) backendTarget(parent target, r *rules.Rule, b *rules.Backend, generated bool) target {
	t := target{service: b.Service, tag: b.Tag, port: b.Port, rule: r.Name}
	if generated && t.service != parent.service {
		t.traits |= logged
	}
	if !s.node.isEnvoy && t.host() != parent.host() {
		t.traits |= direct
	}
	if s.node.hashes(r) {
		t.traits |= hashed
	}
	if r.Affinity != nil && s.node.isEnvoy {
		t.traits |= sticky
	}
	return t
}

// backendTargets returns the targets to which the rules for a target lead, possibly with repetitions.
func (s *snapshot) backendTargets(t target, generated bool) (all []target) {
	for _, e := range cmp.Or(s.rulesOf(t), &ruleSet{}).entries {
		for _, b := range weighted(e.Rule) {
			all = append(all, s.backendTarget(t, e.Rule, &b, generated))
		}
		for i := range e.Rule.Mirrors {
			all = append(all, mirrorTarget(&e.Rule.Mirrors[i]))
		}
	}
	return all
}

// narrow returns the part of the view of t's port that its clusters have. v may be nil.
func (t target) narrow(v *view.Service) *view.Service {
	switch {
	case v == nil:
	case t.traits&mirrored != 0:
		v = withoutGateways(v)
	case t.traits&rescuing != 0:
		v = baselineView(v)
	}
	return avoidFailing(v, t)
}

// avoidFailing returns v without the endpoints that fail the target's rule, unless no other is usable. v may be nil.
func avoidFailing(v *view.Service, t target) *view.Service {
	if v == nil || t.rule == "" {
		return v
	}
	var failing []string
	for i := range v.Endpoints {
		if e := &v.Endpoints[i]; e.FailingRoutes != "" && e.FailsRoute(t.rule) {
			failing = append(failing, e.ID)
		}
	}
	slices.Sort(failing)
	if rest := viewclient.EntryWithout(v, failing); balance.CountUsable(rest, t.tag, 1) > 0 {
		return rest
	}
	return v
}
