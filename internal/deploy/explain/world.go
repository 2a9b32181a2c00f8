package explain

import (
	"math"
	"slices"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/workload/service"
	"github.com/fairlead-platform/fairlead/internal/model/alert"
	"github.com/fairlead-platform/fairlead/internal/model/fleet"
	"github.com/fairlead-platform/fairlead/view"
)

func (e *explainer) warnIfNotLeader() (out alert.List) {
	if !e.Leading {
		out.Add("NotLeader", "This replica is not the leader and shows only stored state.")
	}
	return out
}

func (e *explainer) describeGateways() (out alert.List) {
	out = e.warnIfNotLeader()
	for _, g := range e.w.Gateways {
		out = append(out, e.describeGateway(g)...)
	}
	if len(e.w.Gateways) == 0 {
		out.Add("NoGateways", "No gateways are registered.")
	}
	for _, m := range e.strandedCredits {
		out.Add("CreditsUnavailable", "Gateway {gateway} reserves capacity for {credits} of {total} concurrent requests but is disconnected from the hosts. "+
			"Other gateways cannot use that capacity.", m.Gateway, m.Credits, m.Total)
	}
	return out
}

func (e *explainer) describeGateway(g service.KnownGateway) (out alert.List) {
	active, saved := g.TableVersions()
	if g.State == nil {
		out.Add("GatewayLastRoutes", "{gateway} last reported {routes} (route version {table}).", g.Name, e.routesAt(active), active.Counter)
	} else {
		routes := e.routesAt(active)
		if g.HasOrphanedRoute(e.s.Service) && !e.s.Routes.Exists() {
			routes = "a route for this service that the control plane has no record of"
		}
		out.Add("GatewayRoutes", "{gateway} serves {routes} (route version {table}).", g.Name, routes, active.Counter)
		if cause := g.State.Rejected[e.s.Service]; cause != "" {
			out.Add("GatewayRejectedRoute", "{gateway} rejected the published route: {error}.", g.Name, cause)
		}
		if g.State.Drifts > 0 {
			out.Add("GatewayResynced", "{gateway} reloaded its routes because they differed from the published ones (occurrences: {count}).", g.Name, g.State.Drifts)
		}
		if g.State.PersistError != "" {
			out.Add("GatewayPersistFailed", "{gateway} cannot save its routes: {error}.", g.Name, g.State.PersistError)
		}
	}
	if saved != active {
		out.Add("GatewaySavedRoutes", "{gateway} has {routes} on disk (route version {table}).", g.Name, e.routesAt(saved), saved.Counter)
	}
	if g.Stale() {
		out = append(out, unreachableGatewayAlert(g))
	}
	return out
}

func unreachableGatewayAlert(g service.KnownGateway) alert.Alert {
	return withLastSeen(alert.New("GatewayUnreachable", "Gateway {gateway} is unreachable; rollouts do not wait for it.", g.Name), g.SinceLastSeen)
}

// withLastSeen appends "Last seen <age> ago" to a, unless age is math.MaxInt64 (never seen).
func withLastSeen(a alert.Alert, age time.Duration) alert.Alert {
	return a.AndIf(age != math.MaxInt64, " Last seen {last_seen} ago.", age)
}

// routesAt formats the service's routes in the given table version.
func (e *explainer) routesAt(v view.Version) string {
	switch {
	case v.IsZero():
		return "no routes for this service"
	case e.s.Routes.Value.Withheld:
		return "routes from before the restore"
	case v.Incarnation != e.w.Incarnation || v.Counter > e.w.Sequence:
		return "routes that the control plane has no record of"
	case e.s.Routes.Exists() && v.Counter >= e.s.Routes.Version:
		return service.PlanText(e.s.Routes.Value.Plan)
	}
	for _, p := range e.s.Routes.Value.Earlier {
		if v.Counter >= p.Sequence {
			return service.PlanText(p.Plan)
		}
	}
	return "no routes for this service"
}

func (e *explainer) describeProcesses() (out alert.List) {
	out = e.warnIfNotLeader()
	for _, doc := range e.s.Revisions {
		r := doc.Value
		for i, slot := range slices.Concat(r.Slots, r.Leaving) {
			if i == 0 {
				out = append(out, e.liveCountAlert("RevisionInstances", r))
			}
			out = append(out, e.describeSlot(r, slot, i >= len(r.Slots))...)
		}
	}
	for _, i := range e.w.ByService[e.s.Service] {
		if i.State != fleet.InstanceExited && !e.s.Revision(i.Revision).Value.HasSlot(i) {
			out.Add("StrayProcess", "{slot} on {host} is {state} but belongs to no revision.", i.Slot, i.Host, e.w.ProcessState(i))
		}
	}
	return out
}

// liveCountAlert returns a report line such as "web-00001: 2/3 instances live."
func (e *explainer) liveCountAlert(reason alert.Reason, r service.Revision) alert.Alert {
	return alert.New(reason, "{revision}: {live}/{desired} instances live.", r.Name, e.countLiveSlots(r), len(r.Slots))
}

// describeSlot returns a line for each process in the slot. leaving marks a slot being removed.
func (e *explainer) describeSlot(r service.Revision, slot service.Slot, leaving bool) (out alert.List) {
	line := func(host string, state any) alert.Alert {
		return alert.New("Process", "{slot} on {host}", slot.ID, host).AndIf(leaving, " ({slot_state})", "leaving").And(": {state}", state)
	}
	h := e.w.Hosts[slot.Host]
	for _, i := range r.Processes(slot.ID, e.w) {
		out = append(out, line(i.Host, e.w.ProcessState(i)).
			AndIf(i.Pid != 0, ", pid {pid}", i.Pid).
			AndIf(i.Restarts > 0, ", restarts {restarts}", i.Restarts).
			AndIf(i.Detail != "" && i.Detail != i.ExitStatus, ", {detail}", i.Detail).
			AndIf(i.ExitStatus != "", " ({exit_status})", i.ExitStatus).
			AndIf(!h.Reachable(), "; last reported {last_state} {last_seen} ago", i.State, h.SinceLastSeen))
	}
	switch {
	case len(out) > 0:
		return out
	case !h.Connected || !h.Reported:
		return alert.List{line(slot.Host, "host-unreachable")}
	}
	return alert.List{line(slot.Host, "not-running")}
}

func (e *explainer) hasCurrentRoutes(g service.KnownGateway) bool {
	serves, _ := g.TableVersions()
	return serves.Incarnation == e.w.Incarnation && serves.Counter >= e.s.Routes.Version && serves.Counter <= e.w.Sequence &&
		(g.State == nil || g.State.Rejected[e.s.Service] == "" && !g.State.Drifted)
}

func (e *explainer) countLiveSlots(r service.Revision) int {
	n := 0
	for _, slot := range r.Slots {
		if r.SlotHealth(slot, e.w, nil) == service.InstanceHealthy {
			n++
		}
	}
	return n
}
