package controller_test

import (
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
	"github.com/fairlead-platform/fairlead/internal/testutil/hosttest"
)

// The first revision is dead, and still named in the traffic. It must not hold up the others.
func TestDeadRevision_DoesNotBlockOthers(t *testing.T) {
	const rev4 = "hello-00004"
	type scenario struct {
		*rolloutFixture
		kill func() // the first revision
	}
	must := func(r scenario, err error) {
		if err != nil {
			r.t.Fatal(err)
		}
	}
	rollBack := func(r scenario, to string) { _, err := r.rollback("hello", to); must(r, err) }
	awaitFailure := func(r scenario) {
		r.within(3*time.Minute, "the traffic change fails", func() bool { return r.saga("hello", service.WorkTraffic).State == saga.Failed })
	}
	abort := func(r scenario) {
		r.release("two", service.Strategy{Canary: []int{20}, PauseAt: []int{20}})
		r.awaitShare(15*time.Second, rev2, 20)
		r.update("hello", service.Pause) // or the canary would take over
		r.kill()
		must(r, r.abort("hello"))
	}
	failedAbort := func(r scenario) { abort(r); awaitFailure(r) }
	failedAutoRollback := func(r scenario) {
		r.release("two", service.Strategy{Canary: []int{20}, PauseAt: []int{20}})
		r.awaitShare(15*time.Second, rev2, 20)
		r.update("hello", service.Pause)
		r.kill()
		r.set(rolloutHealth{bad: rev2})
		awaitFailure(r)
		r.set(rolloutHealth{})
		r.update("hello", service.Resume)
	}
	tagged := func(r scenario) {
		r.update("hello", func(d service.Desired) (service.Desired, error) {
			return service.SetTraffic(d, nil, map[string]string{"old": rev1}, list[service.Revision](r.fixture, service.KindRevision.Name, "hello"))
		})
		r.releaseAndServe("two")
		r.awaitStatus(watchPeriod+10*time.Second, service.PhaseComplete, service.ReasonVerified)
		r.releaseAndServe("three")
		r.kill()
	}
	pinned := func(targets ...service.Target) func(scenario) {
		return func(r scenario) {
			r.releaseAndServe("two")
			if len(targets) == 0 {
				rollBack(r, "")
			} else {
				r.traffic("hello", targets...)
			}
			time.Sleep(10 * time.Second)
			r.kill()
		}
	}
	half := []service.Target{{Revision: rev1, Percent: 50}, {Percent: 50}}
	failedSplit := func(r scenario) {
		r.releaseAndServe("two")
		r.kill()
		r.traffic("hello", half...)
		awaitFailure(r)
	}

	fix := func(s service.Strategy) func(scenario) { return func(r scenario) { r.release("fix", s) } }
	deploy := fix(service.Strategy{})
	deployAndUnpin := func(r scenario) {
		deploy(r)
		r.within(2*time.Minute, "the deploy ends", func() bool {
			s := r.deploySaga("hello")
			return s.Subject == rev3 && (s.State == saga.Done || s.Code == service.FailureTrafficConflict)
		})
		r.traffic("hello", service.Target{Percent: 100})
	}
	keepSecond := func(r scenario) { r.traffic("hello", service.Target{Revision: rev2, Percent: 100}) }
	returnToSecond := func(r scenario) { rollBack(r, rev2) }
	for name, tc := range map[string]struct {
		state, command func(scenario)
		want           string
	}{
		"abort/deploy":              {abort, deploy, rev3},
		"failed abort/deploy":       {failedAbort, deploy, rev3},
		"failed abort/canary":       {failedAbort, fix(canaryAt(10)), rev3},
		"failed abort/surge limit":  {failedAbort, fix(service.Strategy{MaxSurge: "1"}), rev3},
		"failed abort/traffic":      {failedAbort, keepSecond, rev2},
		"failed abort/rollback":     {failedAbort, returnToSecond, rev2},
		"failed rollback/deploy":    {failedAutoRollback, deploy, rev3},
		"failed rollback/traffic":   {failedAutoRollback, keepSecond, rev2},
		"failed rollback/rollback":  {failedAutoRollback, returnToSecond, rev2},
		"tagged/rollback":           {tagged, func(r scenario) { rollBack(r, "") }, rev2},
		"tagged/automatic rollback": {tagged, func(r scenario) { r.set(rolloutHealth{bad: rev3}) }, rev2},
		"tagged/deploy":             {tagged, deploy, rev4},
		"pinned/deploy":             {pinned(), deployAndUnpin, rev3},
		"split/deploy":              {pinned(half...), deployAndUnpin, rev3},
		"failed split/deploy":       {failedSplit, deploy, rev3},
		"failed abort/two deploys": {failedAbort, func(r scenario) {
			r.hosts.SetBehaviour(func(_ string, a workload.Assignment) hosttest.Behaviour {
				return hosttest.Behaviour{NeverListens: runs(a, "one") || runs(a, "bad")}
			})
			r.release("bad", service.Strategy{})
			time.Sleep(5 * time.Minute)
			r.awaitShare(0, rev2, 20) // the aborted release gains nothing
			deploy(r)
		}, rev4},
		"tagged/scale": {tagged, func(r scenario) {
			r.update("hello", func(d service.Desired) (service.Desired, error) { return d.Scale(3, service.Author{}) })
			r.within(30*time.Second, "it is scaled", func() bool { return r.catalog("hello").Instances == 3 })
		}, rev3},
	} {
		for _, fault := range []string{"crashes", "hangs"} {
			t.Run(name+"/"+fault, func(t *testing.T) {
				withRollout(t, 2, nil, func(r *rolloutFixture) {
					s := scenario{r, func() {
						if fault == "crashes" {
							r.crash("one", rev1)
						} else {
							r.breakRelease("one", hosttest.Behaviour{NeverListens: true})
							for _, i := range r.live(rev1) {
								r.hosts.Hang(i.ID)
							}
						}
						time.Sleep(20 * time.Second)
					}}
					tc.state(s)
					tc.command(s)
					r.awaitSettled(2*time.Minute, tc.want, r.desired("hello").Instances)
					if c := r.catalog("hello"); c.ObservedGeneration != r.desired("hello").Generation {
						t.Errorf("the last command is not applied\n%s", r.dump())
					}
				})
			})
		}
	}
}

func TestDeploy_ThatWaitsForRoomIsNotBlockedByAnEarlierTrafficCommand(t *testing.T) {
	withRollout(t, 2, nil, func(r *rolloutFixture) {
		r.traffic("hello", service.Target{Revision: rev1, Percent: 100})
		r.release("two", service.Strategy{})
		r.within(time.Minute, "the release is staged", func() bool { return r.catalog("hello").Latest == rev2 })
		r.crash("two", rev2)
		r.traffic("hello", service.Target{Percent: 100})
		r.release("unwanted", service.Strategy{})
		r.within(3*time.Minute, "the release starts", func() bool { return len(r.live(rev3)) > 0 })
		r.release("fix", service.Strategy{MaxSurge: "1"})
		r.awaitShare(3*time.Minute, "hello-00004", 100)
	})
}
