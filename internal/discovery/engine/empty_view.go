package engine

import (
	"slices"

	"github.com/fairlead-platform/fairlead/internal/discovery/registry"
	"github.com/fairlead-platform/fairlead/internal/schema/alert"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/view"
)

// emptyViewTicks is how long a view may have no endpoint in rotation before that raises an alert. It
// allows for a restart or a failover.
const emptyViewTicks = 5

// isServing reports whether v, which may be nil, has an endpoint in rotation.
func isServing(v *view.Service) bool {
	return v != nil && slices.ContainsFunc(v.Endpoints, view.Endpoint.InRotation)
}

// checkEmptyView counts the ticks for which a service has had nothing to serve its requests, whatever
// the cause. The next publication raises, updates or resolves the alert.
func (ls *leaderState) checkEmptyView(name string, s *serviceState) {
	alerting := s.emptyTicks >= emptyViewTicks
	if s.emptyTicks++; isServing(ls.eval.View(name)) || !ls.expectsEndpoints(name, s.route) {
		s.emptyTicks = 0
	}
	// The cause can change while the view does not, for example with an instance's first probe.
	current, active := ls.alerts.active[alertKey{name, ReasonNoHealthyInstances}]
	if alerting || s.emptyTicks >= emptyViewTicks || active && current.Message != ls.noHealthyInstancesAlert(name).Message {
		ls.eval.MarkDirty(name)
	}
}

// expectsEndpoints reports whether an empty view of the service would be unintended.
func (ls *leaderState) expectsEndpoints(name string, route routing.Route) bool {
	if ls.leader.HasService(name) {
		v := ls.eval.View(name)
		if len(route.Splits) == 0 || v != nil && v.ScaledToZero ||
			slices.ContainsFunc(route.Splits, func(s routing.Split) bool { return s.Hold }) {
			return false // before its first rollout, asleep, or in an exclusive handover
		}
		for _, s := range route.Splits {
			if desired, _, _ := ls.leader.InstanceCounts(name, s.Revision); desired > 0 {
				return true
			}
		}
	}
	for x := range ls.reg.InService(name) {
		// A service that a restored store lacks has no view, but serves through the gateways' cached routes.
		orphaned := x.Source == registry.Host && !ls.leader.HasService(name)
		if !x.Gone && !x.Terminating && !route.Deleted && !orphaned {
			return true
		}
	}
	return false
}

// noHealthyInstancesAlert returns the alert that no instance is healthy, with the cause for one of them.
func (ls *leaderState) noHealthyInstancesAlert(name string) alert.Alert {
	// Without a verdict against any, one may be serving on a host that cannot report it.
	a := alert.New(ReasonNoHealthyInstances, "No instance is known to be healthy.")
	if x, ok := ls.eval.Health(name).FirstUnhealthy(); ok {
		a = alert.New(ReasonNoHealthyInstances, "No healthy instances. Instance {instance}: {cause}.", x.StableName(), ls.describeVerdict(x))
	}
	return a.Append(" Run `fairlead instances {service}`.", name)
}

// noInstancesAlert returns an alert if a service has no instances, although it is exposed or an
// orchestrator lists it. There is none if the orchestrator says that it was scaled to zero.
func (ls *leaderState) noInstancesAlert(name string) (_ alert.Alert, ok bool) {
	if ls.reg.CountInService(name) > 0 || ls.leader.HasService(name) || ls.failover.services[name] || ls.publisher.isSettling() {
		return alert.Alert{}, false
	}
	a := alert.New(ReasonNoInstances, "Service {service} has no instances, so requests to it fail.", name)
	if scaledToZero, listed := ls.inventory.EmptyServices()[name]; listed {
		return a.Append(" Check that its orchestrator runs and selects some."), !scaledToZero
	}
	return a.Append(" Register one, or run `fairlead set {service} exposure-`."), ls.services[name] != nil && ls.leader.IsExposed(name)
}
