package controller_test

import (
	"errors"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/condition"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

// processesOf returns the sorted IDs of the service's running instances.
func (r *fixture) processesOf(name string) []string {
	var out []string
	for _, i := range r.hosts.Running() {
		if i.Service == name {
			out = append(out, i.ID)
		}
	}
	slices.Sort(out)
	return out
}

func TestHostLease_PartitionedHostKeepsInstances(t *testing.T) {
	withCluster(t, 1, func(r *fixture) {
		c := r.start(options{})
		g := r.gateways.Gateway("g1")
		g.SetConnectedHosts("a", "b")
		r.write("hello", func(d *service.Desired) { d.Instances = 2 })
		r.awaitServing(10*time.Second, "hello", "hello-00001")
		before := r.processesOf("hello")
		cutOff := func() bool {
			return c.hasAlert(condition.HostPartitioned.Reason, "host", "b", "gateway", "g1")
		}

		r.hosts.Disconnect("b")
		time.Sleep(2 * time.Minute)
		if now := r.processesOf("hello"); !slices.Equal(now, before) {
			t.Errorf("processes changed from %q to %q", before, now)
		}
		if !cutOff() {
			t.Errorf("alerts = %q, want host b partitioned", c.Alerts())
		}
		g.SetConnectedHosts() // the gateway restarts and its hosts reconnect
		time.Sleep(3 * time.Second)
		g.SetConnectedHosts("a", "b")
		time.Sleep(2 * time.Minute)
		if now := r.processesOf("hello"); !slices.Equal(now, before) {
			t.Errorf("processes changed from %q to %q after the gateway restarted", before, now)
		}

		r.write("hello", func(d *service.Desired) { d.Instances = 4 })
		r.within(20*time.Second, "the scale finishes", func() bool { return r.catalog("hello").ObservedGeneration == 2 })
		time.Sleep(2 * time.Minute)
		now := r.processesOf("hello")
		if len(now) != 4 || slices.ContainsFunc(before, func(id string) bool { return !slices.Contains(now, id) }) {
			t.Errorf("want processes %q and two more, got %q", before, now)
		}

		r.hosts.Connect("b")
		r.within(10*time.Second, "the alert resolves", func() bool { return !cutOff() })
		if again := r.processesOf("hello"); !slices.Equal(again, now) {
			t.Errorf("processes changed from %q to %q after the host reconnected", now, again)
		}
	})
}

func TestHostLease_ExpiryReplacesInstances(t *testing.T) {
	withCluster(t, 2, func(r *fixture) {
		r.start(options{})
		r.gateways.Gateway("g1").SetConnectedHosts("a", "b")
		r.gateways.Gateway("g2").SetConnectedHosts("a", "b")
		r.write("hello", func(d *service.Desired) { d.Instances = 2 })
		r.awaitServing(10*time.Second, "hello", "hello-00001")

		r.hosts.PowerOff("b")
		r.gateways.Gateway("g1").SetConnectedHosts("a")
		r.gateways.Gateway("g2").Partition() // its last report becomes stale
		time.Sleep(28 * time.Second)
		if n := len(r.processesOf("hello")); n != 1 {
			t.Errorf("processes before the lease expired = %d, want 1", n)
		}
		r.within(15*time.Second, "the lost instance is replaced", func() bool { return len(r.processesOf("hello")) == 2 })
	})
}

// The new leader knows the host only from the store and a gateway's report.
func TestExclusive_BlockedByPartitionedHost(t *testing.T) {
	withCluster(t, 1, func(r *fixture) {
		first := r.start(options{})
		r.gateways.Gateway("g1").SetConnectedHosts("a", "b")
		r.write("hello", func(d *service.Desired) { d.Template.Handover = workload.HandoverExclusive })
		r.awaitServing(10*time.Second, "hello", "hello-00001")
		at := r.live("hello-00001")[0].Host
		r.hosts.Disconnect(at)
		first.stop()
		r.hosts.Forget(at)
		r.start(options{})
		time.Sleep(time.Minute)
		r.write("hello", func(d *service.Desired) { d.Template.Command = []string{"two"} })
		for range 300 {
			time.Sleep(time.Second)
			if n := len(r.processesOf("hello")); n != 1 {
				t.Errorf("processes = %d, want 1", n)
				break
			}
		}
		if s := r.deploySaga("hello"); !strings.Contains(s.Error, "host "+at+" is unreachable from the control plane but still connected to gateway g1") {
			t.Errorf("saga = %+v, want an error with the host and gateway", s)
		}
		r.hosts.Connect(at)
		r.awaitServing(15*time.Minute, "hello", "hello-00002")
	})
}

func TestRetireHost_RejectsPartitionedHost(t *testing.T) {
	withCluster(t, 1, func(r *fixture) {
		c := r.start(options{})
		r.deploy("hello", "one")
		r.awaitServing(10*time.Second, "hello", "hello-00001")
		r.admit(c, "b")
		r.gateways.Gateway("g1").SetConnectedHosts("b")
		r.hosts.Disconnect("b")
		time.Sleep(time.Minute)
		if err := c.RetireHost(r.t.Context(), "b"); !errors.Is(err, errcode.Unavailable) || !strings.Contains(err.Error(), "through gateway g1") {
			t.Errorf("RetireHost = %v, want Unavailable because of g1", err)
		}
		r.gateways.Gateway("g1").SetConnectedHosts()
		time.Sleep(time.Minute)
		if err := c.RetireHost(r.t.Context(), "b"); err != nil {
			t.Errorf("RetireHost: %v", err)
		}
	})
}

func TestClusterState_ReportsLoadAndExpiredHosts(t *testing.T) {
	withCluster(t, 1, func(r *fixture) {
		c := r.start(options{})
		r.write("hello", func(d *service.Desired) { d.Instances = 2 })
		r.awaitServing(10*time.Second, "hello", "hello-00001")
		r.hosts.Disconnect("b")
		time.Sleep(time.Minute)
		w := c.ClusterState()
		if w.Expired["a"] || !w.Expired["b"] || w.AssignedSlots()["a"] == 0 || w.UnhealthyReason("a") != "" {
			t.Errorf("expired = %v, load = %v, unhealthy = %q; want b expired, and a healthy with load", w.Expired, w.AssignedSlots(), w.UnhealthyReason("a"))
		}
	})
}

func TestHostAlert_KilledHostIsNotPartitioned(t *testing.T) {
	withCluster(t, 1, func(r *fixture) {
		c := r.start(options{})
		r.gateways.Gateway("g1").SetConnectedHosts("a", "b")
		time.Sleep(time.Minute)
		r.hosts.Crash("b")
		for i := range 120 {
			if time.Sleep(500 * time.Millisecond); i == 2 { // the gateway's next heartbeat
				r.gateways.Gateway("g1").SetConnectedHosts("a")
			}
			if c.hasAlert(condition.HostPartitioned.Reason) {
				t.Fatalf("alerts = %q", c.Alerts())
			}
		}
	})
}
