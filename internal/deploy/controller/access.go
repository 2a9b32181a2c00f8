package controller

import (
	"maps"

	"github.com/fairlead-platform/fairlead/internal/deploy/workload/service"
	"github.com/fairlead-platform/fairlead/internal/model/policy"
	"github.com/fairlead-platform/fairlead/internal/model/routetable"
	"github.com/fairlead-platform/fairlead/internal/model/routing"
	"github.com/fairlead-platform/fairlead/view"
)

// tombstone returns the route that withdraws a service. It keeps the service's visibility, because
// gateways can report that a service was deleted.
func (sc *storeCache) tombstone(s *service.Snapshot) routetable.Route {
	sc.mu.Lock()
	defer sc.mu.Unlock()
	visibility := max(s.Routes.Value.Current.Visibility, sc.access.Access(s).Visibility)
	return routetable.Route{Service: s.Service, Deleted: true, Visibility: visibility}
}

func (sc *storeCache) visibility(s *service.Snapshot) routetable.Visibility {
	sc.mu.Lock()
	defer sc.mu.Unlock()
	return sc.access.Access(s).Visibility
}

func (sc *storeCache) exposureRecord(name string) service.Doc[policy.Exposure] {
	sc.mu.Lock()
	defer sc.mu.Unlock()
	return sc.access.Exposure(name)
}

// changesPublishedSettings reports whether the update changes the visibility, protocol, labels or
// sleep state of a routed service. These are published with the routes, but derived from other records.
func (u *cacheUpdate) changesPublishedSettings() bool {
	for name, after := range u.edited {
		before := u.original[name]
		if r, routed := publishedRoute(after); !routed || r.Deleted || before == nil {
			continue
		}
		if before.ClusterLocal() != after.ClusterLocal() || before.Protocol() != after.Protocol() ||
			before.Catalog.Value.Sleep.Asleep() != after.Catalog.Value.Sleep.Asleep() ||
			!maps.Equal(before.EffectiveDesired().Labels, after.EffectiveDesired().Labels) {
			return true
		}
	}
	return false
}

// IsExposed reports whether an operator has exposed the service.
func (s State) IsExposed(service string) bool { return s.cache.exposureRecord(service).Exists() }

// GatewayListeners returns the addresses at which clients should reach gateways.
func (s State) GatewayListeners() routing.GatewayListeners {
	return service.GatewayListeners(s.cluster.knownGateways())
}

// ViewAttributes returns a with the protocol and labels of the service, if it is deployed, and those
// of the gateways' listeners that serve it. A change in the service also triggers RoutesChanged.
func (s State) ViewAttributes(service string, a view.Attributes, gateways routing.GatewayListeners) view.Attributes {
	snapshot := s.cache.snapshot(service)
	if !snapshot.Deployed() {
		return a
	}
	a.Deployed, a.Protocol, a.Labels = true, snapshot.Protocol(), snapshot.EffectiveDesired().Labels
	a.ScaledToZero = snapshot.Catalog.Value.Sleep.Asleep()
	switch s.cache.visibility(snapshot) {
	case routetable.Public:
		a.Gateways = gateways.Public
	case routetable.Internal:
		a.Gateways = gateways.Internal
	}
	return a
}
