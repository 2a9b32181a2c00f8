package controller_test

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/canary"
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

// convict has proxies convict the second revision, until its requests are diverted.
func (r *rolloutFixture) convict() {
	r.t.Helper()
	conviction := routing.Conviction{Revision: rev2, Baseline: rev1, Request: "POST /cart", Status: "500"}
	r.reportRehearsals(r.rehearsals, canary.Accusation{Conviction: conviction, Accusers: []string{"web"}, Corroborated: true})
	r.within(15*time.Second, "the requests are diverted", func() bool { return r.share(rev1) == 100 })
	r.reportRehearsals(r.rehearsals, canary.Accusation{})
}

// staysDiverted checks that the second revision gets no request for the period, or until done.
func (r *rolloutFixture) staysDiverted(period time.Duration, done func() bool) {
	r.t.Helper()
	for end := time.Now().Add(period); time.Now().Before(end) && !done(); time.Sleep(100 * time.Millisecond) {
		if r.share(rev2) > 0 || r.sessionRevision() == rev2 {
			r.t.Fatalf("%s gets requests again\n%s", rev2, r.dump())
		}
	}
}

func never() bool { return false }

func TestDiversion_LastsWhileARollbackWaitsForTheBaseline(t *testing.T) {
	for kind, begin := range map[string]func(r *rolloutFixture) error{
		"automatic": func(*rolloutFixture) error { return nil },
		"abort":     func(r *rolloutFixture) error { return r.abort("hello") },
		"command": func(r *rolloutFixture) error {
			_, err := r.rollback("hello", "")
			return err
		},
	} {
		t.Run(kind, func(t *testing.T) {
			withShrunkenBaseline(t, func(r *rolloutFixture) {
				if err := begin(r); err != nil {
					t.Fatal(err)
				}
				time.Sleep(10 * time.Second)
				r.awaitShare(0, rev2, 50)
				r.convict()
				r.staysDiverted(10*time.Minute, never)
				r.leader.stop()
				r.startLeader()
				r.staysDiverted(time.Minute, never)
				if s, _ := r.leader.Rollout("hello"); !strings.Contains(s.Message, rev1+" answer all of its requests") {
					t.Errorf("the status is %q", s.Message)
				}
			})
		})
	}
}

func TestDiversion_LastsUntilAFixServes(t *testing.T) {
	for name, delay := range map[string]time.Duration{"while the rollback waits": 0, "after it has failed": 10 * time.Minute} {
		t.Run(name, func(t *testing.T) {
			withShrunkenBaseline(t, func(r *rolloutFixture) {
				r.convict()
				time.Sleep(delay)
				r.release("three", service.Strategy{})
				r.staysDiverted(time.Minute, func() bool { return r.share(rev3) == 100 })
				r.awaitSettled(time.Minute, rev3, 4)
			})
		})
	}
}

func TestDiversion_EndsIfTheOperatorKeepsTheRevision(t *testing.T) {
	withShrunkenBaseline(t, func(r *rolloutFixture) {
		r.convict()
		r.promote(false)
		r.awaitShare(time.Minute, rev2, 100)
	})
}

func TestDiversion_EndsIfTheBaselineLosesItsInstances(t *testing.T) {
	withShrunkenBaseline(t, func(r *rolloutFixture) {
		r.convict()
		for _, i := range r.live(rev1) {
			r.hosts.Kill(i.ID)
		}
		r.awaitShare(5*time.Second, rev2, 50)
	})
}

func TestDiversion_CoversEachStepOfARollbackWithASurgeLimit(t *testing.T) {
	withRollout(t, 10, nil, func(r *rolloutFixture) {
		r.release("two", service.Strategy{Canary: []int{80}, StepDuration: time.Hour, MaxSurge: "1"})
		r.awaitShare(10*time.Minute, rev2, 80)
		r.convict()
		r.staysDiverted(5*time.Minute, never)
		r.awaitRollback(0, "ErrorRateRegression", 10)
	})
}
