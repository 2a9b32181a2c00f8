package explain

import (
	"math"
	"slices"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/alert"
	"github.com/fairlead-platform/fairlead/internal/schema/condition"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/view"
)

func (e *explainer) warnIfNotLeader() (out alert.List) {
	if !e.IsLeader {
		out.Add(condition.NotLeader.Reason, "This replica is not the leader and shows only stored state.")
	}
	return out
}

func (e *explainer) describeGateways() (out alert.List) {
	if e.stored.IsPool() {
		return nil
	}
	out = e.warnIfNotLeader()
	for _, g := range e.cluster.Gateways {
		out = append(out, e.describeGateway(g)...)
	}
	if len(e.cluster.Gateways) == 0 {
		out.Add("NoGateways", "No gateways are registered.")
	}
	for _, m := range e.strandedCredits {
		out.Add("CreditsUnavailable", "Gateway {gateway} reserves capacity for {credits} of {total} concurrent requests, and has long requests in flight "+
			"or does not answer the hosts. Other gateways cannot use that capacity.", m.Gateway, m.Credits, m.Total)
	}
	return out
}

// describeGateway returns report lines on the routes that g serves and any problems that it has.
func (e *explainer) describeGateway(g service.KnownGateway) (out alert.List) {
	active, saved := g.TableVersions()
	if g.State == nil {
		out.Add("GatewayLastRoutes", "Gateway {gateway} last reported {routes} (route version {table}).", g.Name, e.formatRoutesAt(active), active.Counter)
	} else {
		routes := e.formatRoutesAt(active)
		if g.HasOrphanedRoute(e.stored.Service) && !e.stored.Routes.Exists() {
			routes = "a route for this service that the control plane has no record of"
		}
		verb := "is set to serve" // views can move a failed revision's share
		if !g.Reachable() {
			verb = "last reported"
		}
		out.Add("GatewayRoutes", "Gateway {gateway} "+verb+" {routes} (route version {table}).", g.Name, routes, active.Counter)
		if cause := g.State.Rejected[e.stored.Service]; cause != "" {
			out.Add("GatewayRejectedRoute", "Gateway {gateway} rejected the published route: {error}.", g.Name, cause)
		}
		if g.State.Drifts > 0 {
			out.Add("GatewayResynced", "Gateway {gateway} reloaded its routes "+
				"because they differed from the published ones (occurrences: {count}).", g.Name, g.State.Drifts)
		}
		if g.State.PersistError != "" {
			out.Add(condition.GatewayPersistFailed.Reason, "Gateway {gateway} cannot save its routes: {error}.", g.Name, g.State.PersistError)
		}
	}
	if saved != active {
		out.Add("GatewaySavedRoutes", "Gateway {gateway} last saved these routes to disk: {routes} (route version {table}).",
			g.Name, e.formatRoutesAt(saved), saved.Counter)
	}
	if g.Stale() {
		out = append(out, unreachableGatewayAlert(g))
	}
	return out
}

func unreachableGatewayAlert(g service.KnownGateway) alert.Alert {
	a := alert.New(condition.GatewayUnreachable.Reason, "Gateway {gateway} is unreachable. Rollouts need at least one connected gateway.", g.Name)
	if g.State == nil { // this leader has never seen it
		return a
	}
	return withLastSeen(a, g.SinceLastSeen)
}

// withLastSeen appends "Last seen <age> ago" to line. An age of math.MaxInt64 (never) adds nothing.
func withLastSeen(line alert.Alert, age time.Duration) alert.Alert {
	return line.AppendIf(age != math.MaxInt64, " Last seen {last_seen} ago.", age)
}

// formatRoutesAt formats the service's routes as of version v of the route table.
func (e *explainer) formatRoutesAt(v view.Version) string {
	switch {
	case v.IsZero():
		return "no routes for this service"
	case e.stored.Routes.Value.Withheld:
		return "routes from before the restore"
	case v.Incarnation != e.cluster.Incarnation || v.Counter > e.cluster.Sequence:
		return "routes that the control plane has no record of"
	case e.stored.Routes.Exists() && v.Counter >= e.stored.Routes.Version:
		return service.RouteText(e.stored.Routes.Value.Current)
	}
	for _, p := range e.stored.Routes.Value.Earlier {
		if v.Counter >= p.Sequence {
			return service.RouteText(p.Route)
		}
	}
	return "no routes for this service"
}

// describeProcesses returns report lines on the state of each of the service's processes.
func (e *explainer) describeProcesses() (out alert.List) {
	out = e.warnIfNotLeader()
	for _, doc := range e.stored.Revisions {
		r := doc.Value
		for i, slot := range slices.Concat(r.Slots, r.Leaving) {
			if i == 0 {
				out = append(out, e.liveCountLine("RevisionInstances", r))
			}
			out = append(out, e.describeSlot(r, slot, i >= len(r.Slots))...)
		}
	}
	slots := e.stored.SlotFinder()
	for _, i := range e.cluster.InstancesOf(e.stored.Service) {
		if i.State != fleet.InstanceExited && !slots.HasSlot(i) {
			out.Add("StrayProcess", "{slot} on {host}: {state}; no longer needed, so it will be stopped.",
				i.Slot, i.Host, e.cluster.ProcessState(i, e.Verdicts[i.ID]))
		}
	}
	return out
}

// liveCountLine returns a report line such as "web-00001: 2/3 instances live."
func (e *explainer) liveCountLine(reason alert.Reason, r service.Revision) alert.Alert {
	outgoing := r
	outgoing.Slots = r.ActiveSlots()[len(r.Slots):]
	n := e.countLiveSlots(outgoing)
	return alert.New(reason, "{revision}: {live}/{desired} instances live.", r.Name, e.countLiveSlots(r), len(r.Slots)).
		AppendIf(n > 0, " Others that serve until they are replaced: {outgoing}.", n)
}

// describeSlot returns a report line for each process in the slot, or one line if there is no process.
// leaving means that the slot is being removed.
func (e *explainer) describeSlot(r service.Revision, slot service.Slot, leaving bool) (out alert.List) {
	line := func(host string, state any) alert.Alert {
		return alert.New("Process", "{slot} on {host}", slot.ID, host).AppendIf(leaving, " ({slot_state})", "leaving").Append(": {state}", state)
	}
	h := e.cluster.Hosts[slot.Host]
	for _, i := range r.Processes(slot, e.cluster) {
		out = append(out, line(i.Host, e.cluster.ProcessState(i, e.Verdicts[i.ID])).
			AppendIf(i.Pid != 0, ", pid {pid}", i.Pid).
			AppendIf(i.Pod != "", ", pod {pod}", i.Pod).AppendIf(i.Node != "", " on node {node}", i.Node).
			AppendIf(i.Restarts > 0, ", restarts {restarts}", i.Restarts).
			AppendIf(i.Detail != "" && i.Detail != i.ExitStatus, ", {detail}", i.Detail).
			AppendIf(i.ExitStatus != "", " ({exit_status})", i.ExitStatus).
			AppendIf(!h.Reachable(), "; last reported {last_state} {last_seen} ago", i.State, h.SinceLastSeen))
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
	return serves.Incarnation == e.cluster.Incarnation && serves.Counter >= e.stored.Routes.Version && serves.Counter <= e.cluster.Sequence &&
		(g.State == nil || g.State.Rejected[e.stored.Service] == "" && !g.State.Drifted)
}

func (e *explainer) countLiveSlots(r service.Revision) int {
	n := 0
	for _, slot := range r.Slots {
		if r.In(e.cluster).SlotHealth(slot, nil) == service.InstanceHealthy {
			n++
		}
	}
	return n
}
