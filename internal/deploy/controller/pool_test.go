package controller_test

import (
	"errors"
	"slices"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/deploy/controller"
	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
	"github.com/fairlead-platform/fairlead/internal/testutil/hosttest"
)

const pool = "mailer"

// deployPool requests a release of the pool as the API would.
func (r *fixture) deployPool(release string, instances int, handover string) {
	r.t.Helper()
	edit := service.DeployEdit{
		Template:  workload.Template{Kind: workload.PoolWorkload, Queue: "mail", Command: []string{release}, Handover: handover},
		Instances: instances, ZeroInstances: instances == 0,
	}
	var current *service.Desired
	if d, found := get[service.Desired](r, service.KindDesired.Name, pool); found {
		current = &d
	}
	next, err := service.Deploy(current, pool, edit, r.catalog(pool), list[service.Revision](r, service.KindRevision.Name, pool))
	if err != nil {
		r.t.Fatal(err)
	}
	r.write(pool, func(d *service.Desired) { *d = next })
}

func (r *fixture) scalePool(n int) {
	r.update(pool, func(d service.Desired) (service.Desired, error) { return d.Scale(n, service.Author{}) })
}

func placementOf(i fleet.Instance) fleet.Placement {
	return fleet.Placement{Host: i.Host, Service: i.Service, Revision: i.Revision, RevisionUID: i.RevisionUID, Slot: i.Slot}
}

// leasers returns the revision of each running instance that may lease tasks.
func (r *fixture) leasers(c *replica) (revisions []string) {
	for _, i := range r.hosts.Running() {
		if queue, mayLease, err := c.PoolWorker(placementOf(i)); err != nil || queue != "mail" {
			r.t.Fatalf("PoolWorker(%s) = %q, %v", i.Slot, queue, err)
		} else if mayLease {
			revisions = append(revisions, i.Revision)
		}
	}
	return revisions
}

// awaitPool waits until only n instances of the revision run, and all may lease. Meanwhile, it checks
// that no other revision than the catalog's may.
func (r *fixture) awaitPool(c *replica, d time.Duration, revision string, n int) {
	r.t.Helper()
	r.within(d, revision+" alone runs", func() bool {
		catalog, leasers := r.catalog(pool), r.leasers(c)
		if slices.ContainsFunc(leasers, func(name string) bool { return !catalog.Serves(name) }) {
			r.t.Fatalf("instances of %v may lease, but %s", leasers, catalog.TrafficSummary())
		}
		return catalog.Serves(revision) && catalog.ObservedGeneration == r.desired(pool).Generation &&
			len(leasers) == n && len(r.live(revision)) == n && len(r.hosts.Running()) == n
	})
	if _, found := get[service.Routes](r, service.KindRoutes.Name, pool); found {
		r.t.Fatal("the pool has a routes record")
	}
}

// noVerdicts is discovery's answer for instances that it does not track.
type noVerdicts struct{}

func (noVerdicts) Lookup(string, string) controller.Verdict {
	return controller.Verdict{NoEvidence: true, Reason: "unknown instance"}
}

func (noVerdicts) Changed() <-chan struct{} { return nil }

func TestPool_Lifecycle(t *testing.T) {
	for name, tc := range map[string]struct {
		gateways int
		handover string
	}{
		"no gateway":                         {},
		"unreachable gateway":                {gateways: 1},
		"exclusive":                          {handover: workload.HandoverExclusive},
		"exclusive with unreachable gateway": {gateways: 1, handover: workload.HandoverExclusive},
	} {
		t.Run(name, func(t *testing.T) {
			withCluster(t, tc.gateways, func(r *fixture) {
				c := r.start(options{warm: time.Hour, edit: func(cfg *controller.Config) { cfg.Verdicts = noVerdicts{} }})
				time.Sleep(10 * time.Second)
				if tc.gateways > 0 {
					r.gateways.Gateway("g1").Partition()
					time.Sleep(30 * time.Second)
				}
				const limit = service.CollectAfter - time.Second // a replaced revision is not kept
				r.deployPool("one", 2, tc.handover)
				r.awaitPool(c, limit, "mailer-00001", 2)
				r.deployPool("two", 3, tc.handover)
				r.awaitPool(c, limit, "mailer-00002", 3)
				if _, err := r.rollback(pool, ""); err != nil {
					t.Fatal(err)
				}
				r.awaitPool(c, limit, "mailer-00001", 3)
				r.deployPool("three", 2, tc.handover) // the rollback does not pin the pool
				r.awaitPool(c, limit, "mailer-00003", 2)

				before := r.live("mailer-00003")
				r.update(pool, func(d service.Desired) (service.Desired, error) { return d.Restart(service.Author{}), nil })
				r.awaitPool(c, time.Minute, "mailer-00003", 2)
				if after := r.live("mailer-00003"); after[0].ID == before[0].ID {
					t.Errorf("instance %s was not restarted", after[0].ID)
				}

				r.scalePool(0)
				r.awaitPool(c, limit, "mailer-00003", 0)
				if _, err := r.rollback(pool, ""); err != nil {
					t.Fatal(err)
				}
				r.awaitPool(c, limit, "mailer-00001", 0)
				if state := r.revision("mailer-00001").State; state != service.RevisionServing {
					t.Errorf("state of the active revision = %s", state)
				}
				r.deployPool("four", 0, tc.handover)
				r.awaitPool(c, limit, "mailer-00004", 0)
				r.scalePool(1)
				r.awaitPool(c, limit, "mailer-00004", 1)

				last := r.live("mailer-00004")[0]
				r.update(pool, func(d service.Desired) (service.Desired, error) { return d.Delete(service.Author{}), nil })
				r.within(limit, "the pool is deleted", func() bool {
					_, found := get[service.Desired](r, service.KindDesired.Name, pool)
					return !found && len(r.hosts.Running()) == 0
				})
				if _, _, err := c.PoolWorker(placementOf(last)); !errors.Is(err, errcode.Forbidden) {
					t.Errorf("PoolWorker of a deleted pool = %v, want Forbidden", err)
				}
			})
		})
	}
}

func TestPool_CrashingReleaseIsNotPromoted(t *testing.T) {
	for _, handover := range []string{"", workload.HandoverExclusive} {
		t.Run("handover="+handover, func(t *testing.T) {
			withCluster(t, 0, func(r *fixture) {
				r.hosts.SetBehaviour(func(_ string, a workload.Assignment) (b hosttest.Behaviour) {
					if runs(a, "two") {
						b.ExitAfter = time.Second
					}
					return b
				})
				c := r.start(options{})
				r.deployPool("one", 2, handover)
				r.awaitPool(c, 20*time.Second, "mailer-00001", 2)
				r.deployPool("two", 2, handover)
				r.within(2*time.Minute, "the deploy fails", func() bool {
					if slices.Contains(r.leasers(c), "mailer-00002") {
						t.Fatal("the crashing release may lease")
					}
					return r.deploySaga(pool).State == saga.Failed
				})
				if code := r.deploySaga(pool).Code; code != service.FailureCrashLoop || len(r.live("mailer-00001")) != 2 {
					t.Errorf("code = %s with %d old instances, want a crash loop and 2", code, len(r.live("mailer-00001")))
				}
				if alerts := c.ServiceAlerts(pool); len(alerts) > 0 {
					t.Errorf("alerts = %v", alerts)
				}
			})
		})
	}
}

func TestPool_LeavingSlotMayNotLease(t *testing.T) {
	withCluster(t, 0, func(r *fixture) {
		c := r.start(options{})
		r.deployPool("one", 2, "")
		r.awaitPool(c, 20*time.Second, "mailer-00001", 2)
		r.hosts.SetBehaviour(func(string, workload.Assignment) hosttest.Behaviour {
			return hosttest.Behaviour{CommandDelay: 5 * time.Second}
		})
		r.scalePool(1)
		r.within(4*time.Second, "a running instance may not lease", func() bool {
			return len(r.hosts.Running()) == 2 && len(r.leasers(c)) == 1
		})
	})
}

func TestPool_CrashLoopRaisesAlert(t *testing.T) {
	withCluster(t, 0, func(r *fixture) {
		c := r.start(options{})
		r.deployPool("one", 1, "")
		r.awaitPool(c, 20*time.Second, "mailer-00001", 1)
		r.hosts.SetBehaviour(func(string, workload.Assignment) hosttest.Behaviour {
			return hosttest.Behaviour{ExitAfter: time.Second, EarlyExits: 5}
		})
		r.hosts.Kill(r.live("mailer-00001")[0].ID)
		r.within(2*time.Minute, "the pool has an alert", func() bool {
			alerts := c.ServiceAlerts(pool)
			return len(alerts) == 1 && alerts[0].Reason == "CrashLoop"
		})
	})
}

func TestMayStillRun_EndsAfterTheStopTime(t *testing.T) {
	for _, newLeader := range []bool{false, true} {
		withCluster(t, 1, func(r *fixture) {
			c := r.start(options{})
			r.deploy("hello", "one")
			r.awaitServing(10*time.Second, "hello", "hello-00001")
			p := placementOf(r.live("hello-00001")[0])
			expect := func(when string, want bool) {
				if got, err := c.MayStillRun(p); got != want || err != nil {
					t.Errorf("%s (new leader: %t): %t, %v", when, newLeader, got, err)
				}
			}
			time.Sleep(time.Hour)
			expect("assigned", true)
			r.scaleTo("hello", 0)
			if time.Sleep(10 * time.Second); newLeader {
				c.stop()
				c = r.start(options{})
			}
			time.Sleep(20 * time.Second)
			expect("stopping", true)
			time.Sleep(time.Hour)
			expect("stopped", false)
		})
	}
}

func TestPool_FallbackMustHaveDoneItsTasks(t *testing.T) {
	for name, tc := range map[string]struct {
		done, failed int // by the second revision
		want         string
	}{
		"no results":     {want: "mailer-00001"},
		"a few failures": {failed: 5, want: "mailer-00001"},
		"successes":      {done: 5, want: "mailer-00002"},
	} {
		t.Run(name, func(t *testing.T) {
			withCluster(t, 0, func(r *fixture) {
				c := r.start(options{warm: time.Hour})
				release := func(name, revision string, done, failed int) {
					r.deployPool(name, 1, "")
					r.awaitPool(c, time.Minute, revision, 1)
					if got := r.catalog(pool).Rollout.Baseline; name == "three" && got != tc.want {
						t.Errorf("the announced fallback is %s, want %s", got, tc.want)
					}
					time.Sleep(5 * time.Second)
					for i := range done + failed {
						c.RecordPoolTask(placementOf(r.live(revision)[0]), i < failed)
					}
					time.Sleep(5 * time.Second)
				}
				release("one", "mailer-00001", 20, 0)
				release("two", "mailer-00002", tc.done, tc.failed)
				release("three", "mailer-00003", 0, 20)
				r.within(time.Minute, "the pool is rolled back", func() bool { return r.catalog(pool).Serves(tc.want) })
			})
		})
	}
}
