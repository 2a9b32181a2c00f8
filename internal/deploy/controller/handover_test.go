package controller_test

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/alert"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/internal/testutil/hosttest"
)

// deployShared requests a release with a shared request group.
func (r *fixture) deployShared(name, release string) {
	r.write(name, func(d *service.Desired) { d.Template.Command, d.Template.Group = []string{release}, "workers" })
}

// deployExclusive requests a release with an exclusive handover.
func (r *fixture) deployExclusive(name, release string) {
	r.write(name, func(d *service.Desired) {
		d.Template.Command, d.Template.Handover, d.Template.ReadyTimeout = []string{release}, workload.HandoverExclusive, 10*time.Second
	})
}

// forbidMixedRevisions fails the test if two revisions of the service run concurrently before stop is
// called.
func (r *fixture) forbidMixedRevisions(name string) (stop func()) {
	done, finished := make(chan struct{}), make(chan struct{})
	go func() {
		defer close(finished)
		for {
			revisions := map[string]bool{}
			for _, i := range r.hosts.Running() {
				if i.Service == name {
					revisions[i.Revision] = true
				}
			}
			if len(revisions) > 1 {
				r.t.Errorf("two revisions run at once: %v", revisions)
				return
			}
			select {
			case <-done:
				return
			case <-r.finished:
				return
			case <-time.After(5 * time.Millisecond):
			}
		}
	}()
	return func() { close(done); <-finished }
}

func TestSharedGroup_HandoverIsAtomic(t *testing.T) {
	withCluster(t, 2, func(r *fixture) {
		var plans []service.Routes
		p := &faultStore{}
		c := r.start(options{wrap: func(s store.Store) store.Store { p.Store = s; return p }})
		p.kill = c.cancel
		r.deployShared("hello", "one")
		r.awaitServing(10*time.Second, "hello", "hello-00001")
		one, two := r.forbidOutage("hello", "g1"), r.forbidOutage("hello", "g2")
		p.hook = func(_ int, a store.Transaction) {
			if writes(service.KindRoutes.Name, "hello")(a) {
				routes, _ := get[service.Routes](r, service.KindRoutes.Name, "hello")
				plans = append(plans, routes)
			}
		}
		r.deployShared("hello", "two")
		r.within(2*time.Second, "both revisions run", func() bool { return len(r.live("hello-00001")) == 1 && len(r.live("hello-00002")) == 1 })
		r.awaitServing(10*time.Second, "hello", "hello-00002")
		one()
		two()
		if len(plans) != 1 {
			t.Fatalf("route table changes = %d, want 1", len(plans))
		}
		if s := plans[0].Current.Splits; len(s) != 1 || s[0].Group != "hello.workers" || fmt.Sprint(s[0].Allowed) != "[hello-00002]" || s[0].Hold {
			t.Errorf("splits = %+v, want the group assigned to hello-00002", s)
		}
		if a := r.revision("hello-00001").RequestGroup(); a != r.revision("hello-00002").RequestGroup() {
			t.Errorf("the groups differ: %s", a)
		}
	})
}

func TestSharedGroup_CannotSplitTraffic(t *testing.T) {
	withCluster(t, 1, func(r *fixture) {
		c := r.start(options{warm: time.Hour})
		r.deployShared("hello", "one")
		r.awaitServing(10*time.Second, "hello", "hello-00001")
		r.deployShared("hello", "two")
		r.awaitServing(10*time.Second, "hello", "hello-00002")
		stop := r.forbidOutage("hello", "g1")
		r.write("hello", func(d *service.Desired) {
			d.Traffic = []service.Target{{Revision: "hello-00001", Percent: 50}, {Percent: 50}}
		})
		r.within(5*time.Second, "manual action is requested", func() bool {
			return strings.Contains(c.NeedsOperator("hello"), "share request group hello.workers")
		})
		if problem := r.inconsistency("hello"); problem != "" || service.Primary(r.catalog("hello").Traffic) != "hello-00002" {
			t.Errorf("%s: %+v", problem, r.catalog("hello"))
		}
		stop()
	})
}

func TestExclusive_StopsOldBeforeStartingNew(t *testing.T) {
	withCluster(t, 2, func(r *fixture) {
		r.start(options{warm: time.Hour})
		r.deployExclusive("hello", "one")
		r.awaitServing(10*time.Second, "hello", "hello-00001")
		r.hosts.SetBehaviour(func(_ string, a workload.Assignment) hosttest.Behaviour {
			return hosttest.Behaviour{DrainFor: 2 * time.Second}
		})
		stopOverlapCheck := r.forbidMixedRevisions("hello")
		one, two := r.forbidOutage("hello", "g1"), r.forbidOutage("hello", "g2")
		r.deployExclusive("hello", "two")
		r.within(time.Second, "requests are queued", func() bool {
			route, _ := r.gateways.Gateway("g2").Table().Route("hello")
			return len(route.Splits) == 1 && route.Splits[0].Hold
		})
		if len(r.hosts.Running()) != 1 {
			t.Error("want only the draining instance to be running")
		}
		r.awaitServing(20*time.Second, "hello", "hello-00002")
		if route, _ := r.gateways.Gateway("g1").Table().Route("hello"); route.Splits[0].Hold {
			t.Error("requests are still queued")
		}
		r.within(time.Minute, "the old revision is retired and not warm", func() bool {
			return r.revision("hello-00001").State == service.RevisionRetired && r.catalog("hello").Warm == ""
		})
		one()
		two()
		// A rollback is exclusive too.
		if choice, err := r.rollback("hello", ""); err != nil || choice.Warm {
			t.Fatalf("%+v, %v", choice, err)
		}
		r.awaitPrimary(30*time.Second, "hello", "hello-00001")
		stopOverlapCheck()
	})
}

func TestExclusive_FailureRestartsOldRevision(t *testing.T) {
	withCluster(t, 1, func(r *fixture) {
		makeReleaseTwoUnready(r)
		r.start(options{})
		r.write("hello", func(d *service.Desired) {
			d.Template.Command, d.Template.Handover, d.Instances = []string{"one"}, workload.HandoverExclusive, 3
		})
		r.awaitServing(10*time.Second, "hello", "hello-00001")
		stopOverlapCheck := r.forbidMixedRevisions("hello")
		r.deployExclusive("hello", "two")
		r.within(30*time.Second, "the deploy reaches the ready step", func() bool { return r.deploySaga("hello").CurrentStep() == "ready" })
		r.within(time.Minute, "the attempt fails", func() bool { return r.deploySaga("hello").State == saga.Failed })
		if s := r.deploySaga("hello"); s.FailedStep != "ready" {
			t.Errorf("%+v", s)
		}
		if problem := r.inconsistency("hello"); problem != "" || r.catalog("hello").Latest != "hello-00001" {
			t.Errorf("after the failure: %s", problem)
		}
		if n := len(r.live("hello-00001")); n != 3 {
			t.Errorf("live instances after the failure = %d, want 3", n)
		}
		if route, _ := r.gateways.Gateway("g1").Table().Route("hello"); route.Splits[0].Hold {
			t.Error("requests are still queued")
		}
		r.hosts.SetBehaviour(func(string, workload.Assignment) hosttest.Behaviour { return hosttest.Behaviour{} })
		r.retry("hello")
		r.awaitServing(2*time.Minute, "hello", "hello-00003")
		stopOverlapCheck()
	})
}

func TestExclusive_BlockedByUnreachableGateway(t *testing.T) {
	withCluster(t, 2, func(r *fixture) {
		r.start(options{})
		r.deployExclusive("hello", "one")
		r.awaitServing(10*time.Second, "hello", "hello-00001")
		stopOverlapCheck, one, two := r.forbidMixedRevisions("hello"), r.forbidOutage("hello", "g1"), r.forbidOutage("hello", "g2")
		r.gateways.Gateway("g2").Partition()
		time.Sleep(6 * time.Second)
		first := r.live("hello-00001")[0].ID
		r.deployExclusive("hello", "two")
		r.within(time.Minute, "the attempt fails", func() bool { return r.deploySaga("hello").State == saga.Waiting })
		for _, e := range list[alert.Event](r, alert.KindEvent.Name, "hello") {
			if strings.Contains(e.Text, "requests queued") {
				t.Errorf("the handover started: %s", e.Text)
			}
		}
		if s := r.deploySaga("hello"); !strings.Contains(s.Error, "gateway g2 is unreachable") {
			t.Errorf("error = %q, want the unreachable gateway", s.Error)
		}
		if now := r.live("hello-00001"); len(now) != 1 || now[0].ID != first {
			t.Error("the old instance was stopped")
		}
		r.gateways.Gateway("g2").Heal()
		r.awaitServing(2*time.Minute, "hello", "hello-00002")
		stopOverlapCheck()
		one()
		two()
	})
}

func TestExclusive_BlockedByUnreachableHost(t *testing.T) {
	withCluster(t, 1, func(r *fixture) {
		c := r.start(options{})
		r.deployExclusive("hello", "one")
		r.awaitServing(10*time.Second, "hello", "hello-00001")
		offline := r.live("hello-00001")[0].Host
		r.admit(c, offline)
		r.hosts.Crash(offline)
		time.Sleep(time.Minute)
		stopOverlapCheck, one := r.forbidMixedRevisions("hello"), r.forbidOutage("hello", "g1")
		r.deployExclusive("hello", "two")
		time.Sleep(time.Minute)
		for _, e := range list[alert.Event](r, alert.KindEvent.Name, "hello") {
			if strings.Contains(e.Text, "requests queued") {
				t.Errorf("the handover started: %s", e.Text)
			}
		}
		if s := r.deploySaga("hello"); s.Code != service.FailureHostUnreachable || !strings.Contains(s.Error, "fairlead cluster hosts retire "+offline) {
			t.Errorf("error = %q, want a hint to retire the host", s.Error)
		}
		stopOverlapCheck()
		one()
		r.hosts.PowerOff(offline)
		if err := c.RetireHost(r.t.Context(), offline); err != nil {
			t.Fatal(err)
		}
		r.awaitServing(15*time.Minute, "hello", "hello-00002")
	})
}

func TestExclusive_RejectsDeployWithoutTraffic(t *testing.T) {
	withCluster(t, 1, func(r *fixture) {
		r.start(options{})
		r.deployExclusive("hello", "one")
		r.awaitServing(10*time.Second, "hello", "hello-00001")
		stopOverlapCheck := r.forbidMixedRevisions("hello")
		r.write("hello", func(d *service.Desired) {
			d.Template.Command, d.Traffic = []string{"two"}, []service.Target{{Revision: "hello-00001", Percent: 100}}
		})
		r.within(10*time.Second, "the attempt fails", func() bool { return r.deploySaga("hello").State == saga.Waiting })
		if s := r.deploySaga("hello"); s.FailedStep != "install" || !strings.Contains(s.Error, "hello-00001 cannot run at the same time") {
			t.Errorf("%+v", s)
		}
		stopOverlapCheck()
	})
}

func TestExclusive_PauseDoesNotLeaveRequestsQueued(t *testing.T) {
	withCluster(t, 1, func(r *fixture) {
		r.start(options{})
		r.deployExclusive("hello", "one")
		r.awaitServing(10*time.Second, "hello", "hello-00001")
		r.deployExclusive("hello", "two")
		r.within(10*time.Second, "the deploy reaches the ready step", func() bool { return r.deploySaga("hello").CurrentStep() == "ready" })
		r.update("hello", service.Pause)
		r.awaitPrimary(10*time.Second, "hello", "hello-00002")
	})
}

func TestExclusive_DeleteDuringHandover(t *testing.T) {
	withCluster(t, 1, func(r *fixture) {
		r.start(options{})
		r.deployExclusive("hello", "one")
		r.awaitServing(10*time.Second, "hello", "hello-00001")
		stopOverlapCheck := r.forbidMixedRevisions("hello")
		r.deployExclusive("hello", "two")
		r.within(10*time.Second, "the deploy reaches the ready step", func() bool { return r.deploySaga("hello").CurrentStep() == "ready" })
		r.delete("hello")
		r.within(2*time.Minute, "the service is deleted", func() bool { return r.recordCount("hello") == 0 && len(r.hosts.Running()) == 0 })
		stopOverlapCheck()
	})
}

// A host that loses the leader undoes a failing handover by itself. However and whenever the leader returns, it
// must keep the restored process, and must not try the release again.
func TestExclusive_LeaderAcceptsAnUndoneHandover(t *testing.T) {
	for _, stage := range []string{"old instance stopping", "new instance starting"} {
		for _, outage := range []time.Duration{10 * time.Second, 70 * time.Second, 10 * time.Minute} {
			for _, newLeader := range []bool{false, true} {
				t.Run(fmt.Sprint(stage, "/", outage, "/new leader ", newLeader), func(t *testing.T) {
					withCluster(t, 1, func(r *fixture) {
						r.hosts.SetBehaviour(func(_ string, a workload.Assignment) hosttest.Behaviour {
							return hosttest.Behaviour{NeverListens: runs(a, "two"), DrainFor: 2 * time.Second}
						})
						c := r.start(options{})
						r.deployExclusive("hello", "one")
						r.awaitServing(10*time.Second, "hello", rev1)
						host := r.live(rev1)[0].Host
						r.deployExclusive("hello", "two")
						if time.Sleep(time.Second); stage == "new instance starting" {
							time.Sleep(5 * time.Second)
						}
						if r.hosts.Disconnect(host); newLeader {
							c.stop()
						}
						time.Sleep(5 * time.Second)
						r.hosts.UndoHandovers(host)
						time.Sleep(outage)
						restored := r.hosts.Running()
						if len(restored) != 1 || restored[0].Revision != rev1 {
							t.Fatalf("running: %+v, want only %s", restored, rev1)
						}
						if r.hosts.Connect(host); newLeader {
							r.start(options{})
						}
						r.within(8*time.Second, "requests flow again", func() bool {
							route, _ := r.gateways.Gateway("g1").Table().Route("hello")
							return !route.Held() && r.inconsistency("hello") == ""
						})
						time.Sleep(15 * time.Minute)
						if s := r.deploySaga("hello"); s.State != saga.Failed || s.Code != service.FailureNotReady || s.Attempt != 1 {
							t.Errorf("saga = %+v, want one attempt that failed with NotReady", s)
						}
						if got := r.hosts.Running(); len(got) != 1 || got[0].ID != restored[0].ID {
							t.Errorf("running: %+v, want only %s", got, restored[0].ID)
						}
						r.deployExclusive("hello", "three")
						r.awaitServing(15*time.Second, "hello", rev3)
					})
				})
			}
		}
	}
}

// Each attempt of an exclusive deploy is an outage, so a gap in its host's reports is no reason for another.
func TestExclusive_SilentHostDoesNotCauseARetry(t *testing.T) {
	for name, tc := range map[string]struct {
		release     hosttest.Behaviour
		from, until time.Duration
		want        saga.State
	}{
		"during the wait":         {hosttest.Behaviour{NeverListens: true}, 10 * time.Second, 30 * time.Second, saga.Failed},
		"at the timeout":          {hosttest.Behaviour{NeverListens: true}, 45 * time.Second, 65 * time.Second, saga.Failed},
		"live only on its return": {hosttest.Behaviour{ReadyAfter: 67 * time.Second}, 45 * time.Second, 65 * time.Second, saga.Done},
		"while it became ready":   {hosttest.Behaviour{ReadyAfter: 50 * time.Second}, 45 * time.Second, 65 * time.Second, saga.Done},
	} {
		t.Run(name, func(t *testing.T) {
			withCluster(t, 1, func(r *fixture) {
				r.hosts.SetBehaviour(func(_ string, a workload.Assignment) (b hosttest.Behaviour) {
					if runs(a, "two") {
						return tc.release
					}
					return b
				})
				r.start(options{})
				r.deployExclusive("hello", "one")
				r.awaitServing(10*time.Second, "hello", rev1)
				host := r.live(rev1)[0].Host
				r.write("hello", func(d *service.Desired) { d.Template.Command, d.Template.ReadyTimeout = []string{"two"}, time.Minute })
				time.Sleep(tc.from)
				r.hosts.Disconnect(host)
				time.Sleep(tc.until - tc.from)
				r.hosts.Connect(host)
				time.Sleep(10 * time.Minute)
				if s := r.deploySaga("hello"); s.State != tc.want || s.Attempt != 1 || r.inconsistency("hello") != "" {
					t.Errorf("saga = %+v, want one attempt that ends as %s; %s", s, tc.want, r.inconsistency("hello"))
				}
			})
		})
	}
}

// The new revision may have migrated the data, so only its own failure may bring the old one back.
func TestExclusive_SilenceDoesNotUndoAHandover(t *testing.T) {
	for _, command := range []string{"deploy", "rollback"} {
		for _, outage := range []time.Duration{0, 2 * time.Second, 15 * time.Second, 70 * time.Second, 10 * time.Minute} {
			for _, newLeader := range []bool{false, true} {
				t.Run(fmt.Sprint(command, "/", outage, "/new leader ", newLeader), func(t *testing.T) {
					withCluster(t, 2, func(r *fixture) {
						c := r.start(options{})
						r.deployExclusive("hello", "one")
						r.awaitServing(10*time.Second, "hello", rev1)
						target := rev2
						r.deployExclusive("hello", "two")
						if command == "rollback" {
							r.awaitServing(20*time.Second, "hello", rev2)
							target = rev1
							r.rollback("hello", rev1)
						}
						r.within(20*time.Second, "the new process runs", func() bool { return len(r.live(target)) == 1 })
						started := r.live(target)[0]
						if r.hosts.Disconnect(started.Host); newLeader {
							c.stop()
							r.start(options{})
						}
						time.Sleep(outage)
						r.hosts.Connect(started.Host)
						r.awaitServing(15*time.Second, "hello", target)
						time.Sleep(15 * time.Minute)
						if got := r.hosts.Running(); len(got) != 1 || got[0].ID != started.ID || r.inconsistency("hello") != "" {
							t.Errorf("running: %+v, want only %s; %s", got, started.ID, r.inconsistency("hello"))
						}
					})
				})
			}
		}
	}
}
