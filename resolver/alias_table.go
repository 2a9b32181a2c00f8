package resolver

import (
	"slices"

	"github.com/fairlead-platform/fairlead/view"
)

// member is an endpoint that can be picked, with this client's request statistics for it.
type member struct {
	*view.Endpoint // points into the view
	*endpointStats
	weight          int64 // always positive
	effectiveWeight int64 // weight after applying the traffic split; may be 0
}

// aliasTable samples members by weight in two memory accesses, using Walker's alias method. It is
// immutable. The zero value is empty.
type aliasTable struct {
	slots []aliasSlot
	total float64 // sum of the weights
}

// aliasSlot is one equally likely entry of an aliasTable. Once it is drawn, a random number up to
// threshold selects its own member, and a higher one selects the member at index alias.
type aliasSlot struct {
	member    *member
	stats     *endpointStats // stats and weight are copied from member to avoid a cache miss
	weight    int64
	alias     uint32
	threshold uint32
}

// newAliasTable builds a weighted sampler over each members[i] for which weight(i) is positive.
func newAliasTable(members []*member, weight func(i int) float64) aliasTable {
	d := aliasTable{slots: make([]aliasSlot, 0, len(members))}
	shares := make([]float64, 0, len(members)) // weight of each slot, later divided by the mean
	for i, m := range members {
		if w := weight(i); w > 0 {
			d.slots, shares = append(d.slots, aliasSlot{m, m.endpointStats, m.effectiveWeight, 0, ^uint32(0)}), append(shares, w)
			d.total += w
		}
	}
	if !slices.ContainsFunc(shares, func(w float64) bool { return w != shares[0] }) {
		return d
	}
	small, large := make([]int, 0, len(shares)), make([]int, 0, len(shares))
	for i := range shares {
		if shares[i] *= float64(len(shares)) / d.total; shares[i] < 1 {
			small = append(small, i)
		} else {
			large = append(large, i)
		}
	}
	for len(small) > 0 && len(large) > 0 { // fill each underweight slot from an overweight one
		s, l := small[len(small)-1], large[len(large)-1]
		small = small[:len(small)-1]
		d.slots[s].alias, d.slots[s].threshold = uint32(l), uint32(shares[s]*(1<<32-1))
		if shares[l] -= 1 - shares[s]; shares[l] < 1 {
			large = large[:len(large)-1]
			small = append(small, l)
		}
	}
	return d
}

// sample uses the given random bits to choose a slot by weight. The table must not be empty.
func (d *aliasTable) sample(random uint64) *aliasSlot {
	s := &d.slots[(random>>32)*uint64(len(d.slots))>>32]
	if uint32(random) <= s.threshold {
		return s
	}
	return &d.slots[s.alias]
}

// nextRandom derives a practically independent random number from x with SplitMix64.
func nextRandom(x uint64) uint64 {
	x += 0x9e3779b97f4a7c15
	x = (x ^ x>>30) * 0xbf58476d1ce4e5b9
	x = (x ^ x>>27) * 0x94d049bb133111eb
	return x ^ x>>31
}

// maxSamples is how many random draws a pick makes before it scans all endpoints.
const maxSamples = 4

// pick draws two endpoints at random and returns the one with fewer in-flight requests per unit of
// weight. Ties go to the first, so that idle endpoints are picked in proportion to their weights. It
// returns nil if the table is empty or repeated draws find only ejected endpoints.
func (d *aliasTable) pick(random uint64) *member {
	if len(d.slots) == 0 {
		return nil
	}
	for range maxSamples {
		next := nextRandom(random)
		x, y := d.sample(random), d.sample(next)
		random = nextRandom(next)
		xOut, yOut := x.stats.ejected.Load(), y.stats.ejected.Load()
		switch {
		case xOut && yOut:
			continue
		case yOut:
			return x.member
		case xOut:
			return y.member
		}
		if y.stats.inflight.Load()*x.weight < x.stats.inflight.Load()*y.weight {
			return y.member
		}
		return x.member
	}
	return nil
}
