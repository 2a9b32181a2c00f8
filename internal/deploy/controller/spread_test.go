package controller_test

import (
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/placement"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
	"github.com/fairlead-platform/fairlead/internal/testutil/hosttest"
)

// withReturnedHost runs f just after host b has returned, whose two instances of hello were replaced on host a.
func withReturnedHost(t *testing.T, f func(r *fixture, leader *replica)) {
	withCluster(t, 1, func(r *fixture) {
		leader := r.start(options{})
		r.write("hello", func(d *service.Desired) { d.Instances = 4 })
		r.awaitServing(10*time.Second, "hello", rev1)
		r.hosts.PowerOff("b")
		r.within(time.Minute, "all instances run on host a", func() bool { return r.liveOn("a", rev1) == 4 })
		time.Sleep(10 * time.Second)
		r.hosts.Connect("b")
		f(r, leader)
	})
}

func TestSpread_InstancesReturnToAHostThatStaysUp(t *testing.T) {
	t.Parallel()
	withReturnedHost(t, func(r *fixture, leader *replica) {
		time.Sleep(placement.SpreadAfter - time.Minute)
		r.hosts.Disconnect("b")
		time.Sleep(time.Minute)
		r.hosts.Connect("b")
		time.Sleep(placement.SpreadAfter - time.Minute)
		if n := r.liveOn("b", rev1); n > 0 {
			t.Fatalf("%d instances moved to a host that keeps leaving", n)
		}
		minLive := r.trackMinLive(rev1)
		r.within(2*time.Minute, "a move begins", func() bool { return r.revision(rev1).AssignedTo("b") })
		leader.stop() // the next leader finishes the move, and begins the other
		r.start(options{})
		r.within(placement.SpreadAfter+2*time.Minute, "the instances are spread", func() bool {
			return r.liveOn("a", rev1) == 2 && r.liveOn("b", rev1) == 2 && len(r.revision(rev1).Leaving) == 0
		})
		if n := minLive(); n < 4 {
			t.Errorf("minimum live instances = %d, want 4", n)
		}
	})
}

func TestSpread_KeepsAnInstanceWhoseReplacementFails(t *testing.T) {
	t.Parallel()
	withReturnedHost(t, func(r *fixture, _ *replica) {
		r.hosts.SetBehaviour(func(string, workload.Assignment) hosttest.Behaviour { return hosttest.Behaviour{NeverListens: true} })
		before := r.revision(rev1)
		time.Sleep(3 * placement.SpreadAfter)
		after := r.revision(rev1)
		if len(service.SlotsExcept(after.Slots, before.Slots)) > 0 || len(after.Leaving) > 0 || r.liveOn("a", rev1) != 4 {
			t.Errorf("slots = %v, leaving = %v; want the original %v", after.Slots, after.Leaving, before.Slots)
		}
		if tries := after.NextIndex - before.NextIndex; tries != 1 {
			t.Errorf("%d moves were tried, want 1", tries)
		}
	})
}
