package controller_test

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
	"github.com/fairlead-platform/fairlead/internal/testutil/hosttest"
)

func (r *fixture) restart(name string) {
	r.update(name, func(d service.Desired) (service.Desired, error) {
		return d.Restart(service.Author{}), nil
	})
}

func (r *fixture) scaleTo(name string, n int) {
	r.update(name, func(d service.Desired) (service.Desired, error) {
		return d.Scale(n, service.Author{})
	})
}

// startExclusive deploys n slow-draining instances of the exclusive service "solo".
func (r *fixture) startExclusive(n int) *replica {
	r.hosts.SetBehaviour(func(string, workload.Assignment) hosttest.Behaviour {
		return hosttest.Behaviour{ReadyAfter: time.Second, DrainFor: 8 * time.Second}
	})
	c := r.start(options{})
	r.write("solo", func(d *service.Desired) {
		d.Template.Handover, d.Instances = workload.HandoverExclusive, n
	})
	r.awaitServing(10*time.Second, "solo", "solo-00001")
	r.admit(c, "a")
	r.admit(c, "b")
	return c
}

// forbidOverlap fails the test if "solo" ever has more than n processes, or processes of two
// revisions or restart generations.
func (r *fixture) forbidOverlap(n int) (stop func()) {
	return r.poll(func() {
		all := r.hosts.Running()
		mixed := slices.ContainsFunc(all, func(i fleet.Instance) bool {
			return i.Revision != all[0].Revision || i.RestartGeneration != all[0].RestartGeneration
		})
		if (mixed || len(all) > n) && !r.t.Failed() {
			r.t.Errorf("old and new processes overlap: %+v", all)
		}
	})
}

func TestExclusive_OperationsNeverOverlapProcesses(t *testing.T) {
	loseHost := func(r *fixture, c *replica, host string) {
		r.hosts.Crash(host) // its processes keep running
		time.Sleep(time.Minute)
		if c.NeedsOperator("solo") == "" {
			r.t.Error("no alert for the lost host")
		}
	}
	operations := map[string]func(r *fixture, c *replica, host string, n int){
		"restart": func(r *fixture, _ *replica, _ string, _ int) { r.restart("solo") },
		"restart on a read-only disk": func(r *fixture, _ *replica, host string, _ int) {
			r.hosts.SetUnschedulable(host, "read-only file system")
			time.Sleep(time.Second)
			r.restart("solo")
			r.within(time.Minute, "the instances have left the host", func() bool {
				return !slices.ContainsFunc(r.hosts.Running(), func(i fleet.Instance) bool { return i.Host == host })
			})
		},
		"two restarts": func(r *fixture, _ *replica, _ string, _ int) {
			r.restart("solo")
			time.Sleep(time.Second)
			r.restart("solo")
		},
		"aborted restart": func(r *fixture, _ *replica, _ string, _ int) {
			r.restart("solo")
			time.Sleep(time.Second)
			if err := r.abort("solo"); err != nil {
				r.t.Error(err)
			}
		},
		"deploy during a restart": func(r *fixture, _ *replica, _ string, _ int) {
			r.restart("solo")
			time.Sleep(time.Second)
			r.deployExclusive("solo", "two")
		},
		"edit during a host shutdown": func(r *fixture, _ *replica, host string, n int) {
			r.hosts.StartShutdown(host)
			time.Sleep(time.Second)
			r.scaleTo("solo", n)
		},
		"scale down and up": func(r *fixture, _ *replica, _ string, n int) {
			r.scaleTo("solo", 1)
			time.Sleep(time.Second)
			r.scaleTo("solo", n)
		},
		"traffic to the previous revision": func(r *fixture, _ *replica, _ string, _ int) {
			r.deployExclusive("solo", "two")
			r.awaitServing(time.Minute, "solo", "solo-00002")
			r.traffic("solo", service.Target{Revision: "solo-00001", Percent: 100})
		},
		"lost host returns": func(r *fixture, c *replica, host string, _ int) {
			loseHost(r, c, host)
			r.hosts.Connect(host)
		},
		"lost host is retired": func(r *fixture, c *replica, host string, _ int) {
			loseHost(r, c, host)
			r.hosts.PowerOff(host)
			if err := c.RetireHost(r.t.Context(), host); err != nil {
				r.t.Error(err)
			}
		},
		"deploy by a leader that never saw the host": func(r *fixture, c *replica, host string, _ int) {
			r.hosts.Crash(host)
			c.stop()
			r.hosts.Forget(host)
			r.start(options{})
			time.Sleep(40 * time.Second)
			r.deployExclusive("solo", "two")
			time.Sleep(20 * time.Second)
			r.hosts.Connect(host)
		},
	}
	for name, operation := range operations {
		for _, n := range []int{1, 3} {
			t.Run(fmt.Sprintf("%s/%d", name, n), func(t *testing.T) {
				withCluster(t, 1, func(r *fixture) {
					c := r.startExclusive(n)
					defer r.forbidOverlap(n)()
					operation(r, c, r.live("solo-00001")[0].Host, n)
					time.Sleep(30 * time.Second)
					r.within(time.Minute, "the service recovers", func() bool {
						return len(r.processesOf("solo")) == n && !r.queueing("solo", "g1") &&
							r.inconsistency("solo") == "" &&
							r.catalog("solo").ObservedGeneration == r.desired("solo").Generation
					})
				})
			})
		}
	}
}

func TestExclusive_RestartQueuesRequestsAndKeepsTheHost(t *testing.T) {
	withCluster(t, 1, func(r *fixture) {
		r.startExclusive(1)
		old := r.live("solo-00001")[0]
		defer r.forbidOutage("solo", "g1")()
		r.restart("solo")
		r.within(time.Second, "requests are queued", func() bool { return r.queueing("solo", "g1") })
		r.within(15*time.Second, "the restart completes", func() bool {
			return r.saga("solo", service.WorkRestart).State == saga.Done
		})
		now := r.live("solo-00001")
		if len(now) != 1 || now[0].ID == old.ID || now[0].Host != old.Host || r.queueing("solo", "g1") {
			t.Errorf("instances after the restart = %+v, before = %+v", now, old)
		}
	})
}

// The store is all that a new leader knows of a silent host.
func TestExclusive_NewLeaderKnowsOfAProcessThatDrainsOnASilentHost(t *testing.T) {
	deploy := func(r *fixture) { r.deployExclusive("solo", "two") }
	for name, tc := range map[string]struct {
		instances     int
		before, after func(r *fixture) // the loss of the host
	}{
		"deploy":         {instances: 2, before: deploy},
		"restart":        {instances: 2, before: func(r *fixture) { r.restart("solo") }},
		"drain":          {instances: 1, before: func(r *fixture) { r.hosts.StartShutdown(r.live("solo-00001")[0].Host) }},
		"scale down":     {instances: 2, before: func(r *fixture) { r.scaleTo("solo", 1) }, after: deploy},
		"stop and start": {instances: 1, before: func(r *fixture) { r.scaleTo("solo", 0) }, after: func(r *fixture) { r.scaleTo("solo", 1) }},
	} {
		t.Run(name, func(t *testing.T) {
			withCluster(t, 1, func(r *fixture) {
				c := r.startExclusive(tc.instances)
				tc.before(r)
				var old fleet.Instance
				r.within(5*time.Second, "a process drains", func() bool {
					all := r.hosts.Running()
					i := slices.IndexFunc(all, func(i fleet.Instance) bool { return i.State == fleet.InstanceDraining })
					old = all[max(i, 0)]
					return i >= 0
				})
				r.hosts.Crash(old.Host) // nothing ends its processes now
				c.stop()
				r.hosts.Forget(old.Host)
				known := r.hosts.Running()
				c = r.start(options{})
				if tc.after != nil {
					tc.after(r)
				}
				stop := r.poll(func() {
					for _, i := range r.hosts.Running() {
						if !slices.ContainsFunc(known, func(k fleet.Instance) bool { return k.ID == i.ID }) && !t.Failed() {
							t.Errorf("%s started while %s may still run", i.Slot, old.Slot)
						}
					}
				})
				time.Sleep(2 * time.Minute)
				stop()
				r.hosts.PowerOff(old.Host)
				if err := c.RetireHost(r.t.Context(), old.Host); err != nil {
					t.Fatal(err)
				}
				r.within(2*time.Minute, "the service recovers", func() bool { return !r.queueing("solo", "g1") && r.inconsistency("solo") == "" })
			})
		})
	}
}

func TestExclusive_PlatformFailureInterruptsOnlyOnce(t *testing.T) {
	for _, kind := range []string{service.WorkDeploy, service.WorkTraffic} {
		t.Run(kind, func(t *testing.T) {
			withCluster(t, 1, func(r *fixture) {
				r.start(options{})
				r.deployExclusive("hello", "one")
				r.awaitServing(10*time.Second, "hello", rev1)
				serving, next := rev1, rev3
				if kind == service.WorkDeploy {
					r.breakRelease("two", hostError)
				}
				if r.deployExclusive("hello", "two"); kind == service.WorkTraffic {
					r.awaitServing(20*time.Second, "hello", rev2)
					r.breakRelease("one", hostError)
					r.rollback("hello", rev1)
					serving, next = rev2, rev1
				}
				r.awaitFailure(2*time.Minute, kind, saga.Failed, service.FailureHandoverUndone)
				restored := r.live(serving)
				time.Sleep(15 * time.Minute)
				if now := r.live(serving); len(now) != 1 || len(restored) != 1 || now[0].ID != restored[0].ID {
					t.Errorf("live: %+v, want the restored %+v", now, restored)
				}
				r.breakRelease("none", hostError)
				r.retry("hello")
				r.awaitPrimary(time.Minute, "hello", next)
			})
		})
	}
}

func TestExclusive_UndoLeavesAHostWhoseDiskHasFailed(t *testing.T) {
	withCluster(t, 1, func(r *fixture) {
		r.start(options{})
		r.deployExclusive("hello", "one")
		r.awaitServing(10*time.Second, "hello", rev1)
		first := r.live(rev1)[0]
		r.hosts.SetBehaviour(func(host string, a workload.Assignment) hosttest.Behaviour {
			if a.Slot != "" && (host == first.Host || a.Revision == rev2) {
				return hosttest.Behaviour{RejectReason: "read-only file system", RejectCode: errcode.Exhausted}
			}
			return hosttest.Behaviour{}
		})
		r.deployExclusive("hello", "two")
		time.Sleep(5 * time.Second)
		r.hosts.SetUnschedulable(first.Host, "read-only file system")
		r.within(3*time.Minute, "the old revision runs elsewhere", func() bool {
			live := r.live(rev1)
			return len(live) == 1 && live[0].Host != first.Host
		})
	})
}
