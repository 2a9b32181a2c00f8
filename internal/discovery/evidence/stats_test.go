package evidence

import (
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/fairlead-platform/fairlead/internal/discovery/eligibility"
	"github.com/fairlead-platform/fairlead/internal/schema/outcome"
)

func TestSegment_DistinguishesErrorRatesThatAreCappedAlike(t *testing.T) {
	var capped []eligibility.Evidence
	for _, failed := range []uint32{1, 50} { // 0.1% and 5%
		timing := outcome.Timing{BusyMicros: 77, Latency: outcome.Histogram{900*32 + uint64(failed/2)}}
		in, _, _ := newIngestWithServices(1, "a")
		row := outcome.InstanceCounts{Instance: 1, OK: 1000 - failed, Failed: failed, Timing: &timing}
		in.AddOutcomes(NewClientStream("gateway/g"), Batch{Sequence: 1, Instances: []outcome.InstanceCounts{row}})
		ticks, err := ticksIn(fileOf(t, []Tick{in.EndTick()}))
		if err != nil {
			t.Fatal(err)
		}
		got := ticks[0].Instances[0]
		if d := cmp.Diff(&outcome.Stats{Requests: 1000, Errors: failed, Timing: timing}, got.Stats); d != "" {
			t.Error(d)
		}
		capped = append(capped, got.Evidence)
	}
	if d := cmp.Diff(capped[0], capped[1]); d != "" {
		t.Errorf("the input to verdicts differs: %s", d)
	}
}

func TestStats_CountEachRequestOnceAndExpire(t *testing.T) {
	in, _, _ := newIngestWithServices(1, "a")
	var stored uint32
	seal := func() {
		for _, row := range in.EndTick().Instances {
			if row.Stats != nil {
				stored += row.Stats.Requests
			}
		}
	}
	for second := range uint32(20) {
		var refused uint32
		if second%7 == 0 {
			refused = 1
		}
		for range 50 { // streams that share one identity's quota
			row := outcome.InstanceCounts{Instance: 1, OK: 100 - refused, Failed: refused, Refused: refused}
			in.AddOutcomes(NewClientStream("service/web"), Batch{Sequence: 1, Instances: []outcome.InstanceCounts{row}})
			in.EmitEarly(func(InstanceEvidence) bool { return second%2 == 0 })
		}
		seal()
	}
	recent := in.RecentStats(1).Requests
	for range statsWindow + successBatchTicks {
		seal()
	}
	if left := in.RecentStats(1).Requests; recent != 100_000 || stored != recent || left != 0 {
		t.Errorf("got %d recent, %d stored and %d unexpired requests", recent, stored, left)
	}
}
