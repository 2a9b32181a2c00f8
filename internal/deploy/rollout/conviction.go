package rollout

import (
	"fmt"

	"github.com/fairlead-platform/fairlead/internal/schema/routing"
)

// conviction returns why a gateway has convicted the revision against its current baseline, or "". Around the outage of
// a dependency, that may only show which of them reconnected first.
func (j *judge) conviction() (cause string) {
	if j.outage.recent {
		return ""
	}
	var found routing.Conviction
	var rescued uint64
	for _, g := range j.cs.Gateways {
		if g.State == nil || !g.State.Connected {
			continue
		}
		if c := g.State.Convictions[j.s.Service]; c.Revision == j.Revision && c.Baseline == j.Baseline {
			found, rescued = c, rescued+c.Rescued
		}
	}
	if found.Revision == "" {
		return ""
	}
	cause = fmt.Sprintf("%s got %s where %s answers %s (%d of %d comparisons)",
		found.Request, found.Status, found.Baseline, found.BaselineStatus, found.Adverse, found.Comparisons)
	if rescued > 0 {
		cause += fmt.Sprintf("; %s answered %d of the failed requests instead", found.Baseline, rescued)
	}
	return cause
}
