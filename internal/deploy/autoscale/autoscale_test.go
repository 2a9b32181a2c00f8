package autoscale_test

import (
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/autoscale"
)

// step feeds the same sample once a second, then checks the last decision.
type step struct {
	seconds int
	sample  autoscale.Sample
	count   int
	reason  autoscale.Reason
}

func demand(n float64) autoscale.Sample { return autoscale.Sample{Demand: n} }

func TestScaler(t *testing.T) {
	for name, tc := range map[string]struct {
		min, initial int
		steps        []step
	}{
		"a burst is followed sample by sample": {1, 1, []step{
			{10, demand(0), 1, autoscale.AtMinimum},
			{1, demand(120), 12, autoscale.Burst},
			{1, demand(199), 20, autoscale.Burst},
			{10, demand(199), 20, autoscale.OnTarget},
		}},
		"a small rise is averaged": {1, 4, []step{
			{10, demand(35), 4, autoscale.OnTarget},
			{1, demand(60), 4, autoscale.OnTarget},
			{6, demand(60), 6, autoscale.OnTarget},
		}},
		"scaling down waits for the highest recent need to expire": {2, 10, []step{
			{10, demand(100), 10, autoscale.OnTarget},
			{30, demand(50), 10, autoscale.ScaleDownDelayed},
			{29, demand(0), 10, autoscale.ScaleDownDelayed},
			{10, demand(0), 5, autoscale.ScaleDownDelayed},
			{30, demand(0), 2, autoscale.AtMinimum},
		}},
		"the maximum holds": {1, 1, []step{{1, demand(1e30), 20, autoscale.AtMaximum}}},
		"a new scaler keeps the count": {1, 15, []step{
			{60, demand(0), 15, autoscale.ScaleDownDelayed},
			{1, demand(0), 1, autoscale.AtMinimum},
		}},
		"missing reports forbid scaling down, but not up": {1, 8, []step{
			{600, autoscale.Sample{Incomplete: true}, 8, autoscale.ReportsMissing},
			{10, autoscale.Sample{Demand: 120, Incomplete: true}, 12, autoscale.OnTarget},
			{600, autoscale.Sample{Incomplete: true}, 12, autoscale.ReportsMissing},
			{59, demand(0), 12, autoscale.ScaleDownDelayed},
			{1, demand(0), 1, autoscale.AtMinimum},
		}},
		"unconfirmed demand keeps instances, and adds none": {1, 8, []step{
			{120, autoscale.Sample{Unconfirmed: 500}, 8, autoscale.ReportsMissing},
			{120, autoscale.Sample{Unconfirmed: 30}, 3, autoscale.ReportsMissing},
		}},
		"the last instance waits for the idle timeout": {0, 0, []step{
			{60, autoscale.Sample{Incomplete: true}, 0, autoscale.OnTarget},
			{10, demand(0.5), 1, autoscale.OnTarget},
			{10, demand(50), 5, autoscale.OnTarget},
			{290, demand(0), 1, autoscale.ScaleDownDelayed},
			{20, demand(0), 0, autoscale.OnTarget},
		}},
	} {
		t.Run(name, func(t *testing.T) {
			spec := autoscale.Spec{Min: tc.min, Max: 20, Target: 10, ScaleDownDelay: time.Minute, IdleTimeout: 5 * time.Minute}
			var scaler autoscale.Scaler
			d, now := autoscale.Decision{Count: tc.initial}, time.Hour
			for i, s := range tc.steps {
				for range s.seconds {
					now += time.Second
					s.sample.At = now
					d = scaler.Decide(spec, d.Count, s.sample)
				}
				if d.Count != s.count || d.Reason != s.reason {
					t.Fatalf("step %d: decision = %+v, want %d (%s)", i, d, s.count, s.reason)
				}
			}
		})
	}
}
