package evidence

import (
	"testing"

	"github.com/fairlead-platform/fairlead/internal/discovery/eligibility"
	"github.com/fairlead-platform/fairlead/internal/model/outcome"
)

func TestIngest_NewInstanceInheritsNoEvidence(t *testing.T) {
	in, r := New(0, 10), NewReporter("gateway/g")
	x := Instance{Handle: 1, Service: "s", Profile: eligibility.DefaultContract().Profile}
	in.SetInstance(x) // keeps the service alive
	entries := map[*instanceBuffer]bool{}
	for x.Handle = 2; x.Handle < 20; x.Handle++ {
		in.SetInstance(x)
		entries[in.instances.Get(x.Handle)] = true
		in.AddSelfReport(x.Handle, x.Handle, eligibility.SelfReport{Ready: true})
		if rows := in.EndTick().Instances; len(rows) != 1 || rows[0].Self == nil || rows[0].Outcomes != nil {
			t.Fatalf("instance %d: got %+v, want only its self-report", x.Handle, rows)
		}
		in.AddOutcomes(r, Batch{Sequence: uint64(x.Handle), Instances: []outcome.InstanceCounts{{Instance: x.Handle, Failed: 5}}})
		in.RemoveInstance(x.Handle)
	}
	if len(entries) > 4 {
		t.Errorf("%d entries were allocated for one instance at a time", len(entries))
	}
}
