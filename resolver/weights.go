package resolver

import (
	"slices"

	"github.com/fairlead-platform/fairlead/view"
)

// weightPerPercent is the total endpoint weight that stands for 1% of a traffic split.
const weightPerPercent = 1 << 20

// setEffectiveWeights sets each member's effectiveWeight from v's traffic split. Each percentage is
// divided among the endpoints of its revisions, in proportion to their weights. Those at 0% can be
// picked only by instance, revision or tag. Omitted revisions get traffic only if no other does.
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
