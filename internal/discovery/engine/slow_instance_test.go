package engine

import (
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/fairlead-platform/fairlead/internal/discovery/eligibility"
	"github.com/fairlead-platform/fairlead/internal/schema/condition"
	"github.com/fairlead-platform/fairlead/internal/schema/outcome"
)

// reportSlowInstance reports n seconds of a gateway's traffic, in which i1 is 50 times slower.
func (l *runningEngine) reportSlowInstance(n int) {
	r := l.NewClientReceiver("gateway/g")
	for range n {
		time.Sleep(time.Second)
		l.sequence++
		all, _ := l.InstanceStatuses("s")
		var seen []outcome.Observation
		for _, s := range all {
			latency := outcome.Histogram{10*32 + 9}
			if s.ID == "i1" {
				latency = outcome.Histogram{10*32 + 20}
			}
			if s.Verdict != "ineligible" {
				seen = append(seen, outcome.Observation{Instance: s.ID, OK: 10, Timing: &outcome.Timing{Latency: latency}})
			}
		}
		r.submit(l.sequence, seen)
	}
	synctest.Wait()
}

func TestSlowInstance_SurvivesLeaderChangeAndFollowsContract(t *testing.T) {
	withFixture(t, func(r *fixture) {
		const others = ", i2 eligible serving, i3 eligible serving, i4 eligible serving"
		r.hosts.run(4)
		first := r.startLeader()
		first.reportSlowInstance(7)
		r.wantVerdicts(first, "i1 degraded slow"+others)
		first.stop()

		l := r.startLeader()
		defer l.stop()
		r.wantVerdicts(l, "i1 degraded slow"+others)
		l.reportSlowInstance(10)
		r.wantVerdicts(l, "i1 ineligible persistently-slow"+others)
		if got := l.alertReasons(t); got != string(condition.SlowInstance.Reason) || r.metric("fairlead_discovery_slow_instances") != 1 {
			t.Errorf("alerts are %q, want SlowInstance and its metric", got)
		}

		c := eligibility.DefaultContract()
		c.Latency.Disabled, c.FailureCodes.HTTP = true, []eligibility.StatusRange{"503"}
		if got := l.mustReplay(t, c, time.Hour); len(got.AvoidedEjections) != 1 || !got.FailureCodesChanged || got.ReproducedChanges != got.RecordedChanges {
			t.Errorf("replay = %+v, want one avoided ejection and changed failure codes", got)
		}
		r.setContract(c)
		l.reportSlowInstance(60)
		r.wantVerdicts(l, "i1 eligible serving"+others)
		if got := l.alertReasons(t); got != "" {
			t.Errorf("alerts are %q, want none", got)
		}
		l.inspect("s", func(ls *shard) {
			if v := ls.eval.View("s"); !v.Slow.Disabled || !slices.Equal(v.FailureCodes.HTTP, []uint32{503}) {
				t.Errorf("published %+v and %+v", v.Slow, v.FailureCodes)
			}
		})
	})
}
