package viewstream_test

import (
	"context"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/internal/schema/slo"
	"github.com/fairlead-platform/fairlead/internal/schema/viewdiff"
	"github.com/fairlead-platform/fairlead/internal/stream/acks"
	"github.com/fairlead-platform/fairlead/internal/stream/viewstream"
	"github.com/fairlead-platform/fairlead/internal/stream/viewwatch"
	"github.com/fairlead-platform/fairlead/view"
)

// A sink that shares only the watch and the tracker with the stream server delays planned stops
// and counts in the propagation figures, without delaying the stream.
func TestSecondOutput_DelaysPlannedStops(t *testing.T) {
	const delay = time.Minute
	for _, acknowledges := range []bool{true, false} {
		t.Run(fmt.Sprint("acknowledges=", acknowledges), func(t *testing.T) {
			clock, views := newFakeClock(), &viewwatch.Watch{}
			tracker := acks.New(views, acks.Config{Clock: clock.now})
			_, dial := serve(t, viewstream.Config{Views: views, Acks: tracker, Clock: clock.now})
			pickers := func() routing.StaleCallers { return tracker.StaleCallers("a", []string{"i0002"}) }
			with, without := published(first, "a", 1, 3), published(first, "a", 2, 2)
			views.BeginTerm(first)
			views.Publish(with, viewdiff.Adds)

			var progress acks.Subscription
			tracker.Join(&progress, &acks.Subscriber{Role: "sink", Name: "lb", Session: 1, ExtraGrace: delay}, "a", with.Version)
			written, finishWrites := context.WithCancel(t.Context())
			defer finishWrites()
			defer views.Subscribe(viewwatch.Consumer{Publish: func(v *view.Service, _ viewdiff.ChangeKind) {
				<-written.Done()
				tracker.Ack(&progress, v.Version)
			}}).Close()
			web := subscribe(t, dial(), "service/web", nil).welcome().addCached(with)
			eventually(t, "both are subscribed", func() bool { return tracker.CountSubscribers("a").Subscribers == 2 })

			views.Publish(without, viewdiff.Removes)
			if p := pickers(); p.Callers != 2 {
				t.Fatalf("after publishing: %+v, want both subscribers", p)
			}
			web.change()
			web.ack(without, "")
			eventually(t, "the stream acknowledges", func() bool { return pickers().Callers == 1 })
			clock.advance(routing.AckGracePeriod)
			if p := pickers(); !slices.Equal(p.Names, []string{"sink/lb"}) || p.RemainingWait != delay {
				t.Fatalf("after the grace period: %+v, want the sink for %s", p, delay)
			}

			want := uint64(1)
			if acknowledges {
				finishWrites()
				want++
			} else {
				clock.advance(delay)
			}
			eventually(t, "the instance may stop", func() bool { return pickers().Empty() })
			if r, _ := tracker.Propagation("a"); r.Latency[slo.Removal].Count() != want {
				t.Errorf("measured %d acknowledgements, want %d", r.Latency[slo.Removal].Count(), want)
			}
		})
	}
}
