package controller_test

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/deploy/state"
	"github.com/fairlead-platform/fairlead/internal/schema/canary"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
	"github.com/fairlead-platform/fairlead/internal/testutil/hosttest"
)

// withShrunkenBaseline runs f once a surge limit has left each revision with 2 of 4 instances, and no more of the
// baseline's can start.
func withShrunkenBaseline(t *testing.T, f func(r *rolloutFixture)) {
	t.Helper()
	withRollout(t, 4, nil, func(r *rolloutFixture) {
		r.release("two", service.Strategy{Canary: []int{50}, StepDuration: time.Hour, MaxSurge: "1"})
		r.awaitShare(2*time.Minute, rev2, 50)
		r.within(time.Minute, "the baseline has shrunk", func() bool { return len(r.hosts.Running()) == 4 })
		r.hosts.SetBehaviour(func(_ string, a workload.Assignment) hosttest.Behaviour {
			return hosttest.Behaviour{NeverListens: slices.Contains(a.Template.Command, "one")}
		})
		f(r)
	})
}

func (r *rolloutFixture) convict() {
	conviction := routing.Conviction{Revision: rev2, Baseline: rev1, Request: "POST /cart", Status: "500"}
	r.reportRehearsals(r.rehearsals, canary.Accusation{Conviction: conviction, Accusers: []string{"web"}, Corroborated: true})
}

func TestConviction_EndsTheWaitForTheBaseline(t *testing.T) {
	rollbacks := map[string]func(r *rolloutFixture) error{
		"no rollback yet": func(*rolloutFixture) error { return nil },
		"a regression":    func(r *rolloutFixture) error { r.set(rolloutHealth{bad: rev2}); return nil },
		"an abort":        func(r *rolloutFixture) error { return r.abort("hello") },
		"a command": func(r *rolloutFixture) error {
			_, err := r.rollback("hello", "")
			return err
		},
	}
	for kind, begin := range rollbacks {
		for state, delay := range map[string]time.Duration{"waiting": 10 * time.Second, "failed": 2 * time.Minute} {
			t.Run(kind+"/"+state, func(t *testing.T) {
				withShrunkenBaseline(t, func(r *rolloutFixture) {
					if err := begin(r); err != nil {
						t.Fatal(err)
					}
					time.Sleep(delay)
					r.awaitShare(0, rev2, 50)

					r.convict()
					r.awaitShare(5*time.Second, rev1, 100)

					r.set(rolloutHealth{})
					r.release("three", service.Strategy{MaxSurge: "1"})
					r.within(5*time.Minute, "a fix serves", func() bool {
						if r.share(rev2) > 0 {
							t.Fatalf("the convicted revision has traffic again\n%s", r.dump())
						}
						return r.share(rev3) == 100
					})
				})
			})
		}
	}
}

func TestConviction_StillNeedsOneInstanceOfTheBaseline(t *testing.T) {
	withShrunkenBaseline(t, func(r *rolloutFixture) {
		for _, i := range r.live(rev1) {
			r.hosts.Kill(i.ID)
		}
		r.convict()
		time.Sleep(30 * time.Second)
		if r.share(rev2) == 0 {
			t.Errorf("the revision has lost its traffic\n%s", r.dump())
		}
	})
}

func TestConviction_RestoresTheBaselineWithoutSteps(t *testing.T) {
	withRollout(t, 10, nil, func(r *rolloutFixture) {
		r.release("two", service.Strategy{Canary: []int{80}, StepDuration: time.Hour, MaxSurge: "1"})
		r.awaitShare(10*time.Minute, rev2, 80)
		r.convict()
		r.awaitShare(5*time.Second, rev1, 100)
		r.within(10*time.Second, "the baseline has its size", func() bool { return len(r.live(rev1)) == 10 })
		r.awaitRollback(time.Second, "ErrorRateRegression", 10)
	})
}

func TestRollback_SaysHowToUseTheRunningInstances(t *testing.T) {
	withShrunkenBaseline(t, func(r *rolloutFixture) {
		if _, err := r.rollback("hello", ""); err != nil {
			t.Fatal(err)
		}
		time.Sleep(2 * time.Minute)
		advises := func(s saga.Record) bool { return strings.Contains(s.Error, "`fairlead scale hello 2`") }
		if !slices.ContainsFunc(list[saga.Record](r.fixture, service.KindSaga.Name, "hello"), advises) {
			t.Errorf("no failure has the advice\n%s", r.dump())
		}
	})
}

func TestRollback_ThatFailsDuringACanaryContinuesAutomatically(t *testing.T) {
	withShrunkenBaseline(t, func(r *rolloutFixture) {
		if _, err := r.rollback("hello", ""); err != nil {
			t.Fatal(err)
		}
		result := r.watch(r.leader, state.Target{Service: "hello", Generation: r.desired("hello").Generation})
		r.awaitStatus(2*time.Minute, service.PhaseRollingBack, service.ReasonRollbackRequested)
		time.Sleep(5 * time.Minute)
		if got := result(); got == nil || got.Outcome != "failed" {
			t.Errorf("the rollback's result = %+v, want failed", got)
		}
		if s, _ := r.leader.Rollout("hello"); !s.Waiting || len(r.live(rev2)) > 2 {
			t.Errorf("%d instances of the canary run, and its rollout says: %s", len(r.live(rev2)), s.Message)
		}

		r.hosts.SetBehaviour(func(string, workload.Assignment) hosttest.Behaviour { return hosttest.Behaviour{} })
		for _, i := range r.hosts.Running() {
			if i.State == fleet.InstanceStarting {
				r.hosts.Kill(i.ID)
			}
		}
		r.awaitStatus(5*time.Minute, service.PhaseRolledBack, service.ReasonRollbackRequested)
		if !r.catalog("hello").Rollout.Unanswered(r.desired("hello")) {
			t.Error("repeating the command would go back one revision too far")
		}
		r.awaitRollback(time.Second, service.ReasonRollbackRequested, 4)
	})
}
