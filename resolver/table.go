package resolver

import (
	"cmp"
	"math"
	"math/rand/v2"
	"slices"
	"sync/atomic"

	"github.com/fairlead-platform/fairlead/internal/schema/federation"
	"github.com/fairlead-platform/fairlead/internal/stream/balance"
	"github.com/fairlead-platform/fairlead/view"
)

// pickTable is an immutable load-balancing table from which one service's endpoints are picked. It
// prefers the caller's zone, and spills over to other zones if that zone has too little capacity.
type pickTable struct {
	view        *view.Service // nil if built from Config.Fallback
	endpoints   []*lbEndpoint
	local       aliasTable // the caller's zone, or all zones if there is no preference
	spillover   aliasTable // zones with surplus weight
	localChance uint32     // probability of using local, scaled to 2^32
	revoked     bool       // the service's identity is revoked
	hasSources  bool       // the traffic is divided between weighted sources
	standby     *pickTable // the local instances, while gateways choose the region

	usesStandby bool // every gateway is ejected

	route  string                                // the named route whose requests it is for, if any
	routes atomic.Pointer[map[string]*pickTable] // see forRoute; copy-on-write
}

// alwaysLocal is the value of pickTable.localChance at which no request goes to another zone.
const alwaysLocal = math.MaxUint32

// newPickTable builds the load-balancing table over v's endpoints for a client in the given zone. route
// is empty for the requests that have none.
func newPickTable(v *view.Service, endpoints []*lbEndpoint, zone, route string) *pickTable {
	t := newZonedTable(v, endpoints, zone, route)
	if v != nil && v.Standby != nil {
		t.addStandby(zone)
	}
	return t
}

func newZonedTable(v *view.Service, endpoints []*lbEndpoint, zone, route string) *pickTable {
	t := &pickTable{view: v, endpoints: endpoints, localChance: alwaysLocal, hasSources: balance.HasSources(v), route: route}
	t.revoked = v != nil && slices.Contains(v.Revoked, "service/"+v.Name)
	endpoints = withoutEjected(endpoints)
	weights := make([]float64, len(endpoints))
	for i, m := range endpoints {
		weights[i] = float64(m.effectiveWeight)
	}
	if route != "" {
		avoidFailing(endpoints, weights, route)
	}
	weights, local := balance.PreferZone(v, weights, func(i int) *view.Endpoint { return endpoints[i].Endpoint }, zone)
	isLocal := func(i int) bool { return !local || endpoints[i].Zone == zone }
	t.local = newAliasTable(endpoints, weights, route, isLocal)
	if local {
		t.spillover = newAliasTable(endpoints, weights, route, func(i int) bool { return !isLocal(i) })
		t.localChance = uint32(t.local.total / (t.local.total + t.spillover.total) * alwaysLocal)
	}
	return t
}

// withoutEjected filters out ejected endpoints, unless that would leave none.
func withoutEjected(endpoints []*lbEndpoint) []*lbEndpoint {
	out := slices.DeleteFunc(slices.Clone(endpoints), func(m *lbEndpoint) bool { return m.ejected.Load() })
	if len(out) == 0 {
		return endpoints
	}
	return out
}

// pick chooses an endpoint by zone, weight and load, or returns nil if none can receive traffic.
func (t *pickTable) pick() *lbEndpoint {
	d, random := &t.local, rand.Uint64()
	if t.localChance != alwaysLocal && len(t.spillover.entries) > 0 {
		if uint32(random) > t.localChance {
			d = &t.spillover
		}
		random = nextRandom(random)
	}
	if m := d.pick(random); m != nil {
		return m
	}
	return t.pickByScan(nil)
}

// pickByScan checks every endpoint against f and returns a weighted random match, or nil. f may be
// nil. Ejected endpoints are a last resort, and penalized ones are replaced if their revision has
// another match.
func (t *pickTable) pickByScan(f *pickFilter) *lbEndpoint {
	m := t.scan(f, nil)
	if m == nil || !m.history.Route(t.route).Penalized() || m.history.Route(t.route).Admit() {
		return m
	}
	return cmp.Or(t.scan(f, m), m)
}

// scan returns a weighted random match of f, or nil. If replaced is not nil, the match must be able to
// take its place.
func (t *pickTable) scan(f *pickFilter, replaced *lbEndpoint) *lbEndpoint {
	var found, ejected *lbEndpoint
	var weight, ejectedWeight uint64
	for _, m := range t.endpoints {
		w := uint64(m.effectiveWeight)
		if f != nil && f.ignoreTrafficSplit {
			w = uint64(m.weight)
		}
		if w == 0 || f != nil && !f.matches(m) {
			continue
		}
		if replaced != nil && (m.Revision != replaced.Revision || !m.isSubstitute(t.route) || m.ejected.Load()) {
			continue
		}
		if m.ejected.Load() {
			ejectedWeight += w
			if rand.Uint64N(ejectedWeight) < w {
				ejected = m
			}
			continue
		}
		weight += w
		if rand.Uint64N(weight) < w {
			found = m
		}
	}
	return cmp.Or(found, ejected)
}

// splitWeight is the sum of the effective weights while traffic is split. It fits in an [aliasEntry].
const splitWeight = 100 << 20

// splitsTraffic reports whether v, which may be nil, divides requests among revisions by percentage.
func splitsTraffic(v *view.Service) bool {
	if v == nil {
		return false
	}
	active := 0
	for i := range v.Shares {
		if v.Shares[i].Percent > 0 {
			active++
		}
	}
	return active > 1
}

// setEffectiveWeights applies v's split between revisions to endpoints, which must be those of v that are
// in rotation.
func setEffectiveWeights(v *view.Service, endpoints []*lbEndpoint) {
	split, weights, total := splitsTraffic(v), balance.SplitWeights(v), 0.0
	for _, w := range weights {
		total += w
	}
	for i, w := range weights {
		if !v.Endpoints[i].InRotation() {
			continue
		}
		switch m := endpoints[0]; {
		case w == 0:
			m.effectiveWeight = 0
		case split:
			m.effectiveWeight = max(1, int64(w/total*splitWeight))
		default:
			m.effectiveWeight = m.weight
		}
		endpoints = endpoints[1:]
	}
}

// addStandby adds the table of local instances to one whose requests go to gateways, which choose the
// region. The instances take over while every gateway is ejected.
func (t *pickTable) addStandby(zone string) {
	var instances []*lbEndpoint
	reachable := false
	for _, m := range t.endpoints {
		if m.isGateway() {
			reachable = reachable || !m.ejected.Load()
			continue
		}
		instance := *m // it shares the statistics, but has another effective weight
		instances = append(instances, &instance)
	}
	setEffectiveWeights(t.view.Standby, instances)
	t.standby = newPickTable(t.view.Standby, instances, zone, t.route)
	if !reachable && slices.ContainsFunc(instances, func(m *lbEndpoint) bool { return m.effectiveWeight > 0 }) {
		t.local, t.spillover, t.localChance = t.standby.local, t.standby.spillover, t.standby.localChance
		t.usesStandby = true
	}
}

// isGateway reports whether the endpoint is a gateway that chooses the region.
func (s *endpointStats) isGateway() bool { return federation.IsGateway(s.id) }
