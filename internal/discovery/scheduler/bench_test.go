package scheduler

import (
	"context"
	"fmt"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/discovery/eligibility"
	"github.com/fairlead-platform/fairlead/internal/discovery/evaluate"
	"github.com/fairlead-platform/fairlead/internal/discovery/registry"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/store"
)

// BenchmarkProbers measures reassigning 60,000 instances in three zones to 90 probers.
func BenchmarkProbers(b *testing.B) {
	t := New(Config{
		ReadinessCheck: func(string, string) (none fleet.NetworkCheck) { return },
		Commit:         func(context.Context, []store.Write) error { return nil },
	}, nil, 0)
	for i := range 90 {
		t.probers[fmt.Sprint("p", i)] = &registeredProber{ProberRecord: ProberRecord{Name: fmt.Sprint("p", i), Zone: string(rune('a' + i%3))}, targets: map[uint32]bool{}}
	}
	t.scheduleFullPlan()
	for i := range 60_000 {
		x := registry.Instance{ID: fmt.Sprintf("01M8N67BYMY78NVWWS0%06d", i), Service: fmt.Sprint("s", i%450), Zone: string(rune('a' + i%3)), Address: "127.0.0.1:1", Listening: true}
		x.NumericID = uint32(i + 1)
		t.Track(x, eligibility.DefaultContract(), evaluate.Condition{}, nil)
	}
	t.updateAssignments(b.Context())
	for b.Loop() { // one prober leaves or returns
		t.probers["p0"].unreachable = !t.probers["p0"].unreachable
		t.scheduleFullPlan()
		t.updateAssignments(b.Context())
	}
}
