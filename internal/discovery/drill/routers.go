package drill

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"github.com/fairlead-platform/fairlead/internal/schema/alert"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/view"
)

const roleGateway = "gateway"

// RouterResult describes how one gateway or client came through a simulated control-plane outage.
// Client processes that share an identity share one RouterResult.
type RouterResult struct {
	Role, Name string
	// The number of connected processes before and after the outage.
	ProcessesBefore, ProcessesAfter int
	// CachedServices counts the services with a cached view before the outage. UpToDateServices counts
	// those among them for which the latest view is now cached.
	CachedServices, UpToDateServices int
	// RouteVersion is the version of a gateway's active route table.
	RouteVersion view.Version
	LastSeenAge  time.Duration
	// Violations lists the routing state that was lost or went back to an older version.
	Violations alert.List
}

func (r RouterResult) id() string { return r.Role + "/" + r.Name }

// routerKey identifies a gateway or client. Many processes may share one key.
type routerKey struct{ role, name string }

// routerState summarizes what one gateway or client identity has cached for one service.
type routerState struct {
	processes, withoutView int          // connected processes, and those among them that have no view
	oldestView             view.Version // zero if no process has a view
	upToDate               bool         // every process has the latest view
	routeVersion           view.Version // a gateway's active route table
	drifted                bool         // the gateway's routes are unknown or differ from the published ones
	lastSeenAge            time.Duration
}

// routerStates summarizes a service's routing status for each gateway and client identity.
func routerStates(s routing.Status) map[routerKey]routerState {
	out := map[routerKey]routerState{}
	for _, r := range s.Routers {
		key := routerKey{r.Role, r.Name}
		x := out[key]
		if !r.Connected {
			if r.Role == roleGateway {
				out[key] = x // disconnected gateways are compared too
			}
			continue
		}
		x.processes++
		x.lastSeenAge = max(x.lastSeenAge, r.SinceLastSeen)
		x.upToDate = r.View == s.Published && (x.processes == 1 || x.upToDate)
		x.routeVersion, x.drifted = r.Serving, r.RoutesUnknown
		switch {
		case r.View.IsZero():
			x.withoutView++
		case x.oldestView.IsZero() || r.View.Compare(x.oldestView) == view.Older:
			x.oldestView = r.View
		}
		out[key] = x
	}
	return out
}

// Warnings identifies the processes that may misroute requests during a control-plane outage: clients
// without cached endpoints, and gateways that are outdated or unreachable.
func Warnings(statuses []routing.Status) (out alert.List) {
	withoutView := map[routerKey][]string{} // service names
	gateways := map[string]alert.List{}
	var unreachable []string
	for _, s := range statuses {
		for key, x := range routerStates(s) {
			if key.role != roleGateway && x.withoutView > 0 && !s.Published.IsZero() {
				withoutView[key] = append(withoutView[key], s.Service)
			}
		}
		for _, r := range s.Routers {
			if gateways[r.Name] == nil {
				gateways[r.Name] = gatewayWarnings(s.Service, r)
			}
		}
		unreachable = append(unreachable, s.UnreachableRelays...)
	}
	for key, services := range withoutView {
		out.Add("NoView", "{role}/{name} has no cached endpoints for {services}, so those requests will fail.", key.role, key.name, joinTruncated(services))
	}
	for _, warnings := range gateways {
		out = append(out, warnings...)
	}
	slices.Sort(unreachable)
	for _, relay := range slices.Compact(unreachable) {
		out = append(out, relayUnreachableAlert(relay))
	}
	slices.SortFunc(out, func(a, b alert.Alert) int { return cmp.Compare(a.Message, b.Message) })
	return out
}

func relayUnreachableAlert(relay string) alert.Alert {
	return alert.New("RelayUnreachable", "{relay} did not report its clients.", relay)
}

// gatewayWarnings warns if r is a gateway that may misroute during a control-plane outage.
func gatewayWarnings(service string, r routing.Router) (out alert.List) {
	switch {
	case r.Role != roleGateway:
	case !r.Connected:
		out.Add("GatewayUnreachable", "Gateway {gateway} is unreachable and may have outdated routes.", r.Name)
	case r.Serving.IsZero():
		out.Add("NoRouteTable", "Gateway {gateway} has no route table, so its requests will fail.", r.Name)
	case len(r.StaleRevisions) > 0:
		out.Add("GatewayOutdated", "Gateway {gateway} may still route {service} to {revisions} (route version {table}, on disk {saved_table}).",
			r.Name, service, r.StaleRevisions, r.Serving, cmp.Or(r.Persisted.String(), "none"))
	}
	return out
}

// RoutingCheckDue reports whether it is time to call CheckRouting.
func (d *Drill) RoutingCheckDue(uptime time.Duration) bool {
	interval := checkInterval
	if !d.allReconnected() && uptime-d.resumedAt < recoveryTimeout {
		interval = slowCheckInterval // keep checking, to find clients that switched to a relay
	}
	return d.State == Recovery && uptime-max(d.checkedAt, d.resumedAt) >= interval
}

// CheckRouting compares the current routing state with that from before the outage. It finishes the
// drill once every gateway and client has recovered, or the recovery timeout has passed.
func (d *Drill) CheckRouting(uptime time.Duration, statuses []routing.Status) {
	if d.State != Recovery {
		return
	}
	d.checkedAt = uptime
	routers := d.compareWithBaseline(statuses)
	d.markReconnectedViaRelay(uptime, statuses, routers)
	recovered := d.allReconnected() && len(d.violations) == 0 && !slices.ContainsFunc(d.Routers, func(r RouterResult) bool { return len(r.Violations) > 0 })
	// Views change when the control plane resumes, so a client that has just reconnected gets one more interval.
	if recovered && !d.awaitedViews && slices.ContainsFunc(d.Routers, func(r RouterResult) bool { return r.UpToDateServices < r.CachedServices }) {
		recovered, d.awaitedViews = false, true
	}
	if recovered || uptime-d.resumedAt >= recoveryTimeout {
		d.State, d.finishedAt = Finished, uptime
	}
}

// markReconnectedViaRelay marks clients as reconnected if they came back through a relay instead of
// directly, and records how many requests they made during the outage.
func (d *Drill) markReconnectedViaRelay(uptime time.Duration, statuses []routing.Status, routers map[routerKey]*RouterResult) {
	reports := map[routerKey][]*routing.OutageReport{}
	for _, s := range statuses {
		serviceReports := map[routerKey][]*routing.OutageReport{}
		for _, r := range s.Routers {
			if !r.Connected || r.Via == "" && r.Role != roleGateway { // a gateway may also get its views from a relay
				continue
			}
			d.gatewayViaRelay = d.gatewayViaRelay || r.Via != "" && r.Role == roleGateway
			if r.Outage != nil && r.Outage.Duration <= uptime-d.startedAt+reconnectGrace {
				serviceReports[routerKey{r.Role, r.Name}] = append(serviceReports[routerKey{r.Role, r.Name}], r.Outage)
			}
		}
		for key, all := range serviceReports {
			if len(all) > len(reports[key]) {
				reports[key] = all
			}
		}
	}
	for i := range d.Participants {
		p := &d.Participants[i]
		r := routers[routerKey{p.Role, p.Name}]
		if p.Reconnected || r == nil || r.ProcessesAfter < r.ProcessesBefore {
			continue
		}
		p.Reconnected, p.ViaRelay, p.ReconnectedAfter = true, true, uptime-d.resumedAt
		if key := (routerKey{p.Role, p.Name}); len(reports[key]) > 0 {
			p.Report, reports[key] = reports[key][0], reports[key][1:]
		}
	}
}

// compareWithBaseline recomputes each gateway's and client's result, and the drill's violations, from
// the routing changes since the drill started. It returns the results.
func (d *Drill) compareWithBaseline(statuses []routing.Status) map[routerKey]*RouterResult {
	byService := make(map[string]routing.Status, len(statuses))
	for _, s := range statuses {
		byService[s.Service] = s
	}
	all := map[routerKey]*RouterResult{}
	d.violations = nil
	for _, before := range d.baseline {
		after := byService[before.Service]
		if after.Deleting {
			continue // a service deleted during the drill is not a regression
		}
		d.compareService(all, before, after)
	}
	d.Routers = d.Routers[:0]
	for _, r := range all {
		d.Routers = append(d.Routers, *r)
	}
	slices.SortFunc(d.Routers, func(a, b RouterResult) int { return cmp.Or(cmp.Compare(a.Role, b.Role), cmp.Compare(a.Name, b.Name)) })
	return all
}

// compareService compares one service's routing state before and after the outage, and adds the
// result for each gateway and client to its entry in results.
func (d *Drill) compareService(results map[routerKey]*RouterResult, oldStatus, newStatus routing.Status) {
	states := routerStates(newStatus)
	complete := oldStatus.Omitted == 0 && newStatus.Omitted == 0 // absence from a truncated list proves nothing
	for key, old := range routerStates(oldStatus) {
		r := results[key]
		if r == nil {
			r = &RouterResult{Role: key.role, Name: key.name}
			results[key] = r
		}
		cur := states[key]
		r.ProcessesBefore, r.ProcessesAfter = max(r.ProcessesBefore, old.processes), max(r.ProcessesAfter, cur.processes)
		r.LastSeenAge, r.RouteVersion = max(r.LastSeenAge, cur.lastSeenAge), cur.routeVersion
		if !old.oldestView.IsZero() && oldStatus.Service != view.DirectoryName {
			if r.CachedServices++; cur.upToDate {
				r.UpToDateServices++
			}
		}
		if cur.processes < old.processes && complete {
			addOnce(&r.Violations, alert.New("ClientsMissing", "{count} of {total} clients of {service} are missing.",
				old.processes-cur.processes, old.processes, oldStatus.Service))
		} else if cur.processes > 0 {
			addOnce(&r.Violations, findRegression(oldStatus.Service, key, old, cur))
		}
	}
	if !complete && newStatus.Callers < oldStatus.Callers {
		d.violations = append(d.violations, alert.New("ClientsMissing", "{count} of {total} clients of {service} are missing.",
			oldStatus.Callers-newStatus.Callers, oldStatus.Callers, oldStatus.Service))
	}
	for _, relay := range newStatus.UnreachableRelays {
		addOnce(&d.violations, relayUnreachableAlert(relay))
	}
}

// addOnce appends an alert to the list, unless the alert is empty or already listed.
func addOnce(l *alert.List, a alert.Alert) {
	same := func(b alert.Alert) bool { return a.Reason == b.Reason && maps.Equal(a.Details, b.Details) }
	if a.Reason != "" && !slices.ContainsFunc(*l, same) {
		*l = append(*l, a)
	}
}

// findRegression returns an alert if a gateway's or client's routes or view are worse in newState
// than in oldState: missing, older or unrecognized. Otherwise it returns the zero Alert.
func findRegression(service string, key routerKey, oldState, newState routerState) alert.Alert {
	switch {
	case key.role == roleGateway && !oldState.routeVersion.IsZero() && newState.routeVersion.IsZero():
		return alert.New("RouteTableLost", "Lost its route table.")
	case key.role == roleGateway && newState.drifted && !oldState.drifted:
		return alert.New("RouteTableDrifted", "Its routes are unknown or differ from the published routes.")
	case key.role == roleGateway && newState.routeVersion.Compare(oldState.routeVersion) == view.Older:
		return alert.New("RouteTableRegressed", "Its routes went back from version {before} to {after}.", oldState.routeVersion, newState.routeVersion)
	case newState.withoutView > oldState.withoutView && !oldState.oldestView.IsZero():
		return alert.New("ViewLost", "Lost its cached endpoints for {service}.", service)
	case !oldState.oldestView.IsZero() && newState.oldestView.Compare(oldState.oldestView) == view.Older:
		return alert.New("ViewRegressed", "Its endpoint list for {service} went back from version {before} to {after}.",
			service, oldState.oldestView, newState.oldestView)
	}
	return alert.Alert{}
}
