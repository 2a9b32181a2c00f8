package acks

import (
	"fmt"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/schema/viewdiff"
	"github.com/fairlead-platform/fairlead/internal/stream/viewwatch"
	"github.com/fairlead-platform/fairlead/view"
)

// BenchmarkMayPick measures StaleCallers, which holds a lock, with 60,000 subscribers that are all
// stale or all current.
func BenchmarkMayPick(b *testing.B) {
	for _, behind := range []bool{false, true} {
		b.Run(fmt.Sprintf("behind=%v", behind), func(b *testing.B) {
			e := view.Epoch{Incarnation: "i", Number: 1}
			at := func(counter uint64) view.Version { return view.Version{Incarnation: "i", Epoch: 1, Counter: counter} }
			var views viewwatch.Watch
			s := New(&views, Config{})
			views.BeginTerm(e)
			one := &view.Service{Name: "a", Epoch: e, Version: at(1), Endpoints: []view.Endpoint{{ID: "i", Weight: 1000, Verdict: view.Eligible}}}
			views.Publish(one, viewdiff.Adds)
			views.Publish(&view.Service{Name: "a", Epoch: e, Version: at(2)}, viewdiff.Removes)
			for i := range 60_000 {
				applied := at(2)
				if behind {
					applied = at(1)
				}
				s.Join(new(Subscription), &Subscriber{Role: "service", Name: fmt.Sprint(i), Session: uint64(i)}, "a", applied)
			}
			b.ReportAllocs()
			for b.Loop() {
				if p := s.StaleCallers("a", []string{"i"}); p.Empty() == behind {
					b.Fatalf("%+v", p)
				}
			}
		})
	}
}
