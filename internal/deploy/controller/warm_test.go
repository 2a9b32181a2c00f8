package controller_test

import (
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/service"
)

// warmOnBoth runs hello-00002 (serving) and hello-00001 (warm) on both hosts.
func warmOnBoth(r *fixture, window time.Duration) *replica {
	c := r.start(options{warm: window})
	r.write("hello", func(d *service.Desired) { d.Template.Command, d.Instances = []string{"one"}, 2 })
	r.awaitServing(10*time.Second, "hello", "hello-00001")
	r.deploy("hello", "two")
	r.awaitServing(10*time.Second, "hello", "hello-00002")
	time.Sleep(30 * time.Second)
	return c
}

func (r *fixture) liveOn(host, revision string) int {
	n := 0
	for _, i := range r.live(revision) {
		if i.Host == host {
			n++
		}
	}
	return n
}

func TestWarm_ReplacesInstancesOfLostHost(t *testing.T) {
	withCluster(t, 1, func(r *fixture) {
		warmOnBoth(r, 10*time.Minute)
		r.hosts.PowerOff("b")
		r.within(time.Minute, "both revisions move to host a", func() bool {
			return r.liveOn("a", "hello-00001") == 2 && r.liveOn("a", "hello-00002") == 2
		})
		time.Sleep(10 * time.Second)
		stop := r.forbidOutage("hello", "g1")
		start := time.Now()
		if choice, err := r.rollback("hello", ""); err != nil || choice.Revision != "hello-00001" || !choice.Warm {
			t.Fatalf("%+v, %v", choice, err)
		}
		r.awaitPrimary(time.Second, "hello", "hello-00001")
		if took := time.Since(start); took > 500*time.Millisecond {
			t.Errorf("the rollback took %s, want at most 500ms", took)
		}
		stop()
		r.hosts.Connect("b")
		r.within(time.Minute, "the replaced instances on host b stop", func() bool {
			return r.liveOn("b", "hello-00001")+r.liveOn("b", "hello-00002") == 0 && len(r.revision("hello-00001").Leaving) == 0
		})
	})
}

func TestWarm_ReassignsLostSlot(t *testing.T) {
	withCluster(t, 1, func(r *fixture) {
		c := warmOnBoth(r, 10*time.Minute)
		r.loseSlot(c.Epoch(), "a", "hello-00001.0")
		r.within(10*time.Second, "the slot is reassigned", func() bool { return len(r.live("hello-00001")) == 2 })
	})
}

func TestWarm_NotRepairedAfterWindow(t *testing.T) {
	withCluster(t, 1, func(r *fixture) {
		warmOnBoth(r, 2*time.Minute)
		time.Sleep(70 * time.Second)
		r.hosts.PowerOff("b") // its 30s lease expires after the rollback window
		time.Sleep(5 * time.Minute)
		if n := r.liveOn("a", "hello-00001"); n != 0 || r.revision("hello-00001").State != service.RevisionRetired {
			t.Errorf("live instances = %d, want 0 and a retired revision", n)
		}
		if r.liveOn("a", "hello-00002") != 2 {
			t.Error("the serving revision was not repaired")
		}
	})
}
