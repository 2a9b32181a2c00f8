package resolver

import (
	"cmp"
	"maps"
	"slices"
	"time"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/stream/outlier"
)

// This file keeps an endpoint that fails one named route in use for the others; see [Route].

// forRoute returns the table for the requests of a route, which it builds on first use.
func (t *pickTable) forRoute(name, zone string) *pickTable {
	old := t.routes.Load()
	if old != nil && (*old)[name] != nil {
		return (*old)[name]
	}
	own := newPickTable(t.view, t.endpoints, zone, name)
	routes := map[string]*pickTable{name: own}
	if old != nil {
		maps.Copy(routes, *old)
	}
	t.routes.CompareAndSwap(old, &routes) // after a conflict, a later pick builds it again
	return own
}

// failsRoute reports whether the control plane or this client has ejected the endpoint for a route.
func (m *lbEndpoint) failsRoute(name string) bool {
	ejected := m.ejectedRoutes.Load()
	return m.FailsRoute(name) || ejected != nil && slices.Contains(*ejected, name)
}

// avoidFailing moves the weight of the endpoints that fail a route to the others of their revision, so that the
// traffic split holds. A revision without others loses its share, unless no weight would remain.
func avoidFailing(endpoints []*lbEndpoint, weights []float64, route string) {
	all, kept := map[string]float64{}, map[string]float64{}
	for i, m := range endpoints {
		if all[m.Revision] += weights[i]; weights[i] > 0 && !m.failsRoute(route) {
			kept[m.Revision] += weights[i]
		}
	}
	for i := 0; i < len(endpoints) && len(kept) > 0; i++ {
		if m := endpoints[i]; weights[i] == 0 || m.failsRoute(route) {
			weights[i] = 0
		} else {
			weights[i] *= all[m.Revision] / kept[m.Revision]
		}
	}
}

// failingRoute is the state of a route that has recently failed on an endpoint.
type failingRoute struct {
	recent    outlier.Counts
	ejections outlier.Ejections
	ejected   bool
}

// flushRoutes returns and resets the endpoint's counts by route, and updates those on which ejection is based.
func (s *endpointStats) flushRoutes() (out []*pb.RouteOutcomes) {
	for _, f := range s.failingRoutes {
		f.recent = f.recent.Decayed()
	}
	for _, c := range s.routes.Flush() {
		out = append(out, &pb.RouteOutcomes{Route: c.Route, Ok: c.OK, Failed: c.Failed, ClientErrors: c.ClientErrors, Latency: c.Latency})
		f := s.failingRoutes[c.Route]
		if f == nil && c.Failed > 0 {
			if f = new(failingRoute); s.failingRoutes == nil {
				s.failingRoutes = map[string]*failingRoute{}
			}
			s.failingRoutes[c.Route] = f
		}
		if f != nil {
			f.recent = f.recent.Plus(outlier.Counts{OK: float64(c.OK), Failed: float64(c.Failed)})
		}
	}
	return out
}

// ejectRoutesLocked starts and ends the ejections for single routes, and reports whether it did. They cover the
// endpoints that penalties do not, such as the only one in the client's zone.
func (sb *serviceBalancer) ejectRoutesLocked(uptime time.Duration) (changed bool) {
	const forgotten = 0.1 // decayed failures
	for _, m := range sb.endpoints {
		for name, f := range m.failingRoutes {
			event := Event{Kind: EndpointReturned, Service: sb.service, Instance: m.id, Route: name}
			switch {
			case f.ejected && uptime >= f.ejections.Until:
				f.ejected, f.recent, f.ejections.RestoredAt = false, outlier.Counts{}, uptime
			case f.ejected:
				continue
			case sb.tryEjectRouteLocked(m, name, f, uptime):
				f.ejected, event.Kind, event.Reason = true, EndpointEjected, string(EjectedRate)
				sb.ejections.Add(1)
			default:
				if f.recent.Failed < forgotten && sb.ejection.rules().Forgives(&f.ejections, uptime) {
					delete(m.failingRoutes, name)
				}
				continue
			}
			names := slices.DeleteFunc(slices.Sorted(maps.Keys(m.failingRoutes)), func(n string) bool { return !m.failingRoutes[n].ejected })
			m.ejectedRoutes.Store(&names)
			sb.emit(event)
			changed = true
		}
	}
	return changed
}

// tryEjectRouteLocked begins an ejection for one route if the rules allow it, and reports whether it did.
func (sb *serviceBalancer) tryEjectRouteLocked(m *lbEndpoint, name string, f *failingRoute, uptime time.Duration) bool {
	enough := f.recent.Failed >= float64(sb.ejection.ConsecutiveFailures) || f.ejections.Count > 0 && f.recent.OK == 0
	if !enough || f.recent.FailureRate() < sb.ejection.FailureRate || sb.ejection.Disabled || splitsTraffic(sb.view) ||
		m.isActivator() || m.ejected.Load() || m.FailsRoute(name) || m.history.Route(name).Penalized() {
		return false
	}
	census := outlier.Census{Active: 1, Results: f.recent}
	for _, other := range sb.endpoints {
		if other.ejected.Load() || other.failsRoute(name) || other.history.Route(name).Penalized() {
			census.Ejected++
		} else if other != m && other.effectiveWeight > 0 {
			census.Active++
			census.Results = census.Results.Plus(cmp.Or(other.failingRoutes[name], &failingRoute{}).recent)
		}
	}
	return sb.ejection.rules().Eject(outlier.Suspect{Results: f.recent, Ejections: &f.ejections}, &census, uptime)
}
