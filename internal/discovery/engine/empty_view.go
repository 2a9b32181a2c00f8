package engine

import (
	"slices"

	"github.com/fairlead-platform/fairlead/internal/discovery/registry"
	"github.com/fairlead-platform/fairlead/internal/schema/condition"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/view"
)

// emptyViewTicks is how long a view may have no endpoint in rotation before that raises an alert. It
// allows for a restart or a failover.
const emptyViewTicks = 5

// isServing reports whether v, which may be nil, has an endpoint in rotation that takes new sessions.
func isServing(v *view.Service) bool {
	return v != nil && slices.ContainsFunc(v.Endpoints, func(e view.Endpoint) bool { return e.InRotation() && !v.IsReplaced(e.Revision) })
}

// checkEmptyView counts the ticks for which a service has had nothing to serve its requests, whatever
// the cause. The next publication raises, updates or resolves the alert.
func (sh *shard) checkEmptyView(name string, s *serviceState) {
	alerting := s.emptyTicks >= emptyViewTicks
	if s.emptyTicks++; isServing(sh.eval.View(name)) || !sh.expectsEndpoints(name, s.route) {
		s.emptyTicks = 0
	}
	// The cause can change while the view does not, for example with an instance's first probe.
	current, active := sh.alerts.active[alertKey{name, condition.NoHealthyInstances.Reason}]
	if alerting || s.emptyTicks >= emptyViewTicks || active && current.Message != sh.noHealthyInstancesAlert(name).Message {
		sh.eval.MarkDirty(name)
	}
}

// expectsEndpoints reports whether an empty view of the service would be unintended.
func (sh *shard) expectsEndpoints(name string, route routing.Route) bool {
	if sh.leader.HasService(name) {
		v := sh.eval.View(name)
		if len(route.Splits) == 0 || v != nil && v.ScaledToZero ||
			slices.ContainsFunc(route.Splits, func(s routing.Split) bool { return s.Hold }) {
			return false // before its first rollout, asleep, or in an exclusive handover
		}
		for _, s := range route.Splits {
			if desired, _, _ := sh.leader.InstanceCounts(name, s.Revision); desired > 0 {
				return true
			}
		}
	}
	for x := range sh.eval.Health(name).Records {
		// A service that a restored store lacks has no view, but serves through the gateways' cached routes.
		orphaned := x.Source == registry.Host && !sh.leader.HasService(name)
		if !x.Gone && !x.Terminating && !route.Deleted && !orphaned {
			return true
		}
	}
	return false
}

// noHealthyInstancesAlert returns the alert that no instance is healthy, with the cause for one of them.
func (sh *shard) noHealthyInstancesAlert(name string) condition.Alert {
	// Without a verdict against any, one may be serving on a host that cannot report it.
	a := condition.NoHealthyInstances.Raise("No instance is known to be healthy.")
	if x, ok := sh.eval.Health(name).FirstUnhealthy(); ok {
		a = condition.NoHealthyInstances.Raise("No healthy instances. Instance {instance}: {cause}.", x.StableName(), sh.describeVerdict(x))
		a = a.AppendIf(sh.probeDoubt(&x) == RequestsSucceed, " Its requests succeed, so the health check or the probers' network may be at fault.")
	}
	return a.Append(" Run `fairlead instances {service}`.", name)
}

// hasInstances reports whether a service has instances, or is meant to.
func (sh *shard) hasInstances(name string) bool {
	for x := range sh.eval.Health(name).Records {
		if !x.Gone {
			return true
		}
	}
	return sh.expectsEndpoints(name, sh.services.get(name).route)
}

// noInstancesAlert returns an alert if a service has no instances, although it has callers, is exposed or an
// orchestrator lists it. Without callers, there is none if the orchestrator says that it was scaled to zero.
func (sh *shard) noInstancesAlert(name string) (_ condition.Alert, ok bool) {
	if excess, failing := sh.errors.excess(name); failing && !sh.hasInstances(name) {
		a := condition.NoInstances.Raise("Service {service} has no instances, but it has callers, whose requests fail. "+
			"Start or deploy it, or stop them.", name)
		a.Since = sh.startOf(excess)
		return a, true
	}
	if sh.eval.Health(name).Len() > 0 || sh.leader.HasService(name) || sh.failover.services[name] || sh.isSettling() {
		return condition.Alert{}, false
	}
	a := condition.NoInstances.Raise("Service {service} has no instances, so requests to it fail.", name)
	if scaledToZero, listed := sh.feed.Conditions().Empty[name]; listed {
		return a.Append(" Check that its orchestrator runs and selects some."), !scaledToZero
	}
	return a.Append(" Register one, or run `fairlead set {service} exposure-`."), sh.services[name] != nil && sh.leader.IsExposed(name)
}
