package controller_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/controller"
	"github.com/fairlead-platform/fairlead/internal/deploy/health"
	"github.com/fairlead-platform/fairlead/internal/deploy/placement"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

const gibibyte = 1 << 30

// deployLimited deploys a release whose instances each reserve 1 GiB.
func (r *fixture) deployLimited(name, release string, instances int, handover string) {
	r.write(name, func(d *service.Desired) {
		d.Instances, d.Template.Command, d.Template.Handover = instances, []string{release}, handover
		d.Template.Resources.MemoryBytes = gibibyte
	})
}

func TestPlacement_FillsHostsUpToTheirMemory(t *testing.T) {
	withCluster(t, 1, func(r *fixture) {
		r.hosts.SetMemory("a", 1*gibibyte)
		r.hosts.SetMemory("b", 3*gibibyte)
		r.start(options{})
		r.deployLimited("hello", "v1", 4, "")
		r.awaitServing(10*time.Second, "hello", "hello-00001")
		if a, b := r.liveOn("a", "hello-00001"), r.liveOn("b", "hello-00001"); a != 1 || b != 3 {
			t.Errorf("instances on a and b = %d and %d, want 1 and 3", a, b)
		}
		r.deployLimited("other", "v1", 1, "")
		time.Sleep(time.Minute)
		if n := len(r.live("other-00001")); n != 0 {
			t.Fatalf("%d instances started on full hosts", n)
		}
		r.write("hello", func(d *service.Desired) { d.Instances = 3 })
		r.awaitServing(10*time.Minute, "other", "other-00001")
	})
}

func TestPlacement_ConcurrentDeploysDoNotShareMemory(t *testing.T) {
	withCluster(t, 1, func(r *fixture) {
		r.hosts.SetMemory("a", 2*gibibyte)
		r.hosts.SetMemory("b", 2*gibibyte)
		for i := range 8 {
			r.deployLimited(fmt.Sprint("s", i), "v1", 1, "")
		}
		r.start(options{})
		time.Sleep(2 * time.Minute)
		for _, host := range []string{"a", "b"} {
			n := 0
			for i := range 8 {
				n += r.liveOn(host, fmt.Sprintf("s%d-00001", i))
			}
			if n != 2 {
				t.Errorf("host %s runs %d instances, want 2", host, n)
			}
		}
	})
}

func TestPlacement_StandbyRevisionGivesUpItsMemory(t *testing.T) {
	withCluster(t, 1, func(r *fixture) {
		r.hosts.SetMemory("a", 2*gibibyte)
		r.hosts.SetMemory("b", 2*gibibyte)
		r.start(options{warm: time.Hour})
		for i := 1; i <= 3; i++ {
			r.deployLimited("hello", fmt.Sprint("v", i), 2, "")
			r.awaitServing(10*time.Second, "hello", fmt.Sprintf("hello-%05d", i))
			time.Sleep(2 * time.Minute)
		}
		if n := len(r.live("hello-00002")); n != 2 {
			t.Fatalf("standby instances = %d, want 2 while there is memory for them", n)
		}
		r.deployLimited("other", "v1", 2, "")
		r.awaitServing(10*time.Second, "other", "other-00001")
		r.within(time.Minute, "the standby stops", func() bool { return len(r.live("hello-00002")) == 0 })
	})
}

func TestPlacement_ExclusiveHandoverReusesMemory(t *testing.T) {
	withCluster(t, 1, func(r *fixture) {
		r.hosts.SetMemory("a", gibibyte)
		r.hosts.SetMemory("b", gibibyte)
		r.start(options{})
		for i := 1; i <= 2; i++ {
			r.deployLimited("hello", fmt.Sprint("v", i), 2, workload.HandoverExclusive)
			r.awaitServing(time.Minute, "hello", fmt.Sprintf("hello-%05d", i))
		}
	})
}

// withThreeGibibyteHosts runs a test with four instances, so that each host has room for one more.
func withThreeGibibyteHosts(t *testing.T, test func(*fixture, *controller.Controller)) {
	withCluster(t, 1, func(r *fixture) {
		r.hosts.SetMemory("a", 3*gibibyte)
		r.hosts.SetMemory("b", 3*gibibyte)
		c := r.start(options{})
		r.deployLimited("hello", "v1", 4, "")
		r.awaitServing(10*time.Second, "hello", "hello-00001")
		test(r, c.Controller)
	})
}

func TestPlacement_ReplacesLostInstancesThatFit(t *testing.T) {
	for name, instances := range map[string]int{"steady": 4, "oversized scale": 50} {
		t.Run(name, func(t *testing.T) {
			withThreeGibibyteHosts(t, func(r *fixture, c *controller.Controller) {
				r.write("hello", func(d *service.Desired) { d.Instances = instances })
				r.hosts.PowerOff("b")
				r.within(time.Minute, "one is replaced", func() bool { return r.liveOn("a", "hello-00001") == 3 })
				w := c.ClusterState()
				if got := health.ShortageAlerts(w, "hello"); len(got) != 1 || got[0].Reason != "PlacementBlocked" {
					t.Errorf("alerts = %v, want PlacementBlocked", got)
				}
				r.hosts.SetMemory("a", 4*gibibyte)
				r.within(time.Minute, "both are replaced", func() bool { return r.liveOn("a", "hello-00001") == 4 })
			})
		})
	}
}

func TestPlacement_BlockedDrainIsReportedAndAllowsRepairs(t *testing.T) {
	withThreeGibibyteHosts(t, func(r *fixture, c *controller.Controller) {
		r.hosts.StartShutdown("b")
		time.Sleep(promptly)
		w := c.ClusterState()
		if got := placement.DrainStatus(w, "b"); got.Reason != "DrainBlocked" {
			t.Errorf("drain status = %v, want DrainBlocked", got)
		}
		r.hosts.Forget("a")
		r.within(time.Minute, "missing instances start, with the one that could move", func() bool { return r.liveOn("a", "hello-00001") == 3 })
	})
}

func TestPlacement_StandbyRevisionDoesNotBlockDrain(t *testing.T) {
	withCluster(t, 1, func(r *fixture) {
		r.hosts.SetMemory("a", 3*gibibyte)
		r.hosts.SetMemory("b", 3*gibibyte)
		r.start(options{warm: time.Hour})
		for i := 1; i <= 2; i++ {
			r.deployLimited("hello", fmt.Sprint("v", i), 2, "")
			r.awaitServing(10*time.Second, "hello", fmt.Sprintf("hello-%05d", i))
		}
		r.hosts.StartShutdown("b")
		r.within(time.Minute, "the host is empty", func() bool { return r.released("b") == "release empty" })
	})
}
