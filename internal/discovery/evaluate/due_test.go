package evaluate

import (
	"testing"

	"github.com/fairlead-platform/fairlead/internal/discovery/evidence"
)

func TestWhoRunsWellIsJudgedByItsEvidenceAloneAndNotWhenAWindowEnds(t *testing.T) {
	const n = 1000
	e := estate(n)
	for range 60 { // beyond the looks of the first seconds
		e.Advance(clean(evidence.Tick{Number: e.Now() + 1}, n))
	}
	for range 20 {
		tick := clean(evidence.Tick{Number: e.Now() + 1}, n)
		e.Advance(tick)
		judged := 0
		for h := range uint32(n) {
			if e.instances.Get(h+1).state.EvaluatedAt == tick.Number {
				judged++
			}
		}
		if judged != len(tick.Rows) {
			t.Errorf("tick %d has %d rows, and %d are judged", tick.Number, len(tick.Rows), judged)
		}
	}
}

func TestWhoIsDueIsListedOnceHoweverMuchEvidencePutsItOff(t *testing.T) {
	const n = 100
	e := estate(n)
	for range 100 {
		e.Advance(tickOf(e.Now()+1, n, 1, 1, 0)) // of each, every second
	}
	listed := 0
	for _, handles := range e.due {
		listed += len(handles)
	}
	if listed > 2*n {
		t.Errorf("%d instances are listed %d times", n, listed)
	}
}
