package service

import (
	"fmt"
	"slices"

	"github.com/fairlead-platform/fairlead/internal/model/routing"
)

// roleGateway is the role of who routes by the route table.
const roleGateway = "gateway"

// Routers are all who may route the service's requests: the known gateways by
// name, then callers as h has them.
func (s *Snapshot) Routers(w *World, h routing.Holding) []routing.Router {
	views := map[string]routing.ViewHolder{} // :: gateway → the view that it chooses by
	for _, r := range h.Rows {
		if _, known := views[r.Name]; r.Role == roleGateway && (r.Connected || !known) { // one that went over to a relay left here
			views[r.Name] = r
		}
	}
	out := make([]routing.Router, 0, len(w.Gateways)+len(h.Rows))
	for _, g := range w.Gateways {
		r := routeHistory{s, w}.gateway(g)
		r.View, r.Away = views[g.Name].Version, views[g.Name].Away
		out = append(out, r)
	}
	for _, r := range h.Rows {
		if r.Role == roleGateway {
			continue
		}
		x := routing.Router{Role: r.Role, Name: r.Name, Via: r.Via, View: r.Version, Connected: r.Connected, Silent: r.Silent, Away: r.Away, State: r.State()}
		x.Stands, x.Until = r.Stands()
		out = append(out, x)
	}
	return out
}

// Standing is the table's part of the service: Routers, with how many they are.
func (s *Snapshot) Standing(w *World, h routing.Holding) routing.Standing {
	return routing.Standing{
		Service: s.Service, Published: h.Published, Routers: s.Routers(w, h), Callers: h.Callers, More: h.More, Unheard: h.Unheard,
		Ending: s.Desired.Value.Deleted,
	}
}

func (h routeHistory) gateway(g KnownGateway) routing.Router {
	r := routing.Router{Role: roleGateway, Name: g.Name}
	r.State, r.Stands = g.stands(h.s)
	r.Serves, r.Keeps = g.holds()
	if g.State != nil {
		r.Connected, r.Silent = g.State.Connected, g.State.Silent
	}
	floor, unknown := g.floorOf(h.s.Service, h.w)
	if unknown {
		r.MayRoute, r.Until = []string{"anything"}, "it serves and keeps a table of this store, or is retired"
		return r
	}
	for _, p := range h.heldFrom(floor) {
		for _, split := range p.Splits {
			for _, rev := range append([]string{split.Revision}, split.Allowed...) {
				if !split.Hold && !Names(h.s.Routes.Value.Plan, rev) && !slices.Contains(r.MayRoute, rev) {
					r.MayRoute = append(r.MayRoute, rev)
				}
			}
		}
	}
	if len(r.MayRoute) > 0 {
		slices.Sort(r.MayRoute)
		r.Until = fmt.Sprintf("it acknowledges table %d or later, served and on its disk, or is retired", h.s.Routes.Version)
	}
	return r
}

// stands says how a gateway stands to what is published of a service.
func (g KnownGateway) stands(s *Snapshot) (routing.SyncState, string) {
	switch serves, _ := g.holds(); {
	case g.State == nil:
		return routing.SyncDisconnected, "not heard since control began to lead"
	case g.drifted():
		return routing.SyncDrifted, "serves otherwise than its table's number says"
	case g.State.Refused[s.Service] != "":
		return routing.SyncRejected, "picks otherwise: " + g.State.Refused[s.Service]
	case g.Behind():
		return routing.SyncDisconnected, "behind"
	case serves.Counter < s.Routes.Version:
		return routing.SyncBehind, "has not acknowledged the routes yet"
	}
	return routing.SyncCurrent, "current"
}
