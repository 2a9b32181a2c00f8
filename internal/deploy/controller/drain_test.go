package controller_test

import (
	"errors"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/alert"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
	"github.com/fairlead-platform/fairlead/internal/testutil/hosttest"
)

// released returns the kind of release command sent to the host, or "".
func (r *fixture) released(host string) string {
	for _, c := range r.hosts.Commands() {
		if c.Host == host && strings.HasPrefix(c.Kind, "release") {
			return c.Kind
		}
	}
	return ""
}

// trackMinLive tracks the revision's lowest live instance count, which stop returns.
func (r *fixture) trackMinLive(revision string) (stop func() int) {
	minLive := len(r.live(revision))
	end := r.poll(func() { minLive = min(minLive, len(r.live(revision))) })
	return func() int { end(); return minLive }
}

// promptly is much shorter than a host's lease.
const promptly = 10 * time.Second

func TestHostShutdown_MovesInstancesFirst(t *testing.T) {
	withCluster(t, 2, func(r *fixture) {
		r.hosts.SetBehaviour(func(string, workload.Assignment) hosttest.Behaviour {
			return hosttest.Behaviour{ReadyAfter: time.Second, DrainFor: 2 * time.Second}
		})
		r.start(options{})
		r.write("hello", func(d *service.Desired) { d.Instances = 2 })
		r.write("other", func(d *service.Desired) { d.Instances = 3 })
		r.awaitServing(10*time.Second, "hello", "hello-00001")
		r.awaitServing(10*time.Second, "other", "other-00001")
		minLive := r.trackMinLive("hello-00001")
		r.hosts.StartShutdown("b")
		r.within(promptly, "the host is released", func() bool { return r.released("b") != "" })
		if kind := r.released("b"); kind != "release empty" {
			t.Errorf("command = %q, want release empty", kind)
		}
		if n := minLive(); n < 2 {
			t.Errorf("minimum live instances = %d, want 2", n)
		}
		if killed := r.hosts.KilledOnRelease(); len(killed) > 0 {
			t.Errorf("the host was released while %v were draining", killed)
		}
		if a, b := r.liveOn("a", "hello-00001"), r.liveOn("a", "other-00001"); a != 2 || b != 3 {
			t.Errorf("live instances on host a = %d and %d, want 2 and 3", a, b)
		}
		for _, name := range []string{"hello-00001", "other-00001"} {
			if rev := r.revision(name); len(rev.Leaving) > 0 {
				t.Errorf("revision = %+v, want no leaving slots", rev)
			}
		}
		r.hosts.Connect("b")
		time.Sleep(time.Minute)
		if n := r.liveOn("b", "hello-00001"); n != 0 {
			t.Errorf("%d instances moved back unprompted", n)
		}
		r.deploy("hello", "two")
		r.awaitServing(10*time.Second, "hello", "hello-00002")
		if r.liveOn("b", "hello-00002") != 1 {
			t.Error("no instance was placed on the reconnected host")
		}
	})
}

func TestHostShutdown_DoesNotWaitWithoutSpareHost(t *testing.T) {
	withCluster(t, 1, func(r *fixture) {
		r.start(options{})
		r.write("hello", func(d *service.Desired) { d.Instances = 2 })
		r.awaitServing(10*time.Second, "hello", "hello-00001")
		r.hosts.SetUnschedulable("a", "its disk is full")
		r.hosts.StartShutdown("b")
		r.within(3*time.Second, "the host is released", func() bool { return r.released("b") == "release" })
		if n := len(r.revision("hello-00001").Slots); n != 2 {
			t.Errorf("slots = %d, want 2", n)
		}
		r.hosts.SetUnschedulable("a", "")
		r.within(promptly, "both instances run on host a", func() bool { return r.liveOn("a", "hello-00001") == 2 })
	})
}

func TestHostShutdown_ReplacesBeforeLeaseExpires(t *testing.T) {
	withCluster(t, 1, func(r *fixture) {
		c := r.start(options{})
		r.within(time.Second, "the replica is the leader", c.Leading)
		r.admit(c, "b")
		r.gateways.Gateway("g1").SetConnectedHosts("a", "b") // the gateway's last report still lists the host
		r.write("hello", func(d *service.Desired) { d.Instances = 2 })
		r.awaitServing(10*time.Second, "hello", "hello-00001")
		r.hosts.StartShutdown("b")
		r.hosts.FinishShutdown("b")
		r.within(promptly, "both instances run on host a", func() bool { return r.liveOn("a", "hello-00001") == 2 })
		time.Sleep(3 * time.Second)
		if got := c.Alerts(); slices.ContainsFunc(got, func(a alert.Alert) bool { return a.Details["host"] == "b" }) {
			t.Errorf("alert for a host that shut down cleanly: %s", got)
		}
		if err := c.RetireHost(r.t.Context(), "b"); err != nil {
			t.Errorf("RetireHost after a clean shutdown: %v", err)
		}
	})
}

func TestHostShutdown_MovesWarmRevision(t *testing.T) {
	withCluster(t, 1, func(r *fixture) {
		r.start(options{warm: 10 * time.Minute})
		r.write("hello", func(d *service.Desired) { d.Instances = 2 })
		r.awaitServing(10*time.Second, "hello", "hello-00001")
		r.deploy("hello", "two")
		r.awaitServing(10*time.Second, "hello", "hello-00002")
		r.hosts.StartShutdown("b")
		r.within(20*time.Second, "the host is released", func() bool { return r.released("b") == "release empty" })
		if n := r.liveOn("a", "hello-00001"); n != 2 {
			t.Errorf("warm instances on host a = %d, want 2", n)
		}
	})
}

func TestHostShutdown_ExclusiveInstanceStopsFirst(t *testing.T) {
	withCluster(t, 2, func(r *fixture) {
		r.hosts.SetBehaviour(func(string, workload.Assignment) hosttest.Behaviour {
			return hosttest.Behaviour{ReadyAfter: time.Second, DrainFor: 2 * time.Second}
		})
		r.start(options{})
		r.write("solo", func(d *service.Desired) { d.Template.Handover = workload.HandoverExclusive })
		r.awaitServing(10*time.Second, "solo", "solo-00001")
		at := r.live("solo-00001")[0].Host
		peak, queued := 0, false
		stop := r.poll(func() {
			peak = max(peak, len(r.processesOf("solo")))
			routes, _ := get[service.Routes](r, service.KindRoutes.Name, "solo")
			queued = queued || len(routes.Current.Splits) == 1 && routes.Current.Splits[0].Hold
			if len(r.live("solo-00001")) == 0 && r.deadTarget("solo") != "" {
				t.Error("no instance is live, but requests are not queued")
			}
		})
		r.hosts.StartShutdown(at)
		r.within(20*time.Second, "the host is released", func() bool { return r.released(at) == "release empty" })
		r.awaitServing(10*time.Second, "solo", "solo-00001")
		r.within(10*time.Second, "requests are released", func() bool { return !r.queueing("solo", "g1") })
		stop()
		if n := r.countEvents("solo", "repair", ""); n > 0 {
			t.Errorf("repairs = %d, want queueing to stop without one", n)
		}
		if peak != 1 || !queued {
			t.Errorf("peak processes = %d, queued = %v; want 1, true", peak, queued)
		}
		routes, _ := get[service.Routes](r, service.KindRoutes.Name, "solo")
		if routes.Current.Splits[0].Hold || r.live("solo-00001")[0].Host == at {
			t.Errorf("routes = %+v, instances = %+v; want no queueing and another host", routes.Current, r.live("solo-00001"))
		}
	})
}

// poll calls f every 10ms until stop is called.
func (r *fixture) poll(f func()) (stop func()) {
	done, finished := make(chan struct{}), make(chan struct{})
	go func() {
		defer close(finished)
		for {
			f()
			select {
			case <-done:
				return
			case <-r.finished:
				return
			case <-time.After(10 * time.Millisecond):
			}
		}
	}()
	return func() { close(done); <-finished }
}

func TestHostShutdown_SurvivesFailover(t *testing.T) {
	for _, wait := range []time.Duration{0, time.Second, 3 * time.Second, 4100 * time.Millisecond, 5 * time.Second} {
		withCluster(t, 1, func(r *fixture) {
			r.hosts.SetBehaviour(func(string, workload.Assignment) hosttest.Behaviour {
				return hosttest.Behaviour{ReadyAfter: time.Second, DrainFor: 2 * time.Second}
			})
			c := r.start(options{})
			r.write("hello", func(d *service.Desired) { d.Instances = 2 })
			r.awaitServing(10*time.Second, "hello", "hello-00001")
			minLive := r.trackMinLive("hello-00001")
			r.hosts.StartShutdown("b")
			time.Sleep(wait)
			c.stop()
			r.start(options{})
			r.within(20*time.Second, "the host is released", func() bool { return r.released("b") == "release empty" })
			if n := minLive(); n < 2 || r.liveOn("a", "hello-00001") != 2 {
				t.Errorf("failover after %s: minimum live = %d, final = %d; want 2, 2", wait, n, r.liveOn("a", "hello-00001"))
			}
			if slots := r.revision("hello-00001").Slots; len(slots) != 2 {
				t.Errorf("failover after %s: slots = %+v, want 2", wait, slots)
			}
		})
	}
}

func TestDrainHost_PersistsUntilUndrained(t *testing.T) {
	withCluster(t, 1, func(r *fixture) {
		c := r.start(options{})
		r.within(time.Second, "the replica is the leader", c.Leading)
		r.admit(c, "a")
		r.admit(c, "b")
		r.write("hello", func(d *service.Desired) { d.Instances = 2 })
		r.awaitServing(10*time.Second, "hello", "hello-00001")
		if err := c.DrainHost(r.t.Context(), "z", true); !errors.Is(err, errcode.NotFound) {
			t.Errorf("DrainHost(unknown host) = %v, want NotFound", err)
		}
		for range 2 { // idempotent
			if err := c.DrainHost(r.t.Context(), "b", true); err != nil {
				t.Fatal(err)
			}
		}
		r.within(promptly, "both instances run on host a", func() bool {
			return r.liveOn("a", "hello-00001") == 2 && !slices.ContainsFunc(r.hosts.Running(), func(i fleet.Instance) bool { return i.Host == "b" })
		})
		c.stop()
		c = r.start(options{})
		r.within(time.Second, "the replica is the leader", c.Leading)
		r.admit(c, "b") // the host restarts
		r.deploy("hello", "two")
		r.awaitServing(10*time.Second, "hello", "hello-00002")
		if n := r.liveOn("b", "hello-00002"); n != 0 {
			t.Errorf("instances on the drained host = %d, want 0", n)
		}
		if err := c.DrainHost(r.t.Context(), "b", false); err != nil {
			t.Fatal(err)
		}
		r.deploy("hello", "three")
		r.awaitServing(10*time.Second, "hello", "hello-00003")
		if n := r.liveOn("b", "hello-00003"); n != 1 {
			t.Errorf("instances on the undrained host = %d, want 1", n)
		}
	})
}

func TestDrainHost_KeepsInstancesWithoutSpareHost(t *testing.T) {
	withCluster(t, 1, func(r *fixture) {
		c := r.start(options{})
		r.within(time.Second, "the replica is the leader", c.Leading)
		r.admit(c, "a")
		r.write("hello", func(d *service.Desired) { d.Instances = 2 })
		r.awaitServing(10*time.Second, "hello", "hello-00001")
		r.hosts.SetUnschedulable("b", "its disk is full")
		before := r.processesOf("hello")
		if err := c.DrainHost(r.t.Context(), "a", true); err != nil {
			t.Fatal(err)
		}
		time.Sleep(2 * time.Minute)
		if now := r.processesOf("hello"); !slices.Equal(now, before) {
			t.Errorf("processes changed from %q to %q", before, now)
		}
		if s := r.saga("hello", service.WorkScale); s.ID != "" {
			t.Errorf("unexpected scale saga: %+v", s)
		}
		r.write("hello", func(d *service.Desired) { d.Instances = 3 })
		r.within(10*time.Second, "the scale reports each host's reason", func() bool {
			s := r.saga("hello", service.WorkScale)
			return strings.Contains(s.Error, "a: drain requested; b: its disk is full")
		})
		r.hosts.SetUnschedulable("b", "")
		r.within(time.Minute, "the instances move to host b", func() bool { return r.liveOn("b", "hello-00001") == 3 && r.liveOn("a", "hello-00001") == 0 })
	})
}

func TestDeploy_AvoidsUnschedulableHosts(t *testing.T) {
	withCluster(t, 1, func(r *fixture) {
		r.start(options{})
		r.hosts.SetUnschedulable("b", "its disk is full")
		r.write("hello", func(d *service.Desired) { d.Instances = 2 })
		r.awaitServing(10*time.Second, "hello", "hello-00001")
		if n := r.liveOn("a", "hello-00001"); n != 2 {
			t.Errorf("instances on host a = %d, want 2", n)
		}
		r.hosts.SetUnschedulable("a", "its disk is full, too")
		r.deploy("hello", "fix")
		r.within(10*time.Second, "a fix starts on the service's own host", func() bool { return r.liveOn("a", "hello-00002") == 2 })
		r.deploy("other", "one")
		r.within(5*time.Second, "the deploy fails", func() bool { return r.deploySaga("other").State == saga.Waiting })
		if s := r.deploySaga("other"); s.FailedStep != "install" || !strings.Contains(s.Error, "a: its disk is full, too; b: its disk is full") {
			t.Errorf("error = %q at step %s, want each host's reason at install", s.Error, s.FailedStep)
		}
		r.hosts.SetUnschedulable("b", "")
		r.within(time.Minute, "the deploy resumes on host b", func() bool { return r.liveOn("b", "other-00001") == 1 })
	})
}

func TestDeploy_SkipsHostThatRunsOutOfSpace(t *testing.T) {
	withCluster(t, 1, func(r *fixture) {
		r.start(options{})
		r.hosts.SetBehaviour(func(host string, _ workload.Assignment) hosttest.Behaviour {
			if host == "a" {
				return hosttest.Behaviour{RejectReason: "no space left on device", RejectCode: errcode.Exhausted}
			}
			return hosttest.Behaviour{}
		})
		r.write("hello", func(d *service.Desired) { d.Instances = 2 })
		r.awaitServing(10*time.Second, "hello", "hello-00001")
		if s := r.deploySaga("hello"); s.Attempt != 1 || r.liveOn("b", "hello-00001") != 2 {
			t.Errorf("attempts = %d, instances on host b = %d; want 1, 2", s.Attempt, r.liveOn("b", "hello-00001"))
		}
	})
}

// A download that does not fit fills the disk only until it fails, but a heartbeat may report that.
func TestDeploy_ReportsDownloadThatFilledDisk(t *testing.T) {
	withCluster(t, 1, func(r *fixture) {
		const cause = "image big does not fit"
		r.start(options{})
		r.hosts.SetUnschedulable("b", "its disk is full")
		r.hosts.SetBehaviour(func(string, workload.Assignment) hosttest.Behaviour {
			return hosttest.Behaviour{CommandDelay: 4 * time.Second, RejectReason: cause, RejectCode: errcode.Exhausted}
		})
		r.write("hello", func(d *service.Desired) { d.Instances = 1 })
		time.Sleep(2 * time.Second)
		r.hosts.SetUnschedulable("a", "its disk is full")
		r.within(10*time.Second, "the deploy fails", func() bool { return r.deploySaga("hello").State == saga.Waiting })
		if s := r.deploySaga("hello"); !strings.Contains(s.Error, cause) {
			t.Errorf("error = %q, want the cause %q", s.Error, cause)
		}
	})
}

func TestDrainHost_SurvivesLossOfTargetHost(t *testing.T) {
	withCluster(t, 1, func(r *fixture) {
		c := r.start(options{})
		r.within(time.Second, "the replica is the leader", c.Leading)
		r.admit(c, "a")
		r.admit(c, "b")
		r.write("hello", func(d *service.Desired) { d.Instances = 2 })
		r.awaitServing(10*time.Second, "hello", "hello-00001")
		r.hosts.SetBehaviour(func(host string, _ workload.Assignment) hosttest.Behaviour {
			return hosttest.Behaviour{NeverListens: host == "a"}
		})
		if err := c.DrainHost(r.t.Context(), "b", true); err != nil {
			t.Fatal(err)
		}
		r.within(2*time.Minute, "the replacement fails to become ready", func() bool { return r.saga("hello", service.WorkScale).State == saga.Waiting })
		for _, n := range []int{3, 2} { // each edit supersedes the attempt
			r.write("hello", func(d *service.Desired) { d.Instances = n })
			time.Sleep(10 * time.Second)
		}
		time.Sleep(time.Minute)
		if n := len(r.live("hello-00001")); n != 2 {
			t.Errorf("live instances = %d, want 2", n)
		}
		r.within(3*time.Minute, "the scale fails again", func() bool { return r.saga("hello", service.WorkScale).State == saga.Waiting })
		if err := c.DrainHost(r.t.Context(), "b", false); err != nil {
			t.Fatal(err)
		}
		r.hosts.PowerOff("a")
		r.within(3*time.Minute, "both instances run on host b", func() bool { return r.liveOn("b", "hello-00001") == 2 && len(r.revision("hello-00001").Slots) == 2 })
	})
}

func TestRestart_RebalancesWithoutLosingCapacity(t *testing.T) {
	withCluster(t, 2, func(r *fixture) {
		r.hosts.SetBehaviour(func(string, workload.Assignment) hosttest.Behaviour {
			return hosttest.Behaviour{ReadyAfter: time.Second, DrainFor: 2 * time.Second}
		})
		r.start(options{})
		r.hosts.Disconnect("b")
		r.write("hello", func(d *service.Desired) { d.Instances = 4 })
		r.awaitServing(20*time.Second, "hello", "hello-00001")
		before := r.processesOf("hello")
		r.hosts.Connect("b")
		time.Sleep(2 * time.Minute)
		if now := r.processesOf("hello"); !slices.Equal(now, before) {
			t.Errorf("processes changed unprompted from %q to %q", before, now)
		}
		minLive := r.trackMinLive("hello-00001")
		r.write("hello", func(d *service.Desired) { d.RestartGeneration++ })
		r.within(2*time.Minute, "the restart is done", func() bool { return r.catalog("hello").ObservedGeneration == 2 })
		if a, b := r.liveOn("a", "hello-00001"), r.liveOn("b", "hello-00001"); a != 2 || b != 2 {
			t.Errorf("live instances per host = %d and %d, want 2 each", a, b)
		}
		if n := minLive(); n < 4 {
			t.Errorf("minimum live instances = %d, want 4", n)
		}
		for _, i := range r.live("hello-00001") {
			if slices.Contains(before, i.ID) {
				t.Errorf("%s was not replaced", i.ID)
			}
		}
		if rev := r.revision("hello-00001"); len(rev.Slots) != 4 || len(rev.Leaving) != 0 || rev.RestartGeneration != 1 {
			t.Errorf("revision = %+v, want 4 slots at restart generation 1", rev)
		}
	})
}

func TestRestart_FailedMoveKeepsTheOriginalInstance(t *testing.T) {
	for name, onB := range map[string]hosttest.Behaviour{
		"full disk":   {RejectReason: "no space left", RejectCode: errcode.Exhausted},
		"crash loop":  {ExitAfter: time.Millisecond, NeverListens: true},
		"never ready": {NeverListens: true},
	} {
		t.Run(name, func(t *testing.T) {
			withCluster(t, 2, func(r *fixture) {
				r.hosts.SetBehaviour(func(host string, _ workload.Assignment) hosttest.Behaviour {
					if host == "b" {
						return onB
					}
					return hosttest.Behaviour{ReadyAfter: time.Second}
				})
				r.start(options{})
				r.hosts.Disconnect("b")
				r.write("hello", func(d *service.Desired) { d.Instances = 2 })
				r.awaitServing(20*time.Second, "hello", "hello-00001")
				r.hosts.Connect("b")
				time.Sleep(time.Minute)
				minLive := r.trackMinLive("hello-00001")
				r.write("hello", func(d *service.Desired) { d.RestartGeneration++ })
				r.within(3*time.Minute, "the restart is done", func() bool { return r.catalog("hello").ObservedGeneration == 2 })
				if n := minLive(); n < 2 {
					t.Errorf("minimum live instances = %d, want 2", n)
				}
				if rev := r.revision("hello-00001"); rev.AssignedTo("b") || len(rev.Slots) != 2 || rev.RestartGeneration != 1 {
					t.Errorf("revision = %+v, want 2 slots on host a at restart generation 1", rev)
				}
			})
		})
	}
}

func TestDrain_WaitsOnlyForReplacements(t *testing.T) {
	// Slot 0 is on host a and slot 1 on host b. Slot 2 replaces slot 0.
	for failing, wantMoved := range map[string]bool{"hello-00001.1": true, "hello-00001.2": false} {
		t.Run(failing, func(t *testing.T) {
			withCluster(t, 2, func(r *fixture) {
				r.start(options{})
				r.write("hello", func(d *service.Desired) { d.Instances = 2 })
				r.awaitServing(20*time.Second, "hello", "hello-00001")
				r.hosts.SetBehaviour(func(_ string, a workload.Assignment) hosttest.Behaviour {
					if a.Slot == failing {
						return hosttest.Behaviour{ExitAfter: time.Millisecond, NeverListens: true}
					}
					return hosttest.Behaviour{}
				})
				for _, i := range r.live("hello-00001") {
					if i.Slot == failing {
						r.hosts.Kill(i.ID)
					}
				}
				time.Sleep(time.Minute)
				r.hosts.StartShutdown("a")
				time.Sleep(5 * time.Minute)
				if moved := r.liveOn("a", "hello-00001") == 0; moved != wantMoved {
					t.Errorf("moved off host a = %t, want %t\n%s", moved, wantMoved, r.dump())
				}
			})
		})
	}
}
