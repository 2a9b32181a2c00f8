package evidence

import (
	"testing"

	"github.com/fairlead-platform/fairlead/internal/discovery/eligibility"
	"github.com/fairlead-platform/fairlead/internal/schema/outcome"
)

func TestIngest_NewInstanceInheritsNoEvidence(t *testing.T) {
	in, r := New(0, 10), NewClientStream("gateway/g")
	x := Instance{NumericID: 1, Service: "s", Profile: eligibility.DefaultContract().Profile}
	in.SetInstance(x) // keeps the service alive
	entries := map[*instanceBuffer]bool{}
	for x.NumericID = 2; x.NumericID < 20; x.NumericID++ {
		in.SetInstance(x)
		entries[in.instances.Get(x.NumericID)] = true
		in.AddSelfReport(x.NumericID, x.NumericID, eligibility.SelfReport{Ready: true})
		if rows := in.EndTick().Instances; len(rows) != 1 || rows[0].Self == nil || rows[0].Outcomes != nil {
			t.Fatalf("instance %d: got %+v, want only its self-report", x.NumericID, rows)
		}
		in.AddOutcomes(r, Batch{Sequence: uint64(x.NumericID), Instances: []outcome.InstanceCounts{{Instance: x.NumericID, Failed: 5}}})
		in.RemoveInstance(x.NumericID)
	}
	if len(entries) > 4 {
		t.Errorf("%d entries were allocated for one instance at a time", len(entries))
	}
}
