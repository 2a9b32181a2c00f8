package controller_test

import (
	"slices"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/deploy/state"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
	"github.com/fairlead-platform/fairlead/internal/testutil/hosttest"
)

// stuckScaleUps are the ways in which a scale-up from 4 instances can fail to finish.
var stuckScaleUps = map[string]func(r *rolloutFixture){
	"no room": func(r *rolloutFixture) {
		r.hosts.SetMemory("a", 8*gibibyte)
		r.hosts.SetMemory("b", 8*gibibyte)
		r.fixture.scaleTo("hello", 100)
	},
	"never ready": func(r *rolloutFixture) {
		r.hosts.SetBehaviour(neverListen)
		r.fixture.scaleTo("hello", 12)
	},
}

func neverListen(string, workload.Assignment) hosttest.Behaviour {
	return hosttest.Behaviour{NeverListens: true}
}

func requestMemory(d *service.Desired) { d.Template.Resources.MemoryRequestBytes = gibibyte }

func TestRollback_DoesNotWaitForAScaleUp(t *testing.T) {
	releases := map[string]service.Strategy{
		"switch":      {},
		"canary":      {Canary: []int{10}, StepDuration: time.Hour},
		"surge limit": {Canary: []int{10}, StepDuration: time.Hour, MaxSurge: "1"},
	}
	rollbacks := map[string]func(r *rolloutFixture){
		"automatic": func(r *rolloutFixture) { r.set(rolloutHealth{bad: rev2}) },
		"command": func(r *rolloutFixture) {
			if choice, err := r.rollback("hello", ""); err != nil || !choice.Warm {
				r.t.Fatalf("the rollback chose %+v: %v", choice, err)
			}
			result := r.watch(r.leader, state.Target{Service: "hello", Generation: r.desired("hello").Generation})
			time.Sleep(10 * time.Second)
			if got := result(); got == nil || got.Outcome != "done" {
				r.t.Errorf("the rollback's result = %+v, want done\n%s", got, r.dump())
			}
		},
	}
	for release, strategy := range releases {
		for problem, scaleUp := range stuckScaleUps {
			for kind, rollBack := range rollbacks {
				t.Run(release+"/"+problem+"/"+kind, func(t *testing.T) {
					withRollout(t, 4, requestMemory, func(r *rolloutFixture) {
						r.release("two", strategy)
						r.within(time.Minute, "the release has traffic", func() bool { return r.share(rev2) > 0 })
						time.Sleep(15 * time.Second)
						scaleUp(r)
						time.Sleep(10 * time.Second)

						rollBack(r)
						r.awaitShare(10*time.Second, rev1, 100)
						if live := len(r.live(rev1)); live != 4 {
							t.Errorf("the baseline has %d live instances, want its 4\n%s", live, r.dump())
						}
					})
				})
			}
		}
	}
}

func TestScale_IsNotDoneBecauseAPauseInterruptsIt(t *testing.T) {
	for problem, scaleUp := range stuckScaleUps {
		t.Run(problem, func(t *testing.T) {
			withRollout(t, 4, requestMemory, func(r *rolloutFixture) {
				r.release("two", service.Strategy{Canary: []int{25}, StepDuration: time.Hour})
				r.awaitShare(time.Minute, rev2, 25)
				scaleUp(r)
				scaleGeneration := r.desired("hello").Generation
				time.Sleep(5 * time.Second)
				r.update("hello", service.Pause)
				resultAfter := func(d time.Duration, target state.Target) *state.Result {
					result := r.watch(r.leader, target)
					time.Sleep(d)
					return result()
				}

				pause := resultAfter(5*time.Second, state.Target{Service: "hello", Generation: r.desired("hello").Generation})
				if pause == nil || pause.Outcome != "done" {
					t.Errorf("the pause's result = %+v, want done", pause)
				}
				scale := resultAfter(10*time.Minute, state.Target{Service: "hello", Generation: scaleGeneration, Kind: service.WorkScale})
				if scale == nil || scale.Outcome != "failed" {
					t.Errorf("the scale's result = %+v, want failed\n%s", scale, r.dump())
				}
			})
		})
	}
}

func TestAbort_CancelsTheScaleUpAndRestartOfACanary(t *testing.T) {
	for problem, scaleUp := range stuckScaleUps {
		t.Run(problem, func(t *testing.T) {
			withRollout(t, 4, requestMemory, func(r *rolloutFixture) {
				r.release("two", service.Strategy{Canary: []int{25}, StepDuration: time.Hour})
				r.awaitShare(time.Minute, rev2, 25)
				before := r.live(rev1)
				r.hosts.SetBehaviour(neverListen)
				scaleUp(r)
				time.Sleep(5 * time.Second)
				r.restart("hello")
				time.Sleep(5 * time.Second)

				if err := r.abort("hello"); err != nil {
					t.Fatal(err)
				}
				time.Sleep(30 * time.Second)
				r.hosts.SetBehaviour(func(string, workload.Assignment) hosttest.Behaviour { return hosttest.Behaviour{} })
				r.awaitSettled(time.Minute, rev1, 4)
				after := r.hosts.Running()
				for _, old := range before {
					if !slices.ContainsFunc(after, func(i fleet.Instance) bool { return i.ID == old.ID }) {
						t.Errorf("%s was replaced after the abort\n%s", old.Slot, r.dump())
					}
				}
			})
		})
	}
}

func TestHistory_StuckScaleUpFailsNoOtherChange(t *testing.T) {
	withRollout(t, 4, requestMemory, func(r *rolloutFixture) {
		r.release("two", service.Strategy{Canary: []int{25}, StepDuration: time.Hour})
		r.awaitShare(time.Minute, rev2, 25)
		for _, step := range []func(){
			func() { stuckScaleUps["no room"](r) },
			func() { r.update("hello", service.Pause) },
			func() { r.update("hello", service.Resume) },
			func() { r.set(rolloutHealth{bad: rev2}) },
			func() { r.restart("hello") },
		} {
			step()
			time.Sleep(15 * time.Second)
		}

		d, c := r.desired("hello"), r.catalog("hello")
		history := service.ChangeLog{Desired: &d, Catalog: &c, Sagas: list[saga.Record](r.fixture, service.KindSaga.Name, "hello")}
		states := map[service.ChangeKind]service.ChangeState{}
		for _, change := range d.Changes {
			outcome, _ := history.Outcome(change)
			states[change.Kind] = outcome.State
		}
		for _, kind := range []service.ChangeKind{service.ChangePause, service.ChangeResume, service.ChangeAutoRollback} {
			if states[kind] != service.ChangeDone {
				t.Errorf("the %s is %q, want done\n%s", kind, states[kind], r.dump())
			}
		}
	})
}
