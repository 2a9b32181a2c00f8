package engine

import (
	"slices"

	"github.com/fairlead-platform/fairlead/internal/model/routetable"
	"github.com/fairlead-platform/fairlead/internal/model/viewdiff"
)

// serviceState is what the engine tracks for a service that has a route or an instance.
type serviceState struct {
	route        routetable.Route
	routed       bool     // the controller publishes a route
	routePending bool     // the view does not reflect the latest route or planned stop yet
	revisions    []string // revision labels of the instances; set only if Fairlead does not deploy them
	errors       errorRate
}

type serviceMap map[string]*serviceState

// get returns the state of a service, or a throwaway zero state if it is unknown.
func (m serviceMap) get(name string) *serviceState {
	if s := m[name]; s != nil {
		return s
	}
	return &serviceState{}
}

// applySettings passes a service's contract and policy to the evaluator.
func (t *leaderState) applySettings(name string) {
	t.services[name] = t.services.get(name)
	t.eval.SetService(name, t.settings.effectiveContract(name), t.settings.policy(name).Guard.Policy())
	t.eval.SetAttributes(name, t.settings.policy(name).Attributes())
}

// reconfigure applies changed settings to a service and its instances.
func (t *leaderState) reconfigure(name string) {
	t.applySettings(name)
	for _, x := range t.reg.ByService(name) {
		t.trackInstance(x)
		t.inventory.Invalidate(x) // self-reports depend on the contract
	}
}

// syncRoutes passes the leader's current epoch and latest routes on to the code that builds views.
func (t *leaderState) syncRoutes() {
	if e := t.leader.Epoch(); e != t.eval.Epoch {
		t.engine.cfg.Publisher.BeginTerm(e)
		for _, v := range t.eval.SetEpoch(e) {
			t.engine.cfg.Publisher.Publish(v, viewdiff.Adds)
		}
	}
	all, at := t.leader.Routes()
	if at == t.publisher.routesSequence {
		return
	}
	t.publisher.routesSequence = at
	routed := map[string]bool{} // by service
	for _, r := range all {
		if routed[r.Service] = true; t.services[r.Service] == nil {
			t.applySettings(r.Service)
		}
		t.eval.SetAwaitingReplacements(r.Service, t.leader.HasInstancesOnExcludedHosts(r.Service))
		s := t.services[r.Service]
		if old := s.route; s.routed && routetable.SameRouting(old, r) && slices.Equal(old.Revoked, r.Revoked) {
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

// forgetServices drops services that have neither a route nor an instance. Instances can outlive the
// route, and some services never have one.
func (t *leaderState) forgetServices() {
	for name, s := range t.services {
		if !s.routed && len(t.reg.ByService(name)) == 0 {
			t.eval.RemoveService(name)
			t.engine.cfg.Publisher.Forget(name)
			delete(t.services, name)
			t.alerts.forget(name)
			t.publisher.pending.Done(name)
			t.latency.forget(name)
			t.guards.setZones(name, nil)
		}
	}
}

// routeExternalServices creates routes for services that Fairlead does not deploy, such as those with
// self-registered or static endpoints. Each route covers all of the service's instances.
func (t *leaderState) routeExternalServices() {
	for name, revisions := range t.inventory.ExternalServices() {
		if s := t.services[name]; s != nil && !slices.Equal(s.revisions, revisions) {
			s.revisions = revisions
			split := routetable.Split{Percent: 100, Group: name, Allowed: revisions}
			t.eval.SetRoute(routetable.Route{Service: name, Splits: []routetable.Split{split}})
		}
	}
}
