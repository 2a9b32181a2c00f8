package scheduler

import (
	"fmt"
	"sync"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/discovery/eligibility"
	"github.com/fairlead-platform/fairlead/internal/discovery/evaluate"
	"github.com/fairlead-platform/fairlead/internal/discovery/registry"
	"github.com/fairlead-platform/fairlead/internal/model/fleet"
	"github.com/fairlead-platform/fairlead/view"
)

// BenchmarkProbers measures assigning 60,000 instances in three zones to 90 probers.
func BenchmarkProbers(b *testing.B) {
	t := New(Config{
		Lock: &sync.Mutex{}, Eval: evaluate.New(view.Version{}, view.Epoch{}, 0),
		ReadinessCheck: func(string, string) (none fleet.NetworkCheck) { return }, OnAssigned: func(string) {},
	}, nil)
	for i := range 90 {
		t.probers[fmt.Sprint("p", i)] = &registeredProber{ProberRecord: ProberRecord{Name: fmt.Sprint("p", i), Zone: string(rune('a' + i%3))}}
	}
	t.updateHasProbers()
	t.scheduleFullPlan()
	for i := range 60_000 {
		x := registry.Instance{ID: fmt.Sprintf("01M8N67BYMY78NVWWS0%06d", i), Service: fmt.Sprint("s", i%450), Zone: string(rune('a' + i%3)), Address: "127.0.0.1:1", Listening: true}
		x.NumericID = uint32(i + 1)
		t.cfg.Eval.SetInstance(x, nil)
		t.Track(x, eligibility.DefaultContract())
	}
	b.Run("computing an assignment", func(b *testing.B) {
		for b.Loop() {
			t.reassignAll = true
			t.newPlan().compute()
		}
	})
	b.Run("putting it in force where nothing moved", func(b *testing.B) {
		t.reassignAll = true
		plan := t.newPlan()
		plan.compute()
		t.applyPlan(plan)
		t.reassignAll = true
		plan = t.newPlan()
		plan.compute()
		for b.Loop() {
			t.applyPlan(plan)
		}
	})
}
