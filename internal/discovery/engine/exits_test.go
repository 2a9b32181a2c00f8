package engine

import (
	"context"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/fairlead-platform/fairlead/internal/discovery/eligibility"
	"github.com/fairlead-platform/fairlead/internal/discovery/registry"
	"github.com/fairlead-platform/fairlead/internal/discovery/source"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/view"
)

// stallingSource blocks the tick loop from its fifth tick on, as a read from a hung store would.
type stallingSource struct{}

func (stallingSource) Name() registry.Source { return registry.Static }
func (stallingSource) Traits() source.Traits { return source.Traits{Declared: true} }

func (stallingSource) Run(ctx context.Context, sink source.Sink) {
	ticks := 0
	sink.Start(func() {
		if ticks++; ticks >= 5 {
			<-ctx.Done()
		}
	})
}

func TestPublish_ExitDoesNotWaitForTickOrStore(t *testing.T) {
	for name, exit := range map[string]func(*fakeHost){
		"reported": func(h *fakeHost) { h.set("i1", fleet.InstanceExited) },
		"omitted":  func(h *fakeHost) { h.edit(func() { h.all, h.exited = h.all[1:], []string{"i1"} }) },
		"replaced": func(h *fakeHost) { h.edit(func() { h.all[0].ID = "i5" }) },
	} {
		t.Run(name, func(t *testing.T) {
			withFixture(t, func(r *fixture) {
				r.hosts.run(4)
				client, leader := newFakeClient(r.t), &fakeLeader{store: r.tables, number: 1}
				e := New(Config{Store: r.store, Bucket: r.bucket, Publisher: client, Acks: noopPublisher{}, Sources: func(Leader) []source.Source {
					return []source.Source{hostSource(r.hosts), stallingSource{}}
				}})
				ctx, cancel := context.WithCancel(r.t.Context())
				done := make(chan struct{})
				go func() { defer close(done); e.Run(ctx, leader, leader) }()
				defer func() { cancel(); <-done }()
				time.Sleep(10 * time.Second)
				defer leader.blockCommits()()
				exit(r.hosts)
				time.Sleep(2 * urgentPublishInterval)
				synctest.Wait()
				if got := fmt.Sprint(client.picks()); got != "[i2 i3 i4]" {
					r.t.Errorf("picks = %s, want all but i1", got)
				}
			})
		})
	}
}

func TestPublish_ExitRightAfterAnotherChangeIsImmediate(t *testing.T) {
	withFixture(t, func(r *fixture) {
		r.hosts.run(4)
		l := r.startLeader()
		defer l.stop()
		time.Sleep(1300 * time.Millisecond) // the instances became ready in the first tick
		r.hosts.set("i1", fleet.InstanceExited)
		time.Sleep(time.Millisecond)
		synctest.Wait()
		if got := l.View("s").InRotation(); got != 3 {
			t.Errorf("%d instances are in rotation, want 3", got)
		}
		time.Sleep(2 * time.Second)
		if h := r.history(); len(h) != 5 || h[4].Instance != "i1" || h[4].Rule != eligibility.Exited {
			t.Errorf("history = %+v, want four starts and one exit", h)
		}
	})
}

func TestFailover_DoesNotRepeatSlowStart(t *testing.T) {
	withFixture(t, func(r *fixture) {
		c := eligibility.DefaultContract()
		c.Ramp = 2400 // longer than the evidence that a new leader replays
		r.setContract(c)
		r.hosts.run(1)
		first := r.startLeader()
		time.Sleep(2500 * time.Second)
		first.stop()
		second := r.startLeader()
		defer second.stop()
		synctest.Wait()
		if all, _ := second.InstanceStatuses("s"); all[0].Ramp != view.FullWeight {
			t.Errorf("slow start is at %d, want it finished", all[0].Ramp)
		}
	})
}
