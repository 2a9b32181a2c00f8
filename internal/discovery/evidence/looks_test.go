package evidence

import (
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/discovery/eligibility"
	"github.com/fairlead-platform/fairlead/internal/model/outcome"
)

func TestAProbersFirstGoodLookIsSealedInItsSecondAndLaterOnesTogether(t *testing.T) {
	in := fleet(1)
	sealed := func() int {
		e, _ := in.Seal().row(1)
		n := 0
		for _, p := range e.Probes {
			n += int(p.Count)
		}
		return n
	}
	for in.tick%10 != 8 { // the tick at which clean running would be sealed is the last one
		in.Seal()
	}
	good := []ProbeResult{{Instance: 1}}
	in.AddProbes(1, good)
	if n := sealed(); n != 1 {
		t.Errorf("of the first good look ever %d are sealed", n)
	}
	in.Seal()
	in.AddProbes(1, good)
	if n := sealed(); n != 0 {
		t.Errorf("of clean running %d are sealed at once", n)
	}
	in.AddProbes(2, good)
	if n := sealed(); n != 2 {
		t.Errorf("with another prober's first good look %d are sealed, want both", n)
	}
	in.AddProbes(1, []ProbeResult{{Instance: 1, Result: eligibility.Failed}})
	sealed()
	in.AddProbes(1, good)
	if n := sealed(); n != 1 {
		t.Errorf("of the first good look after a bad one %d are sealed", n)
	}
}

func TestALookThatCannotSayHowItsTargetIsIsDiscardedAndCounted(t *testing.T) {
	in := fleet(2)
	in.AddProbes(1, []ProbeResult{
		{Instance: 1, Result: eligibility.Refused, Age: maxProbeAge + time.Millisecond},
		{Instance: 1, Result: eligibility.Refused, Age: -time.Second},
		{Instance: 1, Result: eligibility.Refused + 1},
		{Instance: 9},
	})
	in.AddProbes(3, []ProbeResult{{Instance: 1, Result: eligibility.Refused}})
	for range 3 * maxProbesPerTick { // more than a prober can honestly make in a second
		in.AddProbes(2, []ProbeResult{{Instance: 2, Result: eligibility.Failed}})
	}
	tick := in.Seal()
	if _, any := tick.row(1); any {
		t.Errorf("sealed is %+v", tick)
	}
	if e, _ := tick.row(2); len(e.Probes) != maxProbesPerTick {
		t.Errorf("of one prober's second %d looks are sealed", len(e.Probes))
	}
	want := map[outcome.Reason]uint64{TooOld: 1, outcome.OutOfRange: 2, outcome.UnknownInstance: 1, NotAssigned: 1, outcome.TooMany: 2 * maxProbesPerTick}
	for reason, n := range want {
		if got := in.Discarded()[reason]; got != n {
			t.Errorf("discarded as %s are %d, want %d", reason, got, n)
		}
	}
}
