package controller_test

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
	"github.com/fairlead-platform/fairlead/internal/testutil/hosttest"
)

// withManyHosts runs f with a leader and n hosts, which alternate between three zones.
func withManyHosts(t *testing.T, n int, f func(r *fixture, c *replica, hosts []fleet.Host)) {
	withCluster(t, 1, func(r *fixture) {
		var hosts []fleet.Host
		for i := range n {
			hosts = append(hosts, fleet.Host{Name: fmt.Sprintf("h%02d", i), Zone: fmt.Sprint("z", i%3)})
		}
		r.hosts = hosttest.NewSim(hosts...)
		c := r.start(options{})
		r.within(time.Second, "the replica leads", c.Leading)
		for _, h := range hosts {
			if _, err := c.AdmitHost(r.t.Context(), h, c.Epoch()); err != nil {
				r.t.Fatal(err)
			}
		}
		f(r, c, hosts)
	})
}

func TestDeploy_ConcurrentServicesUseDifferentHosts(t *testing.T) {
	withManyHosts(t, 12, func(r *fixture, _ *replica, hosts []fleet.Host) {
		r.hosts.SetBehaviour(func(string, workload.Assignment) hosttest.Behaviour {
			return hosttest.Behaviour{CommandDelay: time.Second}
		})
		for i := range 4 {
			r.write(fmt.Sprint("s", i), func(d *service.Desired) { d.Instances = 3 })
			time.Sleep(10 * time.Millisecond)
		}
		r.awaitServing(time.Minute, "s3", "s3-00001")
		for _, h := range r.hosts.States() {
			if len(h.Instances) != 1 {
				r.t.Errorf("host %s has %d instances, want 1", h.Name, len(h.Instances))
			}
		}
	})
}

func TestElection_SlowlyReconnectingHostsKeepTheirInstances(t *testing.T) {
	withManyHosts(t, 24, func(r *fixture, c *replica, hosts []fleet.Host) {
		r.write("hello", func(d *service.Desired) { d.Instances = len(hosts) })
		r.awaitServing(time.Minute, "hello", "hello-00001")
		before := r.processesOf("hello")
		c.stop()
		for _, h := range hosts {
			r.hosts.Disconnect(h.Name)
			r.hosts.Forget(h.Name)
		}
		r.start(options{})
		for _, h := range hosts { // takes longer than a host's lease
			time.Sleep(2 * time.Second)
			r.hosts.Connect(h.Name)
		}
		time.Sleep(5 * time.Second)
		if after := r.processesOf("hello"); !slices.Equal(after, before) {
			r.t.Errorf("processes changed from %q to %q", before, after)
		}
	})
}

func TestZoneLoss_ReplacesInstancesInOneAttempt(t *testing.T) {
	withManyHosts(t, 12, func(r *fixture, _ *replica, hosts []fleet.Host) {
		r.write("hello", func(d *service.Desired) { d.Instances = 24 })
		r.awaitServing(time.Minute, "hello", "hello-00001")
		for i := 0; i < len(hosts); i += 3 {
			r.hosts.PowerOff(hosts[i].Name)
			time.Sleep(600 * time.Millisecond)
		}
		time.Sleep(40 * time.Second)
		scales := slices.DeleteFunc(list[saga.Record](r, service.KindSaga.Name, "hello"), func(s saga.Record) bool { return s.Kind != service.WorkScale })
		if len(scales) != 1 || scales[0].State != saga.Done || scales[0].Attempt != 1 || len(r.processesOf("hello")) != 24 {
			r.t.Errorf("%d instances run after %+v; want 24 after one attempt", len(r.processesOf("hello")), scales)
		}
	})
}

func TestMassOutage_RemainingHostsDoNotReceiveAllInstances(t *testing.T) {
	withManyHosts(t, 24, func(r *fixture, _ *replica, hosts []fleet.Host) {
		r.write("hello", func(d *service.Desired) { d.Instances = len(hosts) })
		r.awaitServing(time.Minute, "hello", "hello-00001")
		for _, h := range hosts[2:] {
			r.hosts.Disconnect(h.Name)
		}
		r.write("other", func(d *service.Desired) { d.Instances = len(hosts) })
		time.Sleep(2 * time.Minute)
		if n := len(r.hosts.States()[0].Instances); n != 1 {
			r.t.Errorf("a remaining host has %d instances, want 1", n)
		}
		r.awaitServing(10*time.Minute, "other", "other-00001") // the hold is limited
	})
}

func TestMassOutage_IgnoresHostsThatLeftUnderAnEarlierLeader(t *testing.T) {
	withManyHosts(t, 24, func(r *fixture, c *replica, hosts []fleet.Host) {
		c.stop()
		for _, h := range hosts[2:] {
			r.hosts.Disconnect(h.Name)
			r.hosts.Forget(h.Name)
		}
		r.start(options{})
		r.write("hello", func(d *service.Desired) { d.Instances = 2 })
		r.awaitServing(time.Minute, "hello", "hello-00001")
	})
}

func TestMassOutage_LeavingHostWaitsForTheOthers(t *testing.T) {
	withManyHosts(t, 24, func(r *fixture, _ *replica, hosts []fleet.Host) {
		r.write("hello", func(d *service.Desired) { d.Instances = len(hosts) })
		r.awaitServing(time.Minute, "hello", "hello-00001")
		for _, h := range hosts[2:] {
			r.hosts.Disconnect(h.Name)
		}
		r.hosts.StartShutdown(hosts[0].Name)
		time.Sleep(10 * time.Second)
		if h := r.hosts.States()[0]; h.Left || len(h.Instances) != 1 {
			r.t.Errorf("the host has left = %v with %d instances, want it to keep its instance", h.Left, len(h.Instances))
		}
	})
}
