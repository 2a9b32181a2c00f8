package evaluate

import (
	"testing"

	"github.com/fairlead-platform/fairlead/internal/discovery/eligibility"
	"github.com/fairlead-platform/fairlead/internal/discovery/registry"
)

func TestHardAndSoftFailures_HaveSameEffects(t *testing.T) {
	type result struct {
		changes, flaps, trips int
		in                    int
	}
	walk := func(bad eligibility.ProbeResult) (l result) {
		p := newPipeline(4, "a")
		for range 2 { // three instances fail and recover in turn
			for i := range 3 {
				p.run(60, good)
				p.run(30, func(x registry.Instance) eligibility.ProbeResult {
					if x.NumericID == uint32(i+1) {
						return bad
					}
					return eligibility.Good
				})
			}
		}
		p.run(120, good)
		l.trips = len(p.Publish("s", true).ActivatedGuards)
		out := func(x registry.Instance) eligibility.ProbeResult {
			if x.NumericID <= 3 {
				return bad
			}
			return eligibility.Good
		}
		for range 6 {
			p.run(5, out)
			l.trips += len(p.Publish("s", true).ActivatedGuards)
		}
		l.in = p.published(t).InRotation()
		for _, tr := range p.history {
			if tr.From != tr.To {
				l.changes++
				if a := tr.Explain(); a.Reason == "" || len(a.Signals) != 3 || a.Next == "" {
					t.Errorf("incomplete explanation for %s: %+v", tr.Rule, a)
				}
			}
		}
		for s := range p.Health("s").Statuses(true) {
			l.flaps += s.Flaps
		}
		return l
	}
	hard, soft := walk(eligibility.Refused), walk(eligibility.TimedOut)
	if hard != soft || hard.trips != 1 || hard.in != 4 {
		t.Errorf("refusals give %+v, timeouts %+v; want equal, with 1 trip and 4 in rotation", hard, soft)
	}
}
