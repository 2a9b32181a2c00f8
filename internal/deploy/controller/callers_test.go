package controller_test

import (
	"slices"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/controller"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

// withCallers runs f with n instances of hello-00001 and callers that do not acknowledge views until
// the test allows it.
func withCallers(t *testing.T, n int, f func(r *fixture, c *replica, p *fakeCallers)) {
	withCluster(t, 1, func(r *fixture) {
		p := &fakeCallers{}
		c := r.start(options{edit: func(c *controller.Config) { c.Callers = p }})
		r.write("hello", func(d *service.Desired) { d.Template.Command, d.Instances = []string{"one"}, n })
		r.awaitServing(30*time.Second, "hello", "hello-00001")
		f(r, c, p)
	})
}

// pendingCallers describes the callers that delay a stop, or returns "".
func pendingCallers(c *replica) string {
	if all := c.PendingStops("hello"); len(all) > 0 {
		return all[0].Callers.Text()
	}
	return ""
}

const webCaller = "1 caller (service/web)"

func (r *fixture) liveCount(revision string) (n int) {
	for _, i := range r.hosts.Running() {
		if i.Revision == revision && i.State == fleet.InstanceLive {
			n++
		}
	}
	return n
}

func TestCollect_WaitsForCallerGracePeriod(t *testing.T) {
	withCallers(t, 1, func(r *fixture, c *replica, p *fakeCallers) {
		r.deploy("hello", "two")
		r.awaitServing(30*time.Second, "hello", "hello-00002")
		start := time.Now()
		time.Sleep(12 * time.Second) // collection starts after 10s
		// The service's worker is free for other work meanwhile.
		r.write("hello", func(d *service.Desired) { d.Instances = 2 })
		r.within(8*time.Second, "the new revision is scaled", func() bool { return r.liveCount("hello-00002") == 2 })
		time.Sleep(4 * time.Second)
		if r.liveCount("hello-00001") != 1 {
			t.Fatal("an instance stopped while a caller may still use it")
		}
		r.within(30*time.Second, "the old revision stops after the grace period", func() bool { return r.liveCount("hello-00001") == 0 })
		if took := time.Since(start); took > 45*time.Second {
			t.Errorf("stopping took %s, want at most 45s", took)
		}
	})
}

func TestCollect_ProceedsOnceCallersAcknowledge(t *testing.T) {
	withCallers(t, 1, func(r *fixture, c *replica, p *fakeCallers) {
		p.setAcknowledged(true)
		r.deploy("hello", "two")
		r.awaitServing(30*time.Second, "hello", "hello-00002")
		r.within(14*time.Second, "the old revision stops", func() bool { return r.liveCount("hello-00001") == 0 })
	})
}

func TestRestart_WaitsForCallers(t *testing.T) {
	withCallers(t, 2, func(r *fixture, c *replica, p *fakeCallers) {
		old := r.live("hello-00001")
		lives := func(id string) bool {
			return slices.ContainsFunc(r.live("hello-00001"), func(i fleet.Instance) bool { return i.ID == id })
		}
		r.write("hello", func(d *service.Desired) { d.RestartGeneration++ })
		r.within(10*time.Second, "a stop waits for the caller", func() bool { return pendingCallers(c) == webCaller })
		if n := len(r.live("hello-00001")); n != 3 {
			t.Errorf("live instances = %d, want 3", n)
		}
		time.Sleep(10 * time.Second)
		if !lives(old[0].ID) || !lives(old[1].ID) {
			t.Fatal("an instance stopped while a caller may still use it")
		}
		p.setAcknowledged(true)
		r.within(15*time.Second, "both instances are replaced", func() bool {
			return r.catalog("hello").RestartGeneration == 1 && len(r.live("hello-00001")) == 2 && !lives(old[0].ID) && !lives(old[1].ID)
		})
		if got := pendingCallers(c); got != "" {
			t.Errorf("a stop still waits for %s", got)
		}
		p.setAcknowledged(false)
		old = r.live("hello-00001")
		r.write("hello", func(d *service.Desired) { d.RestartGeneration++ })
		time.Sleep(17 * time.Second)
		if !lives(old[0].ID) || !lives(old[1].ID) {
			t.Fatal("an old instance stopped within the grace period")
		}
		r.within(time.Minute, "both instances are replaced", func() bool { return r.catalog("hello").RestartGeneration == 2 && len(r.live("hello-00001")) == 2 })
	})
}

func TestDeploy_InterruptsWaitForCallers(t *testing.T) {
	withCallers(t, 3, func(r *fixture, c *replica, p *fakeCallers) {
		r.write("hello", func(d *service.Desired) { d.Instances = 2 })
		r.within(10*time.Second, "a stop waits for the caller", func() bool { return pendingCallers(c) == webCaller })
		r.deploy("hello", "two")
		r.within(8*time.Second, "the new revision serves", func() bool { return r.catalog("hello").Latest == "hello-00002" })
	})
}

func TestDelete_WaitsForCallers(t *testing.T) {
	withCallers(t, 2, func(r *fixture, c *replica, p *fakeCallers) {
		r.write("hello", func(d *service.Desired) { d.Deleted = true })
		r.within(10*time.Second, "a stop waits for the caller", func() bool { return pendingCallers(c) == webCaller })
		time.Sleep(10 * time.Second)
		if n := r.liveCount("hello-00001"); n != 2 {
			t.Fatalf("live instances = %d before the acknowledgement, want 2", n)
		}
		p.setAcknowledged(true)
		r.within(20*time.Second, "the service is deleted", func() bool {
			_, ok := get[service.Desired](r, service.KindDesired.Name, "hello")
			return !ok && len(r.hosts.Running()) == 0
		})
	})
}

func TestDeploy_UndoWaitsForCallers(t *testing.T) {
	withCallers(t, 1, func(r *fixture, c *replica, p *fakeCallers) {
		p.setUnavailable(true) // fails the deploy after its routes are published
		r.deploy("hello", "two")
		r.within(time.Minute, "a stop waits for the caller", func() bool { return pendingCallers(c) == webCaller })
		if r.liveCount("hello-00002") != 1 {
			t.Error("an instance stopped while a caller may still use it")
		}
		p.setAcknowledged(true)
		r.within(10*time.Second, "the failed revision stops", func() bool { return r.liveCount("hello-00002") == 0 })
	})
}

// The stop of the last instance does not wait, because its address passes to the successor.
func TestExclusive_HandoverWaitsForCallers(t *testing.T) {
	withCallers(t, 2, func(r *fixture, c *replica, p *fakeCallers) {
		r.write("hello", func(d *service.Desired) {
			d.Template.Command, d.Template.Handover = []string{"two"}, workload.HandoverExclusive
		})
		r.within(10*time.Second, "a stop waits for the caller", func() bool { return pendingCallers(c) == webCaller })
		if r.liveCount("hello-00001") != 2 {
			t.Error("an instance stopped while a caller may still use it")
		}
		r.awaitServing(40*time.Second, "hello", "hello-00002")
	})
}
