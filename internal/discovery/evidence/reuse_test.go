package evidence

import (
	"testing"

	"github.com/fairlead-platform/fairlead/internal/discovery/eligibility"
	"github.com/fairlead-platform/fairlead/internal/schema/outcome/outcometest"
)

func TestIngest_NewInstanceInheritsNoEvidence(t *testing.T) {
	in, r := newCollector(), outcometest.NewStream("gateway/g")
	x := Instance{NumericID: 1, Service: "s", Profile: eligibility.DefaultContract().Profile}
	in.SetInstance(x) // keeps the service alive
	for x.NumericID = 2; x.NumericID < 20; x.NumericID++ {
		in.SetInstance(x)
		in.AddSelfReport(x.NumericID, eligibility.SelfReport{Ready: true}, nil)
		if rows := in.EndTick().Instances; len(rows) != 1 || rows[0].Self == nil || rows[0].Outcomes != nil {
			t.Fatalf("instance %d: got %+v, want only its self-report", x.NumericID, rows)
		}
		in.relay.Add(r, outcometest.Batch{Sequence: uint64(x.NumericID), Instances: []outcometest.Counts{{Instance: x.NumericID, Failed: 5}}})
		in.relay.Flush()
		in.RemoveInstance(x.NumericID)
	}
}
