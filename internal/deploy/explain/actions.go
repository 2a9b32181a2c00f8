package explain

import (
	"slices"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/health"
	"github.com/fairlead-platform/fairlead/internal/deploy/placement"
	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/alert"
	"github.com/fairlead-platform/fairlead/internal/schema/condition"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/view"
)

// suggestRetireAfter is how long a gateway must be unreachable before retiring it is suggested.
const suggestRetireAfter = time.Minute

// actions returns the suggested next steps for the operator.
func (e *explainer) actions() (out alert.List) {
	name, d := e.stored.Service, e.stored.Desired.Value
	out = e.orphanedRouteAlerts()
	if e.IsLeader {
		for _, rev := range e.stored.ActiveRevisions() {
			out = append(out, placement.SpreadWarnings(rev.Value, e.cluster)...)
			out = append(out, e.restartAdvice(rev.Value)...)
		}
	}
	r := e.current
	switch {
	case d.Paused:
		out.Add("Paused", "The rollout is paused. Run `fairlead rollout resume {service}` or `fairlead abort {service}`.", name)
	case e.busy && r.State == saga.Compensating && r.Effects["undo"] != "":
		out.Add("RollbackBlocked", "Cannot roll back: {error}. Instances that may receive requests keep running. "+
			"Next retry: {retry_at}.", r.Effects["undo"], r.RetryAt)
	case e.busy && r.State == saga.Waiting:
		out.Add("Retrying", "The operation is retried automatically. To stop it, run `fairlead abort {service}`.", name)
	}
	if release, failed := e.stored.Operations().FailedRelease(); failed {
		out.Add("ReleaseFailed", service.FailedReleaseHint("{service}", release.Code, e.Rollout.Phase), name)
	}
	if advice := service.PodAdvice(r.Code); advice != "" {
		out.Add(alert.Reason(r.Code), advice)
	} else if e.busy && r.FailedStep == "ready" {
		out.Add("NotReady", "The instances did not become ready. Run `fairlead logs {service}`.", name)
	}
	for _, g := range e.cluster.Gateways {
		hasCredits := slices.ContainsFunc(e.strandedCredits, func(m service.StrandedCredits) bool { return m.Gateway == g.Name && !m.Reachable })
		if g.Stale() && (hasCredits || g.SinceLastSeen >= suggestRetireAfter) {
			out.Add("RetireGateway", "If gateway {gateway} will not return, run `fairlead cluster gateways retire {gateway}`.", g.Name)
		}
	}
	if _, failed := e.stored.Operations().FailedTrafficCommand(); d.PinnedTrafficText() != "" && !failed && !d.Deleted && !d.IsPool() {
		effect := ", so new revisions get none. "
		if d.Release.Rollback {
			effect = " until the next release. "
		}
		out.Add("TrafficPinned", "Traffic is pinned ({traffic})"+effect+
			"To follow the last deploy or rollback, and later ones: `fairlead traffic {service} LATEST=100`.", formatTrafficSplit(d.Traffic), name)
	}
	return out
}

// orphanedRouteAlerts warns about each gateway that serves the service although the store has no
// route for it.
func (e *explainer) orphanedRouteAlerts() (out alert.List) {
	for _, g := range e.cluster.Gateways {
		if g.HasOrphanedRoute(e.stored.Service) && !e.stored.Routes.Value.Withheld {
			out.Add(condition.OrphanedService.Reason, "The store has no route for {service}, but gateway {gateway} serves it. "+
				"Deploy it again, or run `fairlead delete {service}`.", e.stored.Service, g.Name)
		}
	}
	return out
}

// restartAdvice reports a revision's instances that keep restarting, or that may need a restart.
func (e *explainer) restartAdvice(r service.Revision) (out alert.List) {
	if !r.Template.HasPort() {
		return nil // a pool's crash loop is one of its alerts
	}
	count := map[service.InstanceHealth]int{}
	for _, slot := range r.Slots {
		health := r.In(e.cluster).SlotHealth(slot, e.Verdicts)
		slow := slices.ContainsFunc(r.Processes(slot, e.cluster), func(i fleet.Instance) bool { return e.Slow[i.ID] })
		if health != service.InstanceUnhealthy || !slow { // a slow instance would pass a liveness probe
			count[health]++
		}
	}
	if n := count[service.InstanceCrashing]; n > 0 {
		out.Add(condition.CrashLoop.Reason, "{count} of {total} instances of {revision} keep exiting. Run `fairlead logs {service} --previous`.",
			n, len(r.Slots), r.Name, r.Service)
	}
	if n := count[service.InstanceUnhealthy]; n > 0 && r.Template.Probes.Liveness.Type == "" {
		out.Add("NoLivenessProbe", "{count} of {total} instances of {revision} are unhealthy, and it has no liveness probe. "+
			"If they are hung, run `fairlead restart {service}`. To restart hung instances automatically: "+
			"`fairlead deploy {service} --liveness-probe {probe}`.",
			n, len(r.Slots), r.Name, r.Service, exampleProbe(r.Template.Protocol))
	}
	return out
}

// exampleProbe returns a value for --liveness-probe that suits a protocol.
func exampleProbe(protocol view.Protocol) string {
	switch protocol {
	case view.GRPC:
		return "grpc"
	case view.TCP:
		return "tcpSocket"
	}
	return "httpGet.path=/healthz"
}

// SaturationAlerts reports the limits that a deployed service has reached at reachable gateways.
func SaturationAlerts(name string, gateways []service.KnownGateway) condition.Alerts {
	return saturationAlerts(name, gateways, "Run `fairlead scale {service} N`", "deploy")
}

// ExternalSaturationAlerts is like [SaturationAlerts] for a service that Fairlead does not deploy.
func ExternalSaturationAlerts(name string, gateways []service.KnownGateway) condition.Alerts {
	return saturationAlerts(name, gateways, "Register more instances of {service}", "expose it")
}

// saturationAlerts completes its advice with how to add instances and how to change the concurrency.
func saturationAlerts(name string, gateways []service.KnownGateway, scale, configure string) (out condition.Alerts) {
	var requests, upgrades []string
	queued := 0
	for _, g := range gateways {
		if !g.Reachable() {
			continue
		}
		if g.State.Saturated[name].Requests {
			requests, queued = append(requests, g.Name), queued+g.State.Waiting[name]
		}
		if g.State.Saturated[name].Upgrades {
			upgrades = append(upgrades, g.Name)
		}
	}
	if len(requests) > 0 {
		out.Raise(condition.ConcurrencySaturated, "Instances are at their concurrency limit. Queued requests: {requests} (at {gateways}). "+
			scale+", or "+configure+" with a higher --concurrency.", queued, requests, name)
	}
	if len(upgrades) > 0 {
		out.Raise(condition.UpgradesSaturated, "Instances are at their limit of WebSockets or TCP connections, so new ones are rejected (at {gateways}). "+
			scale+", or restart the gateways with a higher --max-upgrades.", upgrades, name)
	}
	return out
}

// lastingWarnings are never the report's summary: they can last forever, and would hide other problems.
func (e *explainer) lastingWarnings() (out alert.List) {
	for _, r := range e.stored.ActiveRevisions() {
		out = append(out, health.LimitWarnings(r.Value, e.cluster)...)
	}
	return append(out, e.stored.Desired.Value.ListenerWarnings(e.stored.Catalog.Value, e.cluster)...)
}
