package evidence

import (
	"slices"
	"testing"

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
	in.AddProbe(1, 1, eligibility.Good)
	if n := sealed(); n != 1 {
		t.Errorf("first success: %d sealed, want 1", n)
	}
	in.EndTick()
	in.AddProbe(1, 1, eligibility.Good)
	if n := sealed(); n != 0 {
		t.Errorf("repeated success: %d sealed, want 0", n)
	}
	in.AddProbe(1, 2, eligibility.Good)
	if n := sealed(); n != 2 {
		t.Errorf("second prober's first success: %d sealed, want 2", n)
	}
	in.AddProbe(1, 1, eligibility.Failed)
	sealed()
	in.AddProbe(1, 1, eligibility.Good)
	if n := sealed(); n != 1 {
		t.Errorf("success after a failure: %d sealed, want 1", n)
	}
}

func TestAddProbe_LimitsEachProber(t *testing.T) {
	in := newIngest(1)
	for range 3 * maxProbesPerTick {
		in.AddProbe(1, 2, eligibility.Failed)
	}
	e, _ := in.EndTick().row(1)
	if discarded := in.counters.Discarded.Counts()[outcome.TooMany]; len(e.Probes) != maxProbesPerTick || discarded != 2*maxProbesPerTick {
		t.Errorf("%d results sealed and %d discarded", len(e.Probes), discarded)
	}
}

func TestAddProbe_KeepsCountedSuccessesBeforeAFailure(t *testing.T) {
	in := newIngest(1)
	in.AddProbe(1, 1, eligibility.Good)
	in.AddProbe(1, 2, eligibility.Good)
	in.EndTick()
	for range 2 * maxProbesPerTick {
		in.AddProbe(1, 2, eligibility.Good)
	}
	in.AddProbe(1, 1, eligibility.TimedOut)
	in.AddProbe(1, 1, eligibility.Good)
	e, _ := in.EndTick().row(1)
	want := []eligibility.Probe{{Prober: 2, Count: maxProbesPerTick}, {Prober: 1, Count: 1, Result: eligibility.TimedOut}, {Prober: 1, Count: 1}}
	if !slices.Equal(e.Probes, want) {
		t.Errorf("probes = %+v, want %+v", e.Probes, want)
	}
}
