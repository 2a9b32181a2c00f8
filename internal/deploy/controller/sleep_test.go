package controller_test

import (
	"sync/atomic"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/controller"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
	"github.com/fairlead-platform/fairlead/internal/testutil/hosttest"
)

type noRequests struct{}

func (noRequests) Concurrency(string) (_, _ map[string]float64) { return nil, nil }

func (noRequests) GatewayReporting(string) bool { return true }

func (noRequests) LastRequest(string) time.Time { return time.Time{} }

func TestWake_WithdrawsProcessThatIsGoingToSleep(t *testing.T) {
	withCluster(t, 1, func(r *fixture) {
		callers := &fakeCallers{acknowledged: true}
		r.hosts.SetBehaviour(func(string, workload.Assignment) hosttest.Behaviour {
			return hosttest.Behaviour{DrainFor: 20 * time.Second}
		})
		r.start(options{edit: func(c *controller.Config) { c.Callers, c.Requests = callers, noRequests{} }})
		r.write("hello", func(d *service.Desired) {
			d.Template.Command, d.Autoscaling = []string{"one"}, service.Autoscaling{Max: 1, IdleTimeout: 30 * time.Second}
		})
		r.awaitServing(30*time.Second, "hello", "hello-00001")
		r.gateways.Gateway("g1").SetConnectedHosts("a", "b")
		old := r.hosts.Running()[0].ID
		r.within(2*time.Minute, "the process drains", func() bool { return r.hosts.Running()[0].State == fleet.InstanceDraining })

		r.hosts.SetDemand(map[string]int{r.revision("hello-00001").RequestGroup(): 1})
		r.within(5*time.Second, "the service is awake", func() bool { return !r.catalog("hello").Sleep.Asleep() })
		for _, i := range r.hosts.Running() {
			if got := callers.isWithdrawn(i.ID); got != (i.ID == old) {
				t.Errorf("the process that is %s: withdrawn = %t", i.State, got)
			}
		}
	})
}

func TestSleep_SinkKeepsTheServiceAwake(t *testing.T) {
	withCluster(t, 1, func(r *fixture) {
		var hasSink atomic.Bool
		r.start(options{edit: func(c *controller.Config) {
			c.Callers, c.Requests = &fakeCallers{acknowledged: true}, noRequests{}
			c.HasSink = func(string) bool { return hasSink.Load() }
		}})
		r.write("hello", func(d *service.Desired) {
			d.Template.Command, d.Autoscaling = []string{"one"}, service.Autoscaling{Max: 1, IdleTimeout: 30 * time.Second}
		})
		r.awaitServing(30*time.Second, "hello", "hello-00001")
		r.gateways.Gateway("g1").SetConnectedHosts("a", "b")
		r.within(2*time.Minute, "the service sleeps", func() bool { return r.catalog("hello").Sleep.Asleep() })

		hasSink.Store(true)
		r.within(10*time.Second, "the service is awake", func() bool { return !r.catalog("hello").Sleep.Asleep() })
		time.Sleep(10 * time.Minute)
		if r.catalog("hello").Sleep.Asleep() || len(r.hosts.Running()) != 1 {
			t.Errorf("the service sleeps again; its instances are %v", r.hosts.Running())
		}
	})
}
