package resolver

import (
	"cmp"
	"math"
	"math/rand/v2"
	"slices"

	"github.com/fairlead-platform/fairlead/view"
)

// table is an immutable load-balancing table from which one service's endpoints are picked.
//
// Zone preference assumes that callers are spread evenly over the n zones that have endpoints. If W
// is the total weight, a zone with at least W/n serves all of its own callers. A smaller zone serves
// a proportional part, and the rest spills over to the other zones in proportion to their surplus.
// This equalizes load per unit of weight with minimal cross-zone traffic.
//
// Ejected endpoints have no weight, and neither do degraded-confidence zones unless all zones are
// degraded. There is no zone preference if the caller has no zone, its zone has no weight, or the
// service sets AnyZone.
type table struct {
	view        *view.Service
	fallback    bool // built from Config.Fallback
	members     []*member
	local       aliasTable // the caller's zone, or all zones if there is no preference
	spillover   aliasTable // zones with surplus weight
	localChance uint32     // probability of using local, scaled to 2^32
}

// alwaysLocal is the value of table.localChance at which no request spills over to other zones.
const alwaysLocal = math.MaxUint32

// newTable builds the load-balancing table over v's endpoints for a client in the given zone.
func newTable(v *view.Service, members []*member, zone string) *table {
	t := &table{view: v, members: members, localChance: alwaysLocal}
	z := weighZones(v, usable(members))
	own, here := z.findZone(zone)
	if zone == "" || v != nil && v.AnyZone || !here || !z.all[own].eligible {
		t.local = newAliasTable(z.members, z.weight)
		return t
	}
	t.local = newAliasTable(z.members, func(i int) float64 {
		if z.zoneIndex[i] != own {
			return 0
		}
		return z.weight(i)
	})
	if share := z.total / float64(z.numEligible); z.all[own].weight < share {
		t.localChance = uint32(z.all[own].weight / share * alwaysLocal)
		t.spillover = newAliasTable(z.members, func(i int) float64 { return z.weight(i) * z.all[z.zoneIndex[i]].surplus(share) })
	}
	return t
}

// usable returns the endpoints that are not suspended for failing, or all of them if every one is.
func usable(members []*member) []*member {
	out := make([]*member, 0, len(members))
	for _, m := range members {
		if !m.ejected.Load() {
			out = append(out, m)
		}
	}
	if len(out) == 0 {
		return members
	}
	return out
}

// zoneWeights groups a service's endpoints by zone and sums their load-balancing weights.
type zoneWeights struct {
	members     []*member
	zoneIndex   []int // for each member, an index into all
	all         []zone
	numEligible int     // number of zones that receive traffic
	total       float64 // combined weight of those zones
}

type zone struct {
	name     string
	weight   float64 // sum of the effective weights of the zone's endpoints
	eligible bool    // receives traffic: it has enough healthy endpoints, or no zone does
}

// weighZones sums the endpoints' weights by zone and decides which zones receive traffic.
func weighZones(v *view.Service, members []*member) *zoneWeights {
	z := &zoneWeights{members: members, zoneIndex: make([]int, len(members))}
	at := 0
	for i, m := range members {
		if m.effectiveWeight == 0 {
			continue
		}
		if at == len(z.all) || z.all[at].name != m.Zone {
			at = z.index(m.Zone)
		}
		z.zoneIndex[i] = at
		z.all[at].weight += float64(m.effectiveWeight)
	}
	for i := range z.all {
		if z.all[i].eligible = !isDegradedZone(v, z.all[i].name); z.all[i].eligible {
			z.numEligible++
		}
	}
	for i := range z.all {
		if z.numEligible == 0 {
			z.all[i].eligible = true
		}
		if z.all[i].eligible {
			z.total += z.all[i].weight
		}
	}
	if z.numEligible == 0 {
		z.numEligible = len(z.all)
	}
	return z
}

func (z *zoneWeights) findZone(name string) (at int, found bool) {
	at = slices.IndexFunc(z.all, func(x zone) bool { return x.name == name }) // there are few zones
	return at, at >= 0
}

// index returns the position of the named zone in z.all, adding it if necessary.
func (z *zoneWeights) index(name string) int {
	if i, found := z.findZone(name); found {
		return i
	}
	z.all = append(z.all, zone{name: name})
	return len(z.all) - 1
}

// weight returns the load-balancing weight of z.members[i], or 0 if its zone receives no traffic.
func (z *zoneWeights) weight(i int) float64 {
	if z.members[i].effectiveWeight == 0 || !z.all[z.zoneIndex[i]].eligible {
		return 0
	}
	return float64(z.members[i].effectiveWeight)
}

// surplus returns the fraction of the zone's weight that exceeds the mean weight per zone.
func (z *zone) surplus(meanWeight float64) float64 {
	if z.weight <= meanWeight {
		return 0
	}
	return (z.weight - meanWeight) / z.weight
}

// isDegradedZone reports whether the zone uses its unhealthy endpoints because too few are healthy.
func isDegradedZone(v *view.Service, zone string) bool {
	return v != nil && slices.ContainsFunc(v.Zones, func(s view.ZoneStatus) bool {
		return v.HealthIgnored(s.Group, zone)
	})
}

// pick chooses an endpoint by zone, weight and load, or returns nil if none can receive traffic.
func (t *table) pick() *member {
	d, random := &t.local, rand.Uint64()
	if t.localChance != alwaysLocal && len(t.spillover.slots) > 0 {
		if uint32(random) > t.localChance {
			d = &t.spillover
		}
		random = nextRandom(random)
	}
	if m := d.pick(random); m != nil {
		return m
	}
	return t.search(nil)
}

// search scans all endpoints and picks one that matches f at random by weight, or returns nil. A nil
// f matches any endpoint that has a share of the traffic. Ejected endpoints are a last resort.
func (t *table) search(f *filter) *member {
	var found, ejected *member
	var weight, ejectedWeight uint64
	for _, m := range t.members {
		w := uint64(m.effectiveWeight)
		if f != nil && f.explicit {
			w = uint64(m.weight)
		}
		if w == 0 || f != nil && !f.matches(m) {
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
