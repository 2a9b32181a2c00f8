package controller_test

import (
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/controller"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

// disconnectedCaller is always expected to reconnect, and never does.
type disconnectedCaller struct{ fakeCallers }

func (d *disconnectedCaller) StaleCallers(name string, instances []string) routing.StaleCallers {
	d.Withdraw(name, instances)
	if p := d.fakeCallers.StaleCallers(name, instances); !p.Empty() {
		return p
	}
	return routing.StaleCallers{Callers: 1, RemainingWait: time.Minute, GraceExtended: true}
}

func withDisconnectedCaller(t *testing.T, edit func(*service.Desired), f func(*fixture)) {
	withCluster(t, 1, func(r *fixture) {
		r.start(options{edit: func(c *controller.Config) { c.Callers = &disconnectedCaller{} }})
		r.write("hello", edit)
		r.awaitServing(time.Minute, "hello", "hello-00001")
		f(r)
	})
}

func TestStop_ExtendedOncePerOperation(t *testing.T) {
	withDisconnectedCaller(t, func(d *service.Desired) { d.Instances = 3 }, func(r *fixture) {
		r.write("hello", func(d *service.Desired) { d.RestartGeneration++ })
		time.Sleep(routing.AckGracePeriod + routing.MaxGraceExtension)
		if n := r.liveCount("hello-00001"); n != 4 {
			r.t.Fatalf("%d instances are running, want the 3 old ones and one replacement", n)
		}
		r.within(time.Minute, "the other slots restart without an extension", func() bool { return r.catalog("hello").RestartGeneration == 1 })
	})
}

func TestStop_ExtendedCollectionDoesNotBlockDeploys(t *testing.T) {
	withDisconnectedCaller(t, func(*service.Desired) {}, func(r *fixture) {
		r.deploy("hello", "two")
		time.Sleep(200 * time.Second)
		r.deploy("hello", "three")
		r.awaitServing(10*time.Second, "hello", "hello-00003")
		if r.liveCount("hello-00001") != 1 {
			r.t.Fatal("the first revision stopped while a disconnected caller may use it")
		}
		r.within(time.Minute, "the extension ends", func() bool { return r.liveCount("hello-00001") == 0 })
	})
}

func TestStop_NotExtendedWhileRequestsAreQueued(t *testing.T) {
	withDisconnectedCaller(t, func(d *service.Desired) { d.Template.Handover = workload.HandoverExclusive }, func(r *fixture) {
		r.deploy("hello", "two")
		r.awaitServing(2*routing.AckGracePeriod, "hello", "hello-00002")
	})
}
