package resolver

import (
	"slices"

	"github.com/fairlead-platform/fairlead/view"
)

// lbEndpoint is an endpoint with this client's load-balancing weights and request statistics for it.
type lbEndpoint struct {
	*view.Endpoint // points into the view
	*endpointStats
	weight          int64 // always positive
	effectiveWeight int64 // weight after applying the traffic split; may be 0
}

// aliasTable samples endpoints by weight in two memory accesses, using Walker's alias method. It is
// immutable. The zero value is empty.
type aliasTable struct {
	entries []aliasEntry
	total   float64 // sum of the weights
}

// aliasEntry is one equally likely entry of an aliasTable. Once it is drawn, a random number up to
// threshold selects its own endpoint, and a higher one selects the entry at index alias.
type aliasEntry struct {
	endpoint  *lbEndpoint
	stats     *endpointStats // stats and weight are copied from endpoint to avoid a cache miss
	weight    int64
	alias     uint32
	threshold uint32
}

// newAliasTable builds a weighted sampler over each endpoints[i] for which weight(i) is positive.
func newAliasTable(endpoints []*lbEndpoint, weight func(i int) float64) aliasTable {
	d := aliasTable{entries: make([]aliasEntry, 0, len(endpoints))}
	shares := make([]float64, 0, len(endpoints)) // weight of each entry, later divided by the mean
	for i, m := range endpoints {
		if w := weight(i); w > 0 {
			d.entries, shares = append(d.entries, aliasEntry{m, m.endpointStats, m.effectiveWeight, 0, ^uint32(0)}), append(shares, w)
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
	for len(small) > 0 && len(large) > 0 { // fill each underweight entry from an overweight one
		s, l := small[len(small)-1], large[len(large)-1]
		small = small[:len(small)-1]
		d.entries[s].alias, d.entries[s].threshold = uint32(l), uint32(shares[s]*(1<<32-1))
		if shares[l] -= 1 - shares[s]; shares[l] < 1 {
			large = large[:len(large)-1]
			small = append(small, l)
		}
	}
	return d
}

// sample uses the given random bits to choose an entry by weight. The table must not be empty.
func (t *aliasTable) sample(random uint64) *aliasEntry {
	s := &t.entries[(random>>32)*uint64(len(t.entries))>>32]
	if uint32(random) <= s.threshold {
		return s
	}
	return &t.entries[s.alias]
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
// weight. Ties go to the first, so that idle endpoints are picked in proportion to their weights. A
// capped endpoint wins only as the first, so that it never exceeds its share.
// It returns nil if the table is empty or repeated draws find only ejected endpoints.
func (t *aliasTable) pick(random uint64) *lbEndpoint {
	if len(t.entries) == 0 {
		return nil
	}
	for range maxSamples {
		next := nextRandom(random)
		x, y := t.sample(random), t.sample(next)
		random = nextRandom(next)
		xOut, yOut := x.stats.ejected.Load(), y.stats.ejected.Load()
		switch {
		case xOut && yOut:
			continue
		case yOut:
			return x.endpoint
		case xOut:
			return y.endpoint
		}
		if y.stats.inflight.Load()*x.weight < x.stats.inflight.Load()*y.weight && !y.endpoint.Capped {
			return y.endpoint
		}
		return x.endpoint
	}
	return nil
}
