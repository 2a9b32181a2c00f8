package evidence

import (
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/discovery/eligibility"
	"github.com/fairlead-platform/fairlead/internal/schema/outcome"
)

func TestAddProbes_BatchesOnlyRepeatedSuccesses(t *testing.T) {
	in := newIngest(1)
	sealed := func() int {
		e, _ := in.EndTick().row(1)
		n := 0
		for _, p := range e.Probes {
			n += int(p.Count)
		}
		return n
	}
	for in.tick%10 != 8 { // align with the success batch interval
		in.EndTick()
	}
	good := []ProbeResult{{Instance: 1}}
	in.AddProbes(1, good)
	if n := sealed(); n != 1 {
		t.Errorf("first success: %d sealed, want 1", n)
	}
	in.EndTick()
	in.AddProbes(1, good)
	if n := sealed(); n != 0 {
		t.Errorf("repeated success: %d sealed, want 0", n)
	}
	in.AddProbes(2, good)
	if n := sealed(); n != 2 {
		t.Errorf("second prober's first success: %d sealed, want 2", n)
	}
	in.AddProbes(1, []ProbeResult{{Instance: 1, Result: eligibility.Failed}})
	sealed()
	in.AddProbes(1, good)
	if n := sealed(); n != 1 {
		t.Errorf("success after a failure: %d sealed, want 1", n)
	}
}

func TestAddProbes_DiscardsInvalidResults(t *testing.T) {
	in := newIngest(2)
	in.AddProbes(1, []ProbeResult{
		{Instance: 1, Result: eligibility.Refused, Age: maxProbeAge + time.Millisecond},
		{Instance: 1, Result: eligibility.Refused, Age: -time.Second},
		{Instance: 1, Result: eligibility.Refused + 1},
		{Instance: 9},
	})
	in.AddProbes(3, []ProbeResult{{Instance: 1, Result: eligibility.Refused}})
	for range 3 * maxProbesPerTick {
		in.AddProbes(2, []ProbeResult{{Instance: 2, Result: eligibility.Failed}})
	}
	tick := in.EndTick()
	if _, any := tick.row(1); any {
		t.Errorf("invalid results were sealed: %+v", tick)
	}
	if e, _ := tick.row(2); len(e.Probes) != maxProbesPerTick {
		t.Errorf("%d results sealed, want maxProbesPerTick", len(e.Probes))
	}
	want := map[outcome.DiscardReason]uint64{TooOld: 1, outcome.OutOfRange: 2, outcome.UnknownInstance: 1, NotAssigned: 1, outcome.TooMany: 2 * maxProbesPerTick}
	for reason, n := range want {
		if got := in.Counters().Discarded[reason]; got != n {
			t.Errorf("Discarded[%s] = %d, want %d", reason, got, n)
		}
	}
}
