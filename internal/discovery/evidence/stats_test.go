package evidence

import (
	"testing"

	"github.com/fairlead-platform/fairlead/internal/schema/outcome/outcometest"
)

func TestStats_CountEachRequestOnceAndExpire(t *testing.T) {
	in := newIngest(1)
	for second := range uint32(20) {
		var refused uint32
		if second%7 == 0 {
			refused = 1
		}
		for range 50 { // streams that share one identity's quota
			row := outcometest.Counts{Instance: 1, OK: 100 - refused, Failed: refused, Refused: refused}
			in.relay.Add(outcometest.NewStream("service/web"), outcometest.Batch{Sequence: 1, Instances: []outcometest.Counts{row}})
			in.EmitEarly(func(InstanceEvidence) bool { return second%2 == 0 })
		}
		in.EndTick()
	}
	recent := in.RecentStats(1).Requests
	for range 2 * statsPeriodTicks {
		in.EndTick()
	}
	if left := in.RecentStats(1).Requests; recent != 100_000 || left != 0 {
		t.Errorf("got %d recent and %d unexpired requests", recent, left)
	}
}
