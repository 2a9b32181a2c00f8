package resolver

import (
	"cmp"
	"math"
	"math/rand/v2"
	"slices"

	"github.com/fairlead-platform/fairlead/internal/model/balance"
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
	standby     *pickTable // the local instances, while gateways choose the region
}

// alwaysLocal is the value of pickTable.localChance at which no request goes to another zone.
const alwaysLocal = math.MaxUint32

// newPickTable builds the load-balancing table over v's endpoints for a client in the given zone.
func newPickTable(v *view.Service, endpoints []*lbEndpoint, zone string) *pickTable {
	t := newZonedTable(v, endpoints, zone)
	if v != nil && v.Standby != nil {
		t.addStandby(zone)
	}
	return t
}

func newZonedTable(v *view.Service, endpoints []*lbEndpoint, zone string) *pickTable {
	t := &pickTable{view: v, endpoints: endpoints, localChance: alwaysLocal}
	t.revoked = v != nil && slices.Contains(v.Revoked, "service/"+v.Name)
	z := weighZones(v, withoutEjected(endpoints))
	own, here := z.findZone(zone)
	if zone == "" || v != nil && v.AnyZone || !here || !z.zones[own].eligible {
		t.local = newAliasTable(z.endpoints, z.endpointWeight)
		return t
	}
	t.local = newAliasTable(z.endpoints, func(i int) float64 {
		if z.zoneIndex[i] != own {
			return 0
		}
		return z.endpointWeight(i)
	})
	// Assume that callers are spread evenly over the zones. A zone with at least the mean weight serves
	// all of its own callers. A smaller one serves a proportional part, and the rest goes to the other
	// zones in proportion to their surplus. This equalizes load with minimal cross-zone traffic.
	if share := z.total / float64(z.numEligible); z.zones[own].weight < share {
		t.localChance = uint32(z.zones[own].weight / share * alwaysLocal)
		t.spillover = newAliasTable(z.endpoints, func(i int) float64 { return z.endpointWeight(i) * z.zones[z.zoneIndex[i]].surplus(share) })
	}
	return t
}

// withoutEjected filters out ejected endpoints, unless that would leave none.
func withoutEjected(endpoints []*lbEndpoint) []*lbEndpoint {
	out := make([]*lbEndpoint, 0, len(endpoints))
	for _, m := range endpoints {
		if !m.ejected.Load() {
			out = append(out, m)
		}
	}
	if len(out) == 0 {
		return endpoints
	}
	return out
}

// zoneWeights groups a service's endpoints by zone and sums their load-balancing weights.
type zoneWeights struct {
	endpoints   []*lbEndpoint
	zoneIndex   []int // for each endpoint, an index into zones
	zones       []zone
	numEligible int     // number of zones that receive traffic
	total       float64 // combined weight of those zones
}

type zone struct {
	name     string
	weight   float64 // sum of the effective weights of the zone's endpoints
	eligible bool    // receives traffic: it has enough healthy endpoints, or no zone does
}

// weighZones sums the endpoints' weights by zone and decides which zones receive traffic.
func weighZones(v *view.Service, endpoints []*lbEndpoint) *zoneWeights {
	z := &zoneWeights{endpoints: endpoints, zoneIndex: make([]int, len(endpoints))}
	at := 0
	for i, m := range endpoints {
		if m.effectiveWeight == 0 {
			continue
		}
		if at == len(z.zones) || z.zones[at].name != m.Zone {
			at = z.findOrAddZone(m.Zone)
		}
		z.zoneIndex[i] = at
		z.zones[at].weight += float64(m.effectiveWeight)
	}
	for i := range z.zones {
		if z.zones[i].eligible = !balance.AvoidZone(v, z.zones[i].name); z.zones[i].eligible {
			z.numEligible++
		}
	}
	for i := range z.zones {
		if z.numEligible == 0 {
			z.zones[i].eligible = true
		}
		if z.zones[i].eligible {
			z.total += z.zones[i].weight
		}
	}
	if z.numEligible == 0 {
		z.numEligible = len(z.zones)
	}
	return z
}

func (z *zoneWeights) findZone(name string) (index int, found bool) {
	index = slices.IndexFunc(z.zones, func(x zone) bool { return x.name == name }) // there are few zones
	return index, index >= 0
}

// findOrAddZone returns the index of the named zone in z.zones, adding it if necessary.
func (z *zoneWeights) findOrAddZone(name string) int {
	if i, found := z.findZone(name); found {
		return i
	}
	z.zones = append(z.zones, zone{name: name})
	return len(z.zones) - 1
}

// endpointWeight returns the weight of z.endpoints[i], or 0 if its zone receives no traffic.
func (z *zoneWeights) endpointWeight(i int) float64 {
	if z.endpoints[i].effectiveWeight == 0 || !z.zones[z.zoneIndex[i]].eligible {
		return 0
	}
	return float64(z.endpoints[i].effectiveWeight)
}

// surplus returns the fraction of the zone's weight that exceeds the mean weight per zone.
func (z *zone) surplus(meanWeight float64) float64 {
	if z.weight <= meanWeight {
		return 0
	}
	return (z.weight - meanWeight) / z.weight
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
	if m == nil || !m.history.Penalized() || m.history.Admit() {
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
		if replaced != nil && (m.Revision != replaced.Revision || !m.isSubstitute() || m.ejected.Load()) {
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
