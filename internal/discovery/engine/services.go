package engine

import (
	"slices"

	"github.com/fairlead-platform/fairlead/internal/model/routetable"
	"github.com/fairlead-platform/fairlead/internal/model/viewdiff"
)

// serviceState is the tick loop's state for a service that has a route or an instance.
type serviceState struct {
	route        routetable.Route
	routed       bool     // the controller publishes a route
	routePending bool     // the view does not reflect the latest route or planned stop yet
	revisions    []string // in the view of a service without a deployment
	errors       fares
}

type serviceMap map[string]*serviceState

// get returns the state of a service, or a throwaway zero state if it is unknown.
func (m serviceMap) get(name string) *serviceState {
	if s := m[name]; s != nil {
		return s
	}
	return &serviceState{}
}

// contract puts a service's contract in force.
func (t *term) contract(name string) {
	t.services[name] = t.services.get(name)
	t.eval.SetService(name, t.settings.effective(name), t.settings.policy(name).Guard.Policy())
	t.eval.SetAttributes(name, t.settings.policy(name).Attributes())
}

// reconfigure applies changed settings to a service and its instances.
func (t *term) reconfigure(name string) {
	t.contract(name)
	for _, x := range t.reg.Of(name) {
		t.know(x)
		t.inventory.Invalidate(x) // self-reports depend on the contract
	}
}

// routes tells the evaluator what is published.
func (t *term) routes() {
	if e := t.lead.Epoch(); e != t.eval.Epoch {
		t.p.cfg.Views.Begin(e)
		for _, v := range t.eval.Lead(e) {
			t.p.cfg.Views.Publish(v, viewdiff.Adds)
		}
	}
	all, at := t.lead.Routes()
	if at == t.publisher.routesAt {
		return
	}
	t.publisher.routesAt = at
	routed := map[string]bool{} // :: service → has a route
	for _, r := range all {
		if routed[r.Service] = true; t.services[r.Service] == nil {
			t.contract(r.Service)
		}
		t.eval.SetEvicted(r.Service, t.lead.Evicted(r.Service))
		s := t.services[r.Service]
		if was := s.route; s.routed && routetable.SamePlan(was, r) && slices.Equal(was.Revoked, r.Revoked) {
			continue
		}
		s.route, s.routed, s.routePending = r, true, true
		t.eval.SetRoute(r)
		t.inventory.ApplyRoute(r)
	}
	for name, s := range t.services {
		if !routed[name] {
			s.route, s.routed = routetable.Route{}, false
		}
	}
	t.forgetServices()
}

// forgetServices drops services that have neither a route nor an instance. The last
// instance may be gone long after the route, and of some there never was one.
func (t *term) forgetServices() {
	for name, s := range t.services {
		if !s.routed && len(t.reg.Of(name)) == 0 {
			t.eval.Forget(name)
			t.p.cfg.Views.Forget(name)
			delete(t.services, name)
			t.alerts.forget(name)
			t.publisher.rest.Done(name)
			t.detection.forget(name)
			t.guards.set(name, nil)
		}
	}
}

// unrouted gives each service without a deployment a route to all its revisions.
func (t *term) unrouted() {
	for name, revisions := range t.inventory.Undeployed() {
		if s := t.services[name]; s != nil && !slices.Equal(s.revisions, revisions) {
			s.revisions = revisions
			split := routetable.Split{Percent: 100, Group: name, Allowed: revisions}
			t.eval.SetRoute(routetable.Route{Service: name, Splits: []routetable.Split{split}})
		}
	}
}
