package evaluate

import (
	"fmt"
	"math/rand/v2"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/discovery/eligibility"
	"github.com/fairlead-platform/fairlead/internal/discovery/evidence"
	"github.com/fairlead-platform/fairlead/internal/discovery/registry"
	"github.com/fairlead-platform/fairlead/internal/schema/policy"
	"github.com/fairlead-platform/fairlead/view"
)

func TestHealthCounts_FollowChanges(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 1))
	contract := eligibility.DefaultContract()
	contract.Profile = eligibility.SignalSet{Self: true}
	e := New(view.Version{}, view.Epoch{}, 0)
	e.SetService("s", contract, policy.FractionGuard{})
	for step := range 5000 {
		id := 1 + random.Uint32N(20)
		x := registry.Instance{
			ID: fmt.Sprint("i", id), NumericID: id, Service: "s", Revision: "r", Zone: fmt.Sprint(random.IntN(2)),
			Terminating: random.IntN(8) == 0, Gone: random.IntN(8) == 0,
		}
		switch random.IntN(8) {
		case 0:
			e.RemoveInstance(id)
		case 1:
			e.SetInstance(x, nil)
			e.ApplyExit(id)
		case 2, 3:
			e.SetInstance(x, nil)
		default:
			row := evidence.InstanceEvidence{Instance: id, Evidence: eligibility.Evidence{Self: &eligibility.SelfReport{Ready: random.IntN(8) > 0}}}
			e.Advance(evidence.Tick{Number: e.now + 1, Instances: []evidence.InstanceEvidence{row}})
		}
		var recounted service
		for _, x := range e.Health("s").service.instances {
			recounted.setGroups(&instance{}, x.healthGroups())
		}
		if got := e.services["s"].counts; got != recounted.counts {
			t.Fatalf("step %d: counts = %+v, want %+v", step, got, recounted.counts)
		}
	}
}
