package controller

import (
	"maps"
	"slices"

	"github.com/fairlead-platform/fairlead/internal/base/authz"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/policy"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/internal/store"
)

// staleRoutes lists, for each of the two readers of routes, the services whose route or published
// settings may have changed since its last read. It is guarded by storeCache.mu.
type staleRoutes struct{ gateways, discovery serviceSet }

// serviceSet is a set of service names. The nil set stands for all services.
type serviceSet map[string]struct{}

// maxStaleRoutes bounds a set whose reader does not run.
const maxStaleRoutes = 100_000

func (s *serviceSet) add(name string) {
	if len(*s) >= maxStaleRoutes {
		*s = nil
	}
	if *s != nil {
		(*s)[name] = struct{}{}
	}
}

// take empties the set and returns its previous content.
func (s *serviceSet) take() (names []string, all bool) {
	names, all = slices.Collect(maps.Keys(*s)), *s == nil
	*s = serviceSet{}
	return names, all
}

func (r *staleRoutes) add(name string) {
	r.gateways.add(name)
	r.discovery.add(name)
}

func (r *staleRoutes) addAll() { *r = staleRoutes{} }

// addRecord marks the services that depend on a record outside their own snapshots.
func (r *staleRoutes) addRecord(k store.Key) {
	switch k.Kind {
	case policy.KindExposure.Name, policy.Kind.Name, policy.KindSources.Name:
		r.add(k.Name)
	case authz.KindMode.Name, policy.KindHold.Name:
		r.addAll()
	}
}

// takeGatewayRoutes returns the changes to the gateways' routes since the last call. Routes and the
// records that restrict them are read as of one commit, so no table shows a private service.
func (sc *storeCache) takeGatewayRoutes() routing.Changes {
	sc.mu.Lock()
	defer sc.mu.Unlock()
	return sc.gatewayRoutesLocked(sc.staleRoutes.gateways.take())
}

// gatewayRoutes returns all entries of the route table.
func (sc *storeCache) gatewayRoutes() []routing.Route {
	sc.mu.Lock()
	defer sc.mu.Unlock()
	return sc.gatewayRoutesLocked(nil, true).Routes
}

func (sc *storeCache) gatewayRoutesLocked(names []string, all bool) routing.Changes {
	if all {
		names = slices.AppendSeq(slices.AppendSeq(sc.access.Exposed(), maps.Keys(sc.services)), maps.Keys(sc.rules.entries))
	}
	c := routing.Changes{Sequence: sc.routesSequence, Full: all}
	for _, name := range names {
		r, routed := sc.rules.entries[name]
		if !routed {
			r, routed = sc.routeLocked(name)
			r, routed = sc.access.Route(sc.snapshotLocked(name), r, routed)
		}
		c.Add(name, r, routed)
	}
	return c
}

// routeLocked returns a service's published route. A service whose routes record is corrupt keeps
// its last known good route. It has none if that is unknown, or if the record names another service.
func (sc *storeCache) routeLocked(name string) (routing.Route, bool) {
	s := sc.services[name]
	if s == nil {
		return routing.Route{}, false
	}
	r, ok := publishedRoute(s)
	r = sc.standbys[name].addTo(r)
	r.Revoked = sc.revokedSlots[name]
	return r, ok && r.Service == name
}

// standby is what the cache adds to a stored route, so that requests can reach the revisions that have lost their traffic.
type standby struct {
	splits []routing.Split
	trial  service.Trial
}

func (x standby) equal(other standby) bool {
	return x.trial == other.trial && routing.SameRouting(routing.Route{Splits: x.splits}, routing.Route{Splits: other.splits})
}

func (x standby) addTo(r routing.Route) routing.Route {
	r.Splits = append(slices.Clip(r.Splits), x.splits...)
	return x.trial.Mark(r)
}

// standbyLocked returns the additions to a service's route.
func (sc *storeCache) standbyLocked(s *service.Snapshot, stored routing.Route) standby {
	if s.Stopped() {
		return standby{}
	}
	route := stored
	split, mayStandBy := s.Routing().StandbySplit(stored)
	if mayStandBy {
		route.Splits = append(slices.Clip(stored.Splits), split)
	}
	trial := s.Routing().Trial(route)
	if split.Revision != trial.Baseline && !sc.keepsSessionsLocked(s, stored) {
		route = stored
	}
	return standby{s.Routing().WithAssetSplits(route).Splits[len(stored.Splits):], trial}
}

func (sc *storeCache) keepsSessionsLocked(s *service.Snapshot, route routing.Route) bool {
	hasAffinity := func(p routing.Split) bool { return s.Revision(p.Revision).Value.Template.SessionAffinity }
	return slices.ContainsFunc(route.Splits, hasAffinity) || sc.access.SessionAffinity(s.Service) || sc.rules.hasAffinity(s.Service)
}

// routesSequenceNumber returns the sequence number of the last commit that changed the route table.
func (sc *storeCache) routesSequenceNumber() uint64 {
	sc.mu.Lock()
	defer sc.mu.Unlock()
	return sc.routesSequence
}

// TakeRouteChanges returns the published routes of the services whose route or published settings may
// have changed since the last call. If all is set, it returns every route. It has only one caller.
func (s State) TakeRouteChanges(all bool) routing.Changes {
	sc := s.cache
	sc.mu.Lock()
	defer sc.mu.Unlock()
	names, overflowed := sc.staleRoutes.discovery.take()
	c := routing.Changes{Sequence: sc.routesSequence, Full: all || overflowed}
	if c.Full {
		names = slices.Collect(maps.Keys(sc.services))
		for name := range sc.rules.attached {
			if sc.services[name] == nil {
				names = append(names, name)
			}
		}
	}
	for _, name := range names {
		r, routed := sc.routeLocked(name)
		c.Add(name, r, routed)
	}
	return c
}
