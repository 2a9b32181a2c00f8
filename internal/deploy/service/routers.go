package service

import (
	"fmt"
	"slices"

	"github.com/fairlead-platform/fairlead/internal/model/routing"
)

const roleGateway = "gateway"

// Routers returns the status of everything that routes the service's requests: the gateways sorted by
// name, then the clients in h.
func (s *Snapshot) Routers(w *World, h routing.Subscriptions) []routing.Router {
	views := map[string]routing.Subscription{} // by gateway
	for _, r := range h.Rows {
		if _, known := views[r.Name]; r.Role == roleGateway && (r.Connected || !known) { // a gateway that moved to a relay also has a disconnected entry
			views[r.Name] = r
		}
	}
	out := make([]routing.Router, 0, len(w.Gateways)+len(h.Rows))
	for _, g := range w.Gateways {
		r := routeHistory{s, w}.gateway(g)
		r.View, r.Outage = views[g.Name].Version, views[g.Name].Outage
		out = append(out, r)
	}
	for _, r := range h.Rows {
		if r.Role == roleGateway {
			continue
		}
		x := routing.Router{Role: r.Role, Name: r.Name, Via: r.Via, View: r.Version, Connected: r.Connected, SinceLastSeen: r.SinceLastSeen, Outage: r.Outage, State: r.State()}
		x.StatusText, x.StaleUntil = r.Describe()
		out = append(out, x)
	}
	return out
}

// RoutingStatus returns the service's [Snapshot.Routers] together with subscriber counts.
func (s *Snapshot) RoutingStatus(w *World, h routing.Subscriptions) routing.Status {
	return routing.Status{
		Service: s.Service, Published: h.Published, Routers: s.Routers(w, h), Callers: h.Callers, Omitted: h.Omitted, UnreachableRelays: h.UnreachableRelays,
		Deleting: s.Desired.Value.Deleted,
	}
}

func (h routeHistory) gateway(g KnownGateway) routing.Router {
	r := routing.Router{Role: roleGateway, Name: g.Name}
	r.State, r.StatusText = g.syncState(h.s, h.w)
	r.Serving, r.Persisted = g.tableVersions()
	if g.State != nil {
		r.Connected, r.SinceLastSeen = g.State.Connected, g.State.SinceLastSeen
	}
	floor, unknown := g.oldestTableFor(h.s.Service, h.w)
	if unknown {
		r.RoutesUnknown = true
		r.MayRoute, r.StaleUntil = []string{"anything"}, "it applies and persists a route table from this store, or is retired"
		return r
	}
	for _, p := range h.plansSince(floor) {
		for _, split := range p.Splits {
			for _, rev := range append([]string{split.Revision}, split.Allowed...) {
				if !split.Hold && !RoutesTo(h.s.Routes.Value.Plan, rev) && !slices.Contains(r.MayRoute, rev) {
					r.MayRoute = append(r.MayRoute, rev)
				}
			}
		}
	}
	if len(r.MayRoute) > 0 {
		slices.Sort(r.MayRoute)
		r.StaleUntil = fmt.Sprintf("it applies and persists route table %d or later, or is retired", h.s.Routes.Version)
	}
	return r
}

// syncState returns whether the gateway has the service's published routes, as a code and as text.
func (g KnownGateway) syncState(s *Snapshot, w *World) (routing.SyncState, string) {
	switch serving, _ := g.tableVersions(); {
	case g.State == nil:
		return routing.SyncDisconnected, "not seen since the current leader was elected"
	case g.drifted():
		return routing.SyncDrifted, "routes differ from the published table"
	case g.State.Rejected[s.Service] != "":
		return routing.SyncRejected, "rejected the route: " + g.State.Rejected[s.Service]
	case g.Stale():
		return routing.SyncDisconnected, "unreachable"
	case !serving.IsZero() && serving.Incarnation != w.Incarnation:
		// Counters from different incarnations are not comparable.
		return routing.SyncBehind, "serves a route table from another store incarnation"
	case serving.Counter < s.Routes.Version:
		return routing.SyncBehind, "has not acknowledged the routes yet"
	}
	return routing.SyncCurrent, "current"
}
