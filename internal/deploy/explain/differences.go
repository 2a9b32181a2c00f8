package explain

import (
	"maps"
	"slices"

	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
	"github.com/fairlead-platform/fairlead/internal/deploy/workload/service"
	"github.com/fairlead-platform/fairlead/internal/model/alert"
	"github.com/fairlead-platform/fairlead/internal/model/fleet"
	"github.com/fairlead-platform/fairlead/internal/model/routetable"
)

// next describes the controller's next action.
func (e *explainer) next() alert.Alert {
	r, busy := e.currentSaga()
	switch {
	case e.work.Kind != service.WorkNone && e.work.Kind != service.WorkNeedsOperator:
		return alert.New("NextOperation", "Next: {kind}, because {cause}.", e.work.Kind, e.work.Reason)
	case busy && r.State == saga.Waiting:
		return alert.New("NextRetry", "Next: retry {kind} at {retry_at}.", r.Kind, r.RetryAt)
	case busy && r.PauseReason != "":
		return alert.New("AwaitingResume", "Next: wait for the rollout to be resumed.")
	case e.s.Routes.Value.Withheld:
		return alert.New("AwaitingRestore", "Next: publish the restored routes when their instances are ready.")
	case len(e.ServiceAlerts) > 0:
		return alert.New("AwaitingOperator", "Next: wait for an operator; see the actions.")
	}
	return alert.New("Idle", "No rollout is queued.")
}

// differences lists mismatches between the service's desired, published and running state.
func (e *explainer) differences() (out alert.List) {
	d, c := e.s.Desired.Value, e.s.Catalog.Value
	if r, failed := e.s.FailedRelease(); failed {
		out.Add("GenerationFailed", "Generation {generation} was not rolled out because the release failed ({code}).", r.Generation, r.Code)
	} else if e.s.Desired.Exists() && c.ObservedGeneration < d.Generation {
		out.Add("GenerationPending", "Generation {generation} has not been rolled out yet.", d.Generation)
		out[0] = out[0].AndIf(c.ObservedGeneration > 0, " Generation {applied} stays in effect.", c.ObservedGeneration)
	}
	out = append(out, e.routeDifferences()...)
	for _, g := range e.w.Gateways {
		out = append(out, e.gatewayDifferences(g)...)
	}
	if e.Leading {
		for _, r := range e.s.Revisions {
			out = append(out, e.slotDifferences(r.Value)...)
		}
		out = append(out, e.describeUnreachableHosts()...)
	}
	return append(out, e.DeniedClients...)
}

func (e *explainer) describeUnreachableHosts() (out alert.List) {
	count := map[string]int{}
	for _, i := range e.w.ByService[e.s.Service] {
		if h := e.w.Hosts[i.Host]; !h.Reachable() && !e.w.Revoked[i.Host] && i.State != fleet.InstanceExited {
			count[i.Host]++
		}
	}
	for _, host := range slices.Sorted(maps.Keys(count)) {
		a := alert.New("HostUnreachable", "Host {host} is unreachable, so the state of its instances ({instances}) may be outdated.", host, count[host])
		out = append(out, withLastSeen(a, e.w.Hosts[host].SinceLastSeen))
	}
	return out
}

// routeDifferences explains any mismatch between the published and the last applied routes.
func (e *explainer) routeDifferences() (out alert.List) {
	if !e.s.Catalog.Exists() || !e.s.Routes.Exists() {
		return nil
	}
	published, want := e.s.Routes.Value.Plan, e.s.CatalogRoutes()
	differ := func(reason alert.Reason, effect string) {
		out.Add(reason, "The routes ({routes}) differ from the last successful rollout ({catalog}). "+effect, service.PlanText(published), service.PlanText(want))
	}
	switch r, busy := e.currentSaga(); {
	case e.s.Routes.Value.Withheld:
		out.Add("RestorePending", "The restored routes ({routes}) are not ready. Clients keep using the running instances. "+
			"If this lasts, check `fairlead logs {service}` or deploy again.", service.PlanText(published), e.s.Service)
	case routetable.SamePlan(published, want) || len(published.Splits)+len(want.Splits) == 0:
	case busy && r.State == saga.Compensating:
		differ("RoutesRollingBack", "They will be reverted before the new instances stop.")
	case busy && r.State != saga.Waiting:
		differ("RoutesChanging", "The running operation will record or revert them.")
	case e.work.Kind == service.WorkRoutes:
		differ("RoutesRepairPending", "That rollout's routes will be republished.")
	case len(e.ServiceAlerts) == 0:
		differ("RoutesUnverified", "Waiting for all hosts to report.")
	default:
		differ("RoutesConflict", "They are kept because that rollout's revision is not serving.")
	}
	return out
}

// gatewayDifferences describes how the gateway is out of sync with the published routes.
func (e *explainer) gatewayDifferences(g service.KnownGateway) (out alert.List) {
	switch {
	case e.s.Routes.Value.Withheld:
	case g.HasOrphanedRoute(e.s.Service):
		out.Add("OrphanedRoute", "Gateway {gateway} keeps its route until the service is deployed or deleted.", g.Name)
	case !e.s.Routes.Exists():
	case g.State != nil && g.State.Drifted:
		out.Add("GatewayRouteDrift", "Gateway {gateway} has routes that differ from the published ones. "+
			"No instances are stopped until it has reloaded its routes.", g.Name)
	case !e.hasCurrentRoutes(g):
		out.Add("GatewayOutdated", "Gateway {gateway} has not applied the published routes ({routes}). "+
			"Instances that it may route to keep running.", g.Name, service.PlanText(e.s.Routes.Value.Plan))
	case g.Stale():
		out = append(out, unreachableGatewayAlert(g))
	}
	return out
}

// slotDifferences explains why instances of the revision are not live or are being moved.
func (e *explainer) slotDifferences(r service.Revision) (out alert.List) {
	draining := slices.IndexFunc(r.Slots, func(s service.Slot) bool { return e.w.DrainReason(s.Host) != "" && !e.w.Hosts[s.Host].Left })
	revoked := slices.IndexFunc(r.Slots, func(s service.Slot) bool { return e.w.Revoked[s.Host] && !e.w.IsRetired(s.Host) })
	hostLost := func(s service.Slot) bool { return e.w.HostUnreachable(s.Host) || e.w.IsRetired(s.Host) }
	short := func(reason alert.Reason, template string, values ...any) {
		out = append(out, e.liveCountAlert(reason, r).And(" "+template, values...))
	}
	switch gone, lost := r.SlotsOnLostHosts(e.w), r.MissingSlots(e.w); {
	case draining >= 0 && e.w.CheckCapacity() != nil:
		short("DrainBlocked", "Cannot move instances off host {host}: {error}.", r.Slots[draining].Host, e.w.CheckCapacity())
	case draining >= 0:
		short("HostDraining", "Instances on host {host} stop when their replacements are live.", r.Slots[draining].Host)
	case e.countLiveSlots(r) == len(r.Slots):
	case !e.s.Catalog.Value.Serves(r.Name):
		if slices.ContainsFunc(e.open, func(o saga.Record) bool { return o.Subject == r.Name }) {
			short("InstancesStarting", "It receives no traffic until all are live.")
		}
	case len(gone) > 0:
		short("HostGone", "Host {host} is gone; its instances will be moved.", gone[0].Host)
	case len(lost) > 0:
		short("SlotLost", "Instance {slot} is missing from host {host} and will be started again.", lost[0].ID, lost[0].Host)
	case revoked >= 0:
		short("HostRevoked", service.RevokedHostAdvice("{host}"), r.Slots[revoked].Host)
	case slices.ContainsFunc(r.Slots, hostLost):
		short("AwaitingHost", "Waiting for a host to return or take over.")
	default:
		short("InstancesRestarting", "The others are being restarted.")
	}
	return out
}
