package engine

import (
	"cmp"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/fairlead-platform/fairlead/internal/discovery/eligibility"
	"github.com/fairlead-platform/fairlead/internal/discovery/evaluate"
	"github.com/fairlead-platform/fairlead/internal/discovery/registry"
	"github.com/fairlead-platform/fairlead/internal/schema/canary"
	"github.com/fairlead-platform/fairlead/internal/schema/outcome"
	"github.com/fairlead-platform/fairlead/internal/schema/podtemplate"
	"github.com/fairlead-platform/fairlead/internal/schema/policy"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/view"
)

// serviceState is what the engine tracks for a service that has a route or an instance.
type serviceState struct {
	handle      serviceHandle
	contract    eligibility.Contract // the effective one
	route       routing.Route
	routed      bool // the controller publishes a route
	routeChange routeChange
	revisions   []string // those of the instances that Fairlead does not deploy
	// sources is the list that the view reflects. awaitsSources is set until it first has their instances.
	sources         policy.Sources
	awaitsSources   bool
	failedSources   []string          // those whose share the view gives to the others
	failedGroups    []string          // likewise, the request groups of deployed revisions
	idleSourceTicks int               // consecutive ticks in which a source with traffic had no healthy instance
	analyzedAs      map[string]string // the request group of each revision's source, if the sources have weights
	hadInstance     bool              // an instance was added or changed during this term
	emptyTicks      int               // consecutive ticks in which it should have had an endpoint in rotation, but had none
	populated       bool              // at the last tick, it had instances or was meant to
	unconfirmed     bool              // the source of some ephemeral instances cannot be read
	template        podtemplate.Trial
	declared        SourceSettings
	avoided         map[string]avoidance // by instance ID
	traffic         serviceTraffic
	routeTraffic    map[string]*routeTraffic // by name
	meanTraffic     []RevisionTraffic        // as of the last tick
	// trafficHistory is sorted by time.
	trafficHistory []TrafficSample
	untaken        outcome.Accumulator // the requests since Engine.TakeTraffic
	monitor        canary.Monitor      // compares revisions
	sourceMonitor  canary.Monitor      // compares sources
	lastRequest    time.Time           // when a client last reported a request
}

type serviceMap map[string]*serviceState

// get returns the state of a service, or a throwaway zero state if it is unknown.
func (m serviceMap) get(name string) *serviceState {
	if s := m[name]; s != nil {
		return s
	}
	return &serviceState{}
}

// ensureService adds a service if it is unknown.
func (sh *shard) ensureService(name string) {
	if sh.services[name] != nil {
		return
	}
	sources := sh.inputs.declared.Sources[name]
	if sh.services[name] = (&serviceState{sources: sources, awaitsSources: sources.External()}); sources.Declared() {
		sh.redeclared[name] = true
	}
	sh.applySettings(name)
}

// applySettings passes a service's contract and policy to the evaluator.
func (sh *shard) applySettings(name string) {
	s := sh.services[name]
	s.declared = sh.sourceSettings(name)
	s.contract = sh.inputs.adjust(name, sh.inputs.baseContract(name), s.declared.FollowReadiness)
	sh.eval.SetPorts(name, defaultPorts(s.sources, sh.inputs.policy(name).Ports))
	sh.eval.SetService(name, s.contract, sh.inputs.policy(name).Guard)
	sh.eval.SetRouteNames(name, sh.inputs.routeNames[name])
	sh.eval.SetMTLSPolicy(name, sh.inputs.policy(name).MTLS)
	sh.applyAttributes(name)
	sh.eval.MarkDirty(name)
}

// applyAttributes passes the settings to publish in a service's view to the evaluator.
func (sh *shard) applyAttributes(name string) {
	a := sh.inputs.policy(name).Published(sh.inputs.mode)
	c := sh.inputs.baseContract(name)
	a.Slow, a.FailureCodes = c.Latency.Published(), c.FailureCodes.Published()
	a.Protocol, a.Unconfirmed = sh.protocol(name), sh.services.get(name).unconfirmed
	a = sh.services.get(name).withDeployed(a, sh.leader.ViewAttributes(name, a, *sh.inputs.gateways))
	if origin := sh.services.get(name).declared.origin; !a.Deployed && !sh.inputs.declared.Sources[name].Declared() && (origin != "" || a.Rules == "") {
		a.Claimant = cmp.Or(origin, view.OtherClaimant)
	}
	a.TemplateTrial = sh.services.get(name).publishedTrial()
	a.Ports = slices.Clone(a.Ports)
	for i, p := range a.Ports {
		if a.Ports[i].Protocol = cmp.Or(p.Protocol, view.HTTP); i == 0 {
			a.Ports[i].Protocol = a.Protocol
		}
	}
	if f, _ := sh.failover.attribute(name, sh.inputs.policy(name)); f.Enabled() {
		a.Failover = f
	}
	sh.eval.SetAttributes(name, a)
	sh.eval.SetActivators(name, sh.leader.Activators(name, *sh.inputs.gateways))
	sh.summarize(name)
}

// contractFor returns a service's effective health contract, as it applies to the instances from one source.
func (sh *shard) contractFor(name string, source registry.Source) eligibility.Contract {
	if s := sh.services[name]; s != nil {
		return evaluate.ContractFor(s.contract, source)
	}
	return evaluate.ContractFor(sh.inputs.adjust(name, sh.inputs.baseContract(name), false), source)
}

// protocol returns the protocol of a service that is not deployed. A policy that has the default, HTTP,
// leaves the choice to the service's sources.
func (sh *shard) protocol(name string) view.Protocol {
	return cmp.Or(sh.inputs.policy(name).DeclaredProtocol(), sh.services.get(name).declared.Protocol, view.HTTP)
}

// SourceSettings are what the sources of a service's instances declare. Its policy can override them.
type SourceSettings struct {
	Protocol        view.Protocol // may be empty
	FollowReadiness bool
	// origin is the namespace, cluster or group of an orchestrator's instances, or empty.
	origin string
}

// sourceSettings returns what a service's running instances declare or, if there are none, what the last
// ones did. If their protocols differ, every leader chooses the first in alphabetical order.
func (sh *shard) sourceSettings(name string) (s SourceSettings) {
	anyRunning := false
	for x := range sh.eval.Health(name).Records {
		if x.Gone || x.Terminating {
			continue
		}
		if anyRunning = true; x.Protocol != "" {
			s.Protocol = min(cmp.Or(s.Protocol, x.Protocol), x.Protocol)
		}
		s.FollowReadiness = s.FollowReadiness || x.FollowReadiness
		if origin, _, _ := strings.Cut(x.Name, "/"); x.Source == registry.Orchestrator {
			s.origin = min(cmp.Or(s.origin, origin), origin)
		}
	}
	if !anyRunning {
		return sh.services.get(name).declared
	}
	return s
}

// checkSources withdraws the addresses that unreadable sources may have reassigned, and tells clients
// which services are affected.
func (sh *shard) checkSources() {
	unconfirmed := sh.inventory.MarkUnreadable()
	for name, s := range sh.services {
		if s.unconfirmed != unconfirmed[name] {
			s.unconfirmed = unconfirmed[name]
			sh.applyAttributes(name)
		}
	}
}

// reconfigure applies changed settings to a service and its instances.
func (sh *shard) reconfigure(name string) {
	sh.applySettings(name)
	for x := range sh.eval.Health(name).Records {
		signalRouter{sh}.track(x)
		sh.inventory.ApplyContract(x)
	}
}

// applyRoutes passes the changes in the routes of the shard's services on to the code that builds views.
func (sh *shard) applyRoutes(changes routing.Changes) {
	for _, r := range changes.Routes {
		sh.applyRoute(r)
	}
	for _, name := range changes.Unrouted {
		if sh.hasRules(name) { // it may have no instances of its own
			sh.ensureService(name)
		} else if v := sh.eval.View(name); v != nil && v.Rules != "" && len(v.Endpoints)+sh.eval.Health(name).Len() == 0 {
			sh.eval.ConfirmRemoval(name) // its tombstone ends the rules for the clients that are disconnected now
		}
	}
	unrouted := changes.Unrouted
	if changes.Full {
		others := maps.Clone(sh.services)
		for _, r := range changes.Routes {
			delete(others, r.Service)
		}
		unrouted = slices.Collect(maps.Keys(others))
	}
	for _, name := range unrouted {
		if s := sh.services[name]; s != nil {
			s.route, s.routed = routing.Route{}, false
			sh.applyAttributes(name) // its rules, its exposure or the gateways may have changed
			if s.sources.External() {
				sh.services.updateViewRoute(sh.eval, name)
			}
			sh.summarize(name)
			sh.forgetIfUnused(name)
		}
	}
}

// hasRules reports whether an HTTPRoute or GRPCRoute is attached to a service.
func (sh *shard) hasRules(name string) bool {
	return sh.leader.ViewAttributes(name, view.Attributes{}, *sh.inputs.gateways).Rules != ""
}

// applyRoute passes on a service's route, and the settings that are published with it.
func (sh *shard) applyRoute(r routing.Route) {
	sh.ensureService(r.Service)
	sh.applyAttributes(r.Service)
	sh.eval.SetAwaitingReplacements(r.Service, sh.leader.HasInstancesOnExcludedHosts(r.Service))
	s := sh.services[r.Service]
	if old := s.route; s.routed && routing.SameRouting(old, r) && slices.Equal(old.Revoked, r.Revoked) {
		return
	}
	sh.errors.reroute(s.route, r)
	s.route, s.routed = r, true
	s.queueRouteChange()
	if sh.services.updateViewRoute(sh.eval, r.Service); s.sources.External() {
		sh.applyAttributes(r.Service) // they list the protocols of the routed revisions
	}
	sh.inventory.ApplyRoute(r)
	sh.summarize(r.Service)
}

// forgetIfUnused drops a service that has neither a route nor an instance. Instances can outlive the
// route, and some services never have one. An exposed service keeps its empty view for gateways,
// and one that fails over or has routing rules keeps it for all clients.
func (sh *shard) forgetIfUnused(name string) {
	if v := sh.eval.View(name); v != nil && v.Rules != "" { // even if they have just been removed, which is yet to be published
		return
	}
	if !sh.services[name].routed && sh.eval.Health(name).Len() == 0 && !sh.leader.IsExposed(name) && !sh.failover.services[name] && !sh.hasRules(name) {
		sh.eval.RemoveService(name)
		if sh.tombstones[name].publishedIn != sh.eval.Epoch {
			sh.engine.cfg.Publisher.Forget(name)
		}
		delete(sh.services, name)
		sh.summaries.handles.Delete(name)
		sh.directory.Set(name, nil)
		sh.alerts.dropServiceAlerts(name)
		sh.publisher.pending.Done(name)
		sh.latency.forget(name)
		sh.calls.Forget(name)
		sh.errors.forgetStored(sh.records, name)
		sh.guards.setZones(name, nil)
	}
}
