package resolver

import (
	"slices"

	"github.com/fairlead-platform/fairlead/view"
)

// weightPerPercent is the effective weight of 1% of traffic when a route has several shares.
const weightPerPercent = 1 << 20

// setEffectiveWeights divides each traffic share among its members in proportion to their weights.
// Members of a 0% share get none, and can be picked only by instance, revision or tag. Revisions
// without a share get traffic only if no other member does.
func setEffectiveWeights(v *view.Service, members []*member) {
	totals := make([]int64, len(v.Shares)) // total member weight of each share
	activeShares := 0
	for i := range v.Shares {
		if v.Shares[i].Percent > 0 {
			activeShares++
		}
	}
	hasTraffic := false
	for _, m := range members {
		for i := range v.Shares {
			if slices.Contains(v.Shares[i].Revisions, m.Revision) {
				totals[i] += m.weight
			}
		}
	}
	for _, m := range members {
		m.effectiveWeight = 0
		for i := range v.Shares {
			s := &v.Shares[i]
			switch {
			case s.Percent == 0 || !slices.Contains(s.Revisions, m.Revision):
			case activeShares == 1:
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
	for _, m := range members {
		if !slices.ContainsFunc(v.Shares, func(s view.Share) bool { return slices.Contains(s.Revisions, m.Revision) }) {
			m.effectiveWeight = m.weight
		}
	}
}
