package controller_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
	"github.com/fairlead-platform/fairlead/internal/testutil/hosttest"
)

func (r *rolloutFixture) scaleTo(n int) {
	r.update("hello", func(d service.Desired) (service.Desired, error) { return d.Scale(n, service.Author{}) })
}

func TestStopped_RunsNothingUntilItIsStarted(t *testing.T) {
	type step = func(*rolloutFixture)
	release := func(s service.Strategy, wait time.Duration) step {
		return func(r *rolloutFixture) { r.release("two", s); time.Sleep(wait) }
	}
	canary := service.Strategy{Canary: []int{50}, StepDuration: time.Minute}
	exclusive := func(d *service.Desired) { d.Template.Handover = workload.HandoverExclusive }
	slowRelease := func(r *rolloutFixture) {
		r.hosts.SetBehaviour(func(string, workload.Assignment) hosttest.Behaviour {
			return hosttest.Behaviour{ReadyAfter: 10 * time.Second}
		})
		release(service.Strategy{}, 3*time.Second)(r)
	}
	// unseen requests a release that the worker first sees together with the stop.
	unseen := func(s service.Strategy) step {
		return func(r *rolloutFixture) {
			r.leader.stop()
			r.release("two", s)
			r.scaleTo(0)
			r.startLeader()
		}
	}
	for name, tc := range map[string]struct {
		edit          func(*service.Desired)
		before, while step
		serves        string
		watched       bool // it still awaits verification when the service is started
	}{
		"at rest":   {serves: rev1},
		"exclusive": {edit: exclusive, serves: rev1},
		"asleep": {
			edit: func(d *service.Desired) { d.Autoscaling = service.Autoscaling{Max: 3, IdleTimeout: 10 * time.Second} },
			before: func(r *rolloutFixture) {
				r.gateways.Gateway("g1").SetConnectedHosts("a", "b")
				r.within(2*time.Minute, "the service sleeps", func() bool { return len(r.live(rev1)) == 0 })
			}, serves: rev1,
		},
		"crash loop": {before: func(r *rolloutFixture) {
			r.hosts.SetBehaviour(func(string, workload.Assignment) hosttest.Behaviour {
				return hosttest.Behaviour{ExitAfter: time.Millisecond}
			})
			r.scaleTo(3)
			time.Sleep(20 * time.Second)
		}, serves: rev1},
		"with a standby":    {before: release(service.Strategy{}, 20*time.Second), serves: rev2, watched: true},
		"during a deploy":   {before: slowRelease, serves: rev2, watched: true},
		"during a handover": {edit: exclusive, before: slowRelease, serves: rev2},
		"during a canary":   {before: release(canary, 20*time.Second), serves: rev2, watched: true},
		"with a surge limit": {
			before: release(service.Strategy{Canary: []int{50}, StepDuration: time.Minute, MaxSurge: "1"}, 20*time.Second), serves: rev2, watched: true,
		},
		"before a deploy": {before: unseen(service.Strategy{}), serves: rev2, watched: true},
		"before a canary": {before: unseen(canary), serves: rev2, watched: true},
		"before a surge":  {before: unseen(service.Strategy{MaxSurge: "1"}), serves: rev2, watched: true},
		"during a check": {before: func(r *rolloutFixture) {
			release(service.Strategy{}, 20*time.Second)(r)
			r.set(rolloutHealth{undecided: true})
			r.awaitShare(time.Minute, rev1, 10)
		}, while: func(r *rolloutFixture) { r.set(rolloutHealth{}) }, serves: rev2, watched: true},
		"deploy":           {while: release(service.Strategy{}, 0), serves: rev2, watched: true},
		"exclusive deploy": {edit: exclusive, while: release(service.Strategy{}, 0), serves: rev2},
		"canary":           {while: release(canary, 0), serves: rev2, watched: true},
		"rollback": {before: release(service.Strategy{}, 10*time.Minute), while: func(r *rolloutFixture) {
			revs := list[service.Revision](r.fixture, service.KindRevision.Name, "hello")
			r.update("hello", func(d service.Desired) (service.Desired, error) {
				return service.Rollback(d, r.catalog("hello"), service.RollbackChoice{Revision: rev1}, revs), nil
			})
		}, serves: rev1},
		"new leader": {while: func(r *rolloutFixture) { r.leader.stop(); r.startLeader() }, serves: rev1},
	} {
		t.Run(name, func(t *testing.T) {
			withRollout(t, 2, tc.edit, func(r *rolloutFixture) {
				refused := func() bool { return r.share(rev1)+r.share(rev2) == 0 }
				if tc.before != nil {
					tc.before(r)
				}
				r.scaleTo(0)
				r.within(time.Second, "the gateway refuses requests", refused)
				r.within(30*time.Second, "every process has exited", func() bool { return len(r.hosts.Running()) == 0 })
				if tc.while != nil {
					tc.while(r)
				}
				for range 2 * watchPeriod / time.Second {
					if time.Sleep(time.Second); len(r.hosts.Running()) > 0 || !refused() {
						t.Fatalf("the service is not stopped\n%s", r.dump())
					}
				}
				c := r.catalog("hello")
				if alerts := r.leader.ServiceAlerts("hello"); len(alerts) > 0 || c.ObservedGeneration != r.desired("hello").Generation {
					t.Errorf("alerts = %v, and generation %d is applied\n%s", alerts, c.ObservedGeneration, r.dump())
				}

				r.hosts.SetBehaviour(func(string, workload.Assignment) hosttest.Behaviour { return hosttest.Behaviour{} })
				r.scaleTo(2)
				time.Sleep(20 * time.Second)
				if c := r.catalog("hello"); tc.watched && (!c.Rollout.Active() || c.Verified == rev2) {
					t.Errorf("%s was judged while it was stopped: %+v", rev2, c.Rollout)
				}
				r.awaitShare(10*time.Minute, tc.serves, 100)
				if n := len(r.live(tc.serves)); n != 2 || r.revision(tc.serves).State != service.RevisionServing {
					t.Errorf("%s has %d instances after the start\n%s", tc.serves, n, r.dump())
				}
			})
		})
	}
}

func TestStopped_AtAnyMomentOfARollout(t *testing.T) {
	for name, s := range map[string]service.Strategy{
		"default": {}, "surge": {MaxSurge: "1"}, "canary": {Canary: []int{50}, StepDuration: 10 * time.Second},
		"canary with a surge": {Canary: []int{50}, StepDuration: 10 * time.Second, MaxSurge: "1"},
	} {
		for _, bad := range []string{"", rev2} {
			for after := time.Duration(0); after < 40*time.Second; after += 3 * time.Second {
				t.Run(fmt.Sprintf("%s/bad=%s/%s", name, bad, after), func(t *testing.T) {
					withRollout(t, 3, nil, func(r *rolloutFixture) {
						r.set(rolloutHealth{bad: bad})
						r.release("two", s)
						time.Sleep(after)
						r.scaleTo(0)
						r.within(time.Minute, "every process has exited", func() bool { return len(r.hosts.Running()) == 0 })
						time.Sleep(30 * time.Second)
						r.scaleTo(3)
						serves := rev2
						if bad != "" {
							serves = rev1
						}
						time.Sleep(20 * time.Second)
						r.awaitShare(10*time.Minute, serves, 100)
						r.within(time.Minute, serves+" has three instances", func() bool { return len(r.live(serves)) == 3 })
					})
				})
			}
		}
	}
}

func TestStopped_StaysStartedIfTheDeployThatStartsItIsRolledBack(t *testing.T) {
	withRollout(t, 2, nil, func(r *rolloutFixture) {
		r.scaleTo(0)
		time.Sleep(time.Minute)
		if err := r.tryRelease("two", func(e *service.DeployEdit) { e.Instances = 3 }); err != nil {
			t.Fatal(err)
		}
		r.awaitShare(time.Minute, rev2, 100)
		r.set(rolloutHealth{bad: rev2})
		r.awaitShare(5*time.Minute, rev1, 100)
		if time.Sleep(time.Minute); len(r.live(rev1)) != 3 {
			t.Errorf("the rollback has stopped the service\n%s", r.dump())
		}
	})
}
