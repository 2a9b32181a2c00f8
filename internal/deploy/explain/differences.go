package explain

import (
	"cmp"
	"maps"
	"slices"

	"github.com/fairlead-platform/fairlead/internal/deploy/placement"
	"github.com/fairlead-platform/fairlead/internal/deploy/planner"
	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/alert"
	"github.com/fairlead-platform/fairlead/internal/schema/condition"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
)

// nextStepLines describes what the control plane will do next, if anything.
func (e *explainer) nextStepLines() (out alert.List) {
	r := e.current
	switch {
	case e.busy && r.State == saga.Running && r.PauseReason == "" && e.nextWork.Kind == r.Kind: // shown under "rollout"
	case e.nextWork.Kind != planner.WorkNone && e.nextWork.Kind != planner.WorkNeedsOperator:
		out.Add("NextOperation", "Next: {kind}, because {cause}.", e.nextWork.Kind, e.nextWork.Reason)
	case e.busy && r.State == saga.Waiting:
		out.Add("NextRetry", "Next: retry {kind} at {retry_at}.", r.Kind, r.RetryAt)
	case e.busy && r.PauseReason != "":
		out.Add("AwaitingResume", "Next: wait for the rollout to be resumed.")
	case e.stored.Routes.Value.Withheld:
		out.Add("AwaitingRestore", "Next: publish the restored routes when their instances are ready.")
	case len(e.blockers) > 0:
		out.Add("AwaitingOperator", "Next: resolve the problems listed below.")
	case len(e.differences()) == 0:
		out.Add("Idle", "The running state matches the desired state.")
	}
	return out
}

// differences lists mismatches between the service's desired, published and running state.
func (e *explainer) differences() (out alert.List) {
	d, c := e.stored.Desired.Value, e.stored.Catalog.Value
	if r, failed := e.stored.Operations().FailedRelease(); failed {
		out.Add("GenerationFailed", "Generation {generation} was not rolled out because the release failed ({code}).", r.Generation, r.Code)
	} else if e.stored.Desired.Exists() && !d.IsApplied(&c) {
		out.Add("GenerationPending", "Generation {generation} has not been rolled out yet.", d.Generation)
		out[0] = out[0].AppendIf(c.ObservedGeneration > 0, " Generation {applied} stays in effect.", c.ObservedGeneration)
	}
	out = append(out, e.routeDifferences()...)
	for _, g := range e.cluster.Gateways {
		out = append(out, e.gatewayDifferences(g)...)
	}
	if e.IsLeader {
		for _, r := range e.stored.Revisions {
			out = append(out, e.explainInstanceProblems(r.Value)...)
		}
	}
	return slices.Concat(out, e.unreachableHostAlerts(), e.ClientAlerts)
}

func (e *explainer) unreachableHostAlerts() (out alert.List) {
	count := map[string]int{}
	for _, i := range e.cluster.InstancesOf(e.stored.Service) {
		if h := e.cluster.Hosts[i.Host]; e.IsLeader && !h.Reachable() && !e.cluster.Revoked[i.Host] && i.State != fleet.InstanceExited {
			count[i.Host]++
		}
	}
	for _, host := range slices.Sorted(maps.Keys(count)) {
		a := alert.New(condition.HostUnreachable.Reason, "Host {host} is unreachable, so the state of {instances} instance(s) on it is unknown.", host, count[host])
		out = append(out, withLastSeen(a, e.cluster.Hosts[host].SinceLastSeen))
	}
	return out
}

// routeDifferences explains any mismatch between the published routes and those in the catalog.
func (e *explainer) routeDifferences() (out alert.List) {
	if !e.stored.Catalog.Exists() || !e.stored.Routes.Exists() || e.stored.IsPool() {
		return nil
	}
	published, want := e.stored.Routes.Value.Current, e.stored.Routing().AppliedRoute()
	differ := func(reason alert.Reason, effect string) {
		out.Add(reason, "The routes ({routes}) differ from the last successful rollout ({catalog}). "+effect,
			service.RouteText(published), service.RouteText(want))
	}
	switch r := e.current; {
	case e.stored.Routes.Value.Withheld:
		out.Add(condition.RestorePending.Reason, "The restored routes ({routes}) are not ready. Clients keep using the running instances. "+
			"If this lasts, check `fairlead logs {service}` or deploy again.", service.RouteText(published), e.stored.Service)
	case routing.SameRouting(published, want) || len(published.Splits)+len(want.Splits) == 0:
	case e.busy && r.State == saga.Compensating:
		differ("RoutesRollingBack", "They will be reverted before the new instances stop.")
	case e.busy && r.State != saga.Waiting:
		differ("RoutesChanging", "A rollout is in progress; they are reverted if it fails.")
	case e.nextWork.Kind == planner.WorkRepairRoutes:
		differ("RoutesRepairPending", "That rollout's routes will be republished.")
	case len(e.blockers) == 0:
		differ("RoutesUnverified", "Nothing changes until all hosts have reported their instances.")
	default:
		differ("RoutesConflict", "The current routes stay, because that rollout's revision is not serving.")
	}
	return out
}

// gatewayDifferences describes how the gateway is out of sync with the published routes.
func (e *explainer) gatewayDifferences(g service.KnownGateway) (out alert.List) {
	switch {
	case e.stored.Routes.Value.Withheld:
	case g.HasOrphanedRoute(e.stored.Service):
		out.Add("OrphanedRoute", "Gateway {gateway} keeps its route until the service is deployed or deleted.", g.Name)
	case !e.stored.Routes.Exists():
	case g.State != nil && g.State.Drifted:
		out.Add(condition.GatewayRouteDrift.Reason, "Gateway {gateway} has routes that differ from the published ones. "+
			"No instances are stopped until it has reloaded its routes.", g.Name)
	case !e.hasCurrentRoutes(g):
		out.Add("GatewayOutdated", "Gateway {gateway} has not applied the published routes ({routes}). "+
			"Instances that it may route to keep running.", g.Name, service.RouteText(e.stored.Routes.Value.Current))
	case g.Stale():
		out = append(out, unreachableGatewayAlert(g))
	}
	return out
}

// explainInstanceProblems explains why instances of the revision are not live or are being moved.
func (e *explainer) explainInstanceProblems(r service.Revision) (out alert.List) {
	active := r.ActiveSlots()
	draining := slices.IndexFunc(active, func(s service.Slot) bool { return e.cluster.DrainReason(s.Host) != "" && !e.cluster.Hosts[s.Host].Left })
	revoked := slices.IndexFunc(r.Slots, func(s service.Slot) bool { return e.cluster.Revoked[s.Host] && !e.cluster.IsRetired(s.Host) })
	hostLost := func(s service.Slot) bool { return e.cluster.HostUnreachable(s.Host) || e.cluster.IsRetired(s.Host) }
	short := func(reason alert.Reason, template string, values ...any) {
		out = append(out, e.liveCountLine(reason, r).Append(" "+template, values...))
	}
	blocked := cmp.Or(placement.CheckCapacity(e.cluster), placement.DrainObstacle(e.stored.Scaling(), e.cluster))
	if r.Template.KubernetesRuntime() != "" {
		draining = -1 // its instances stay
	}
	delay := cmp.Or(e.cluster.PauseReason(r.Template.KubernetesRuntime()), r.In(e.cluster).PodWait(r.Slots, 0).Text)
	switch gone, lost := placement.SlotsOnLostHosts(r, e.cluster), placement.MissingSlots(r.In(e.cluster)); {
	case draining >= 0 && blocked != nil:
		short("DrainBlocked", "Cannot move instances off host {host}: {error}.", active[draining].Host, blocked)
	case draining >= 0:
		short("HostDraining", "Instances on host {host} stop when their replacements are live.", active[draining].Host)
	case e.countLiveSlots(r) == len(r.Slots):
	case delay != "":
		short("AwaitingPods", "Cause: {cause}.", delay)
	case !e.stored.Catalog.Value.Serves(r.Name):
		if slices.ContainsFunc(e.openSagas, func(o saga.Record) bool { return o.Subject == r.Name }) {
			short("InstancesStarting", "It receives no traffic until all are live.")
		}
	case len(gone) > 0:
		short("HostGone", "Host {host} is gone; its instances will be moved.", gone[0].Host)
	case len(lost) > 0:
		short("SlotLost", "Instance {slot} is missing from host {host} and will be started again.", lost[0].ID, lost[0].Host)
	case revoked >= 0:
		short(condition.HostRevoked.Reason, service.RevokedHostAdvice("{host}"), r.Slots[revoked].Host)
	case slices.ContainsFunc(r.Slots, hostLost):
		short("AwaitingHost", "Waiting for their host to reconnect, or for replacements on another host.")
	default:
		short("InstancesRestarting", "Instances that exit are restarted; those that only fail their ready path are not.")
	}
	return out
}
