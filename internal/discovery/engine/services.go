package engine

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"github.com/fairlead-platform/fairlead/internal/discovery/evaluate"
	"github.com/fairlead-platform/fairlead/internal/discovery/registry"
	"github.com/fairlead-platform/fairlead/internal/schema/canary"
	"github.com/fairlead-platform/fairlead/internal/schema/policy"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/internal/schema/viewdiff"
	"github.com/fairlead-platform/fairlead/view"
)

// serviceState is what the engine tracks for a service that has a route or an instance.
type serviceState struct {
	route        routing.Route
	routed       bool     // the controller publishes a route
	routePending bool     // the view does not reflect the latest route or planned stop yet
	revisions    []string // those of the instances that Fairlead does not deploy
	// sources is the list that the view reflects. awaitsSources is set until it first has their instances.
	sources         policy.Sources
	awaitsSources   bool
	failedSources   []string          // those whose share the view gives to the others
	idleSourceTicks int               // consecutive ticks in which a source with traffic had no healthy instance
	analyzedAs      map[string]string // the request group of each revision's source, if the sources have weights
	hadInstance     bool              // an instance was added or changed during this term
	emptyTicks      int               // consecutive ticks in which it should have had an endpoint in rotation, but had none
	unconfirmed     bool              // the source of some ephemeral instances cannot be read
	declared        SourceSettings
	errors          errorRate
	avoided         map[string]avoidance // by instance ID
	traffic         serviceTraffic
	// trafficHistory is sorted by time.
	trafficHistory []TrafficSample
	monitor        canary.Monitor // compares revisions
	sourceMonitor  canary.Monitor // compares sources
	lastRequest    time.Time      // when a client last reported a request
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
func (ls *leaderState) applySettings(name string) {
	if ls.services[name] == nil {
		sources := ls.settings.declared.Load().Sources[name]
		ls.services[name] = &serviceState{sources: sources, awaitsSources: sources.External()}
		if sources.Declared() {
			ls.settings.redeclared[name] = true
		}
	}
	ls.eval.SetPorts(name, defaultPorts(ls.services[name].sources, ls.settings.policy(name).Ports))
	ls.services[name].declared = ls.services.sourceSettings(name, ls.reg)
	ls.eval.SetService(name, ls.settings.effectiveContract(name), ls.settings.policy(name).Guard)
	ls.eval.SetMTLSPolicy(name, ls.settings.policy(name).MTLS)
	ls.applyAttributes(name)
	ls.eval.MarkDirty(name)
}

// applyAttributes passes the settings to publish in a service's view to the evaluator.
func (ls *leaderState) applyAttributes(name string) {
	a := ls.settings.policy(name).Attributes()
	a.Callers = ls.settings.mode.Publish(a.Callers)
	c := ls.settings.baseContract(name)
	a.Slow, a.FailureCodes = c.Latency.Published(), c.FailureCodes.Published()
	a.Protocol, a.Unconfirmed = ls.settings.protocol(name), ls.services.get(name).unconfirmed
	a = ls.services.get(name).withDeployed(a, ls.leader.ViewAttributes(name, a, ls.gateways))
	a.Ports = slices.Clone(a.Ports)
	for i, p := range a.Ports {
		if a.Ports[i].Protocol = cmp.Or(p.Protocol, view.HTTP); i == 0 {
			a.Ports[i].Protocol = a.Protocol
		}
	}
	a.Failover, _ = ls.failover.attribute(name, ls.settings.policy(name))
	ls.eval.SetAttributes(name, a)
	ls.eval.SetActivators(name, ls.leader.Activators(name, ls.gateways))
}

// SourceSettings are what the sources of a service's instances declare. Its policy can override them.
type SourceSettings struct {
	Protocol        view.Protocol // may be empty
	FollowReadiness bool
}

// SourceSettings returns the settings that a service's sources declare. The result is zero if this replica
// is not the leader.
func (e *Engine) SourceSettings(service string) (s SourceSettings) {
	e.withLeaderState(func(t *leaderState) { s = t.services.get(service).declared })
	return s
}

// sourceSettings returns what a service's running instances declare or, if there are none, what the last
// ones did. If their protocols differ, every leader chooses the first in alphabetical order.
func (m serviceMap) sourceSettings(name string, reg *registry.Registry) (s SourceSettings) {
	anyRunning := false
	for x := range reg.InService(name) {
		if x.Gone || x.Terminating {
			continue
		}
		if anyRunning = true; x.Protocol != "" {
			s.Protocol = min(cmp.Or(s.Protocol, x.Protocol), x.Protocol)
		}
		s.FollowReadiness = s.FollowReadiness || x.FollowReadiness
	}
	if !anyRunning {
		return m.get(name).declared
	}
	return s
}

// checkSources withdraws the addresses that unreadable sources may have reassigned, and tells clients
// which services are affected.
func (ls *leaderState) checkSources() {
	unconfirmed := ls.inventory.DistrustClosedPorts()
	for name, s := range ls.services {
		if s.unconfirmed != unconfirmed[name] {
			s.unconfirmed = unconfirmed[name]
			ls.applyAttributes(name)
		}
	}
}

// reconfigure applies changed settings to a service and its instances.
func (ls *leaderState) reconfigure(name string) {
	ls.applySettings(name)
	for _, x := range ls.reg.ByService(name) {
		ls.signals.track(x)
		ls.inventory.Invalidate(x) // self-reports depend on the contract
	}
}

// syncRoutes passes the leader's current epoch, gateways and routes on to the code that builds views.
func (ls *leaderState) syncRoutes() {
	if e := ls.leader.Epoch(); e != ls.eval.Epoch {
		ls.engine.cfg.Publisher.BeginTerm(e)
		for _, v := range ls.eval.SetEpoch(e) {
			ls.engine.cfg.Publisher.Publish(v, viewdiff.Adds)
		}
	}
	ls.revocations.sync(ls.eval)
	ls.eval.SetZoneLimits(zoneLimits(ls.engine.cfg.Federation))
	ls.failover.sync()
	gateways := ls.leader.GatewayListeners()
	changes := ls.leader.TakeRouteChanges(ls.publisher.routesSequence == 0 || !gateways.Equal(ls.gateways))
	ls.publisher.routesSequence, ls.gateways = changes.Sequence, gateways
	for _, r := range changes.Routes {
		ls.applyRoute(r)
	}
	unrouted := changes.Unrouted
	if changes.Full {
		others := maps.Clone(ls.services)
		for _, r := range changes.Routes {
			delete(others, r.Service)
		}
		unrouted = slices.Collect(maps.Keys(others))
	}
	for _, name := range unrouted {
		if s := ls.services[name]; s != nil {
			s.route, s.routed = routing.Route{}, false
			if ls.failover.services[name] || s.sources.External() { // its exposure or the gateways may have changed
				ls.applyAttributes(name)
			}
			if s.sources.External() {
				ls.services.updateViewRoute(ls.eval, name)
			}
			ls.forgetIfUnused(name)
		}
	}
}

// applyRoute passes on a service's route, and the settings that are published with it.
func (ls *leaderState) applyRoute(r routing.Route) {
	if ls.services[r.Service] == nil {
		ls.applySettings(r.Service)
	}
	ls.applyAttributes(r.Service)
	ls.eval.SetAwaitingReplacements(r.Service, ls.leader.HasInstancesOnExcludedHosts(r.Service))
	s := ls.services[r.Service]
	if old := s.route; s.routed && routing.SameRouting(old, r) && slices.Equal(old.Revoked, r.Revoked) {
		return
	}
	s.route, s.routed, s.routePending = r, true, true
	if ls.services.updateViewRoute(ls.eval, r.Service); s.sources.External() {
		ls.applyAttributes(r.Service) // they list the protocols of the routed revisions
	}
	ls.inventory.ApplyRoute(r)
}

// revocationFeed follows the list of revoked identities.
type revocationFeed struct {
	read    func() ([]string, <-chan struct{}) // see Config.Revocations
	changed <-chan struct{}                    // nil until the first read
}

// sync passes the revoked identities to the code that builds views, if they have changed.
func (f *revocationFeed) sync(eval *evaluate.Evaluator) {
	if f.read == nil {
		return
	}
	if f.changed != nil {
		select {
		case <-f.changed:
		default:
			return
		}
	}
	var revoked []string
	revoked, f.changed = f.read()
	eval.SetRevoked(revoked)
}

// forgetIfUnused drops a service that has neither a route nor an instance. Instances can outlive the
// route, and some services never have one. An exposed service keeps its empty view for gateways,
// and one that fails over keeps it for all clients.
func (ls *leaderState) forgetIfUnused(name string) {
	if !ls.services[name].routed && ls.reg.CountInService(name) == 0 && !ls.leader.IsExposed(name) && !ls.failover.services[name] {
		ls.eval.RemoveService(name)
		if ls.tombstones[name].publishedIn != ls.eval.Epoch {
			ls.engine.cfg.Publisher.Forget(name)
		}
		delete(ls.services, name)
		ls.alerts.dropServiceAlerts(name)
		ls.publisher.pending.Done(name)
		ls.latency.forget(name)
		ls.calls.Forget(name)
		ls.guards.setZones(name, nil)
	}
}

// LastRequest returns when a client last reported a request to the service. It is zero if none has
// since this replica became the leader.
func (e *Engine) LastRequest(service string) (at time.Time) {
	e.withLeaderState(func(t *leaderState) { at = t.services.get(service).lastRequest })
	return at
}
