package resolver

import (
	"slices"

	"github.com/fairlead-platform/fairlead/internal/schema/rules"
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
	// peers has a table for each revision, of the endpoints that may take a request from another one.
	// It is nil if that table would equal this one.
	peers []aliasTable
	route string // as in pickTable
}

// aliasEntry is one equally likely entry of an aliasTable. Once it is drawn, a random number up to
// threshold selects its own endpoint, and a higher one selects the entry at index alias.
type aliasEntry struct {
	endpoint  *lbEndpoint
	stats     *endpointStats // stats and weight are copied from endpoint to avoid a cache miss
	weight    int32
	revision  uint32 // index into the table's peers
	alias     uint32
	threshold uint32
}

// newAliasTable builds a weighted sampler over the included endpoints whose share is positive.
func newAliasTable(endpoints []*lbEndpoint, shares []float64, route string, include func(i int) bool) aliasTable {
	var entries []aliasEntry
	var weights []float64
	uniform := true // every endpoint may take a request from any other
	for i, m := range endpoints {
		if w := shares[i]; w > 0 && include(i) {
			if entries == nil { // the table for other zones is usually empty
				entries, weights = make([]aliasEntry, 0, len(endpoints)-i), make([]float64, 0, len(endpoints)-i)
			}
			entries = append(entries, aliasEntry{endpoint: m, stats: m.endpointStats, weight: int32(m.effectiveWeight), threshold: ^uint32(0)})
			weights = append(weights, w)
			uniform = uniform && m.Revision == entries[0].endpoint.Revision && m.isSubstitute(route)
		}
	}
	var peers []aliasTable
	if !uniform {
		peers = tablesByRevision(entries, weights, route)
	}
	d := linkAliases(entries, weights)
	d.peers, d.route = peers, route
	return d
}

// isSubstitute reports whether the endpoint may receive more than its share of a route's requests.
func (m *lbEndpoint) isSubstitute(route string) bool {
	return !m.Capped && !m.history.Route(route).Penalized()
}

// tablesByRevision builds a table of each revision's substitutes, and stores its index in the entries.
func tablesByRevision(entries []aliasEntry, weights []float64, route string) []aliasTable {
	var tables []aliasTable
	var tableWeights [][]float64
	index := map[string]uint32{}
	for i := range entries {
		e := &entries[i]
		at, known := index[e.endpoint.Revision]
		if !known {
			at = uint32(len(tables))
			index[e.endpoint.Revision], tables, tableWeights = at, append(tables, aliasTable{}), append(tableWeights, nil)
		}
		if e.revision = at; e.endpoint.isSubstitute(route) {
			tables[at].entries, tableWeights[at] = append(tables[at].entries, *e), append(tableWeights[at], weights[i])
		}
	}
	for i := range tables {
		tables[i] = linkAliases(tables[i].entries, tableWeights[i])
	}
	return tables
}

// linkAliases returns a table that samples each entry in proportion to its share. It modifies both
// slices.
func linkAliases(entries []aliasEntry, shares []float64) aliasTable {
	d := aliasTable{entries: entries}
	for _, w := range shares {
		d.total += w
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
func nextRandom(x uint64) uint64 { return rules.Rank(x, 0x9e3779b97f4a7c15) }

// maxSamples is how many random draws a pick makes before it scans all endpoints.
const maxSamples = 4

// pick draws an endpoint, and a second one of the same revision, and returns the one with fewer
// in-flight requests per unit of weight. Each revision therefore receives exactly its share. Ties go to
// the first, so that idle endpoints are picked in proportion to their weights. An endpoint that is
// capped or has failed recently wins only as the first, so that it never exceeds its share. Apart from
// its trickle, a penalized endpoint is replaced by another draw from its revision.
//
// It returns nil if the table is empty or repeated draws find only ejected endpoints.
func (t *aliasTable) pick(random uint64) *lbEndpoint {
	if len(t.entries) == 0 {
		return nil
	}
	for range maxSamples {
		x, peers := t.sample(random), t
		if t.peers != nil {
			peers = &t.peers[x.revision]
		}
		y := x
		if random = nextRandom(random); len(peers.entries) > 0 {
			if history := x.stats.history.Route(t.route); history.Penalized() {
				if !x.stats.ejected.Load() && history.Admit() {
					return x.endpoint
				}
				x, random = peers.sample(random), nextRandom(random)
			}
			y, random = peers.sample(random), nextRandom(random)
		}
		xOut, yOut := x.stats.ejected.Load(), y.stats.ejected.Load()
		switch {
		case xOut && yOut:
			continue
		case yOut:
			return x.endpoint
		case xOut:
			return y.endpoint
		}
		if y.stats.inflight.Load()*int64(x.weight) < x.stats.inflight.Load()*int64(y.weight) && !y.stats.history.Route(t.route).FailedRecently() {
			return y.endpoint
		}
		return x.endpoint
	}
	return nil
}
