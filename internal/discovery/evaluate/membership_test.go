package evaluate

import (
	"fmt"
	"math/rand/v2"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/fairlead-platform/fairlead/internal/discovery/eligibility"
	"github.com/fairlead-platform/fairlead/internal/discovery/evidence"
	"github.com/fairlead-platform/fairlead/internal/discovery/registry"
	"github.com/fairlead-platform/fairlead/internal/schema/policy"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/view"
)

func TestPublish_IncrementalMembershipEqualsRebuild(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 1))
	contract := eligibility.DefaultContract()
	contract.Profile = eligibility.SignalSet{Self: true}
	incremental, full := New(view.Version{}, view.Epoch{}, 0), New(view.Version{}, view.Epoch{}, 0)
	both := func(f func(*Evaluator)) { f(incremental); f(full) }
	both(func(e *Evaluator) {
		e.SetService("s", contract, policy.FractionGuard{})
		e.SetRoute(routing.Route{Service: "s", Splits: []routing.Split{{Percent: 100, Group: "r", Allowed: []string{"r"}}}})
	})
	for step := range 5000 {
		id := 1 + random.Uint32N(20)
		x := registry.Instance{
			ID: fmt.Sprint("i", id), NumericID: id, Service: "s", Revision: "r", Zone: fmt.Sprint(random.IntN(2)),
			Terminating: random.IntN(8) == 0, Gone: random.IntN(8) == 0,
		}
		switch random.IntN(8) {
		case 0:
			both(func(e *Evaluator) { e.RemoveInstance(id) })
		case 1:
			both(func(e *Evaluator) { e.ApplyExit(x) })
		case 2, 3:
			both(func(e *Evaluator) { e.SetInstance(x, nil) })
		default:
			row := evidence.InstanceEvidence{Instance: id, Evidence: eligibility.Evidence{Self: &eligibility.SelfReport{Ready: random.IntN(8) > 0}}}
			both(func(e *Evaluator) {
				e.Advance(evidence.Tick{Number: e.now + 1, Instances: []evidence.InstanceEvidence{row}})
			})
		}
		if random.IntN(3) > 0 {
			continue
		}
		full.services["s"].needsRebuild = true
		if want, got := full.Publish("s", true).View, incremental.Publish("s", true).View; want != nil && (got == nil || got.Sum != want.Sum) {
			t.Fatalf("step %d (-rebuilt +incremental):\n%s", step, cmp.Diff(want, got))
		}
		var recounted service
		for _, x := range incremental.Health("s").service.instances {
			recounted.setCounted(&instance{}, x.healthCounts())
		}
		if got := incremental.services["s"].counts; got != recounted.counts {
			t.Fatalf("step %d: counts = %+v, want %+v", step, got, recounted.counts)
		}
	}
}
