package resolver

import (
	"slices"

	"github.com/fairlead-platform/fairlead/view"
)

// weightPerPercent scales traffic percentages to integer weights: 1% of traffic is this much weight.
const weightPerPercent = 1 << 20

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

// setEffectiveWeights scales the endpoints' weights so that traffic follows v's percentage split
// between revisions. It stores the results in each endpoint's effectiveWeight.
func setEffectiveWeights(v *view.Service, endpoints []*lbEndpoint) {
	totals := make([]int64, len(v.Shares)) // total endpoint weight of each share
	split, hasTraffic := splitsTraffic(v), false
	for _, m := range endpoints {
		for i := range v.Shares {
			if slices.Contains(v.Shares[i].Revisions, m.Revision) {
				totals[i] += m.weight
			}
		}
	}
	for _, m := range endpoints {
		m.effectiveWeight = 0
		for i := range v.Shares {
			s := &v.Shares[i]
			switch {
			case s.Percent == 0 || !slices.Contains(s.Revisions, m.Revision):
			case !split:
				m.effectiveWeight = m.weight
			default:
				m.effectiveWeight += max(1, m.weight*int64(s.Percent)*weightPerPercent/totals[i])
			}
		}
		hasTraffic = hasTraffic || m.effectiveWeight > 0
	}
	if hasTraffic {
		return
	}
	// The split has no usable endpoint, so fall back to the revisions that it does not list.
	for _, m := range endpoints {
		if !slices.ContainsFunc(v.Shares, func(s view.Share) bool { return slices.Contains(s.Revisions, m.Revision) }) {
			m.effectiveWeight = m.weight
		}
	}
}
