package evaluate

import (
	"testing"

	"github.com/fairlead-platform/fairlead/internal/discovery/evidence"
)

func TestAdvance_SkipsHealthyInstancesWithoutEvidence(t *testing.T) {
	const n = 1000
	e := newFleet(n)
	for range 60 { // let the initial probes go stale
		e.Advance(addHealthyRows(evidence.Tick{Number: e.Now() + 1}, n))
	}
	for range 20 {
		tick := addHealthyRows(evidence.Tick{Number: e.Now() + 1}, n)
		e.Advance(tick)
		evaluated := 0
		for h := range uint32(n) {
			if e.instances[h+1].state.EvaluatedAt == tick.Number {
				evaluated++
			}
		}
		if evaluated != len(tick.Instances) {
			t.Errorf("tick %d has %d rows, but %d instances were evaluated", tick.Number, len(tick.Instances), evaluated)
		}
	}
}

func TestAdvance_DueListStaysBounded(t *testing.T) {
	const n = 100
	e := newFleet(n)
	for range 100 {
		e.Advance(newTick(e.Now()+1, n, 1, 1, 0)) // evidence for every instance
	}
	listed := 0
	for _, numericIDs := range e.queue {
		listed += len(numericIDs)
	}
	if listed > 2*n {
		t.Errorf("%d instances are listed %d times", n, listed)
	}
}
