package controller_test

import (
	"context"
	"errors"
	"slices"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/alert"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

// teamChecks are the answers of the fixture's smoke test and Prometheus server.
type teamChecks struct {
	exitCode    int
	value       float64
	unavailable bool
	hangs       bool
}

var errUnavailable = errors.New("unavailable")

func (r *rolloutFixture) runSmokeTest(ctx context.Context, i fleet.Instance, _ []string) (workload.SmokeTestResult, error) {
	if i.Revision == rev1 || r.share(i.Revision) > 0 {
		r.t.Errorf("the smoke test runs in %s, which has %d%%", i.Revision, r.share(i.Revision))
	}
	h, _ := r.observe()
	return workload.SmokeTestResult{ExitCode: h.checks.exitCode, LastLines: []string{"output"}}, h.checks.obstacle(ctx)
}

func (r *rolloutFixture) queryGate(ctx context.Context, query string) ([]float64, error) {
	if want := "errors{of='hello hello-00002'}"; query != want {
		r.t.Errorf("query = %s, want %s", query, want)
	}
	h, _ := r.observe()
	return []float64{h.checks.value}, h.checks.obstacle(ctx)
}

func (c teamChecks) obstacle(ctx context.Context) error {
	switch {
	case c.hangs:
		<-ctx.Done()
		return ctx.Err()
	case c.unavailable:
		return errUnavailable
	}
	return nil
}

func (r *rolloutFixture) releaseWithSmokeTest(checks teamChecks) {
	r.t.Helper()
	r.set(rolloutHealth{checks: checks})
	err := r.tryRelease("two", func(e *service.DeployEdit) {
		e.Template.SmokeTest, e.Template.SmokeTestTimeout = []string{"check"}, time.Minute
	})
	if err != nil {
		r.t.Fatal(err)
	}
}

// awaitNoTraffic checks that the second revision gets no traffic for the given time.
func (r *rolloutFixture) awaitNoTraffic(d time.Duration) {
	r.t.Helper()
	for end := time.Now().Add(d); time.Now().Before(end); time.Sleep(500 * time.Millisecond) {
		r.awaitShare(0, rev1, 100)
	}
}

func TestSmokeTest_DecidesBeforeAnyTraffic(t *testing.T) {
	for name, tc := range map[string]struct {
		checks  teamChecks
		want    saga.Code
		retried bool
	}{
		"it fails":      {teamChecks{exitCode: 3}, service.FailureSmokeTest, false},
		"it hangs":      {teamChecks{hangs: true}, service.FailureSmokeTest, false},
		"it cannot run": {teamChecks{unavailable: true}, service.FailureGateUnavailable, true},
	} {
		t.Run(name, func(t *testing.T) {
			withRollout(t, 2, nil, func(r *rolloutFixture) {
				r.releaseWithSmokeTest(tc.checks)
				r.awaitNoTraffic(80 * time.Second)
				if got := r.deploySaga("hello"); got.Code != tc.want || tc.checks.exitCode != 0 && !slices.Contains(got.LastLines, "output") {
					t.Errorf("the deploy is %+v, want the code %s", got, tc.want)
				}
				if r.set(rolloutHealth{}); tc.retried {
					r.awaitShare(5*time.Minute, rev2, 100)
				} else {
					r.awaitNoTraffic(2 * time.Minute)
				}
			})
		})
	}
}

func TestSmokeTest_OutlastsTheDeployThatAddedIt(t *testing.T) {
	deploy := func(r *rolloutFixture, release string, edit func(*service.DeployEdit)) {
		if err := r.tryRelease(release, edit); err != nil {
			r.t.Fatal(err)
		}
		time.Sleep(30 * time.Second)
	}
	abort := func(r *rolloutFixture) {
		if err := r.abort("hello"); err != nil {
			r.t.Fatal(err)
		}
	}
	original := func(r *rolloutFixture, stated bool) {
		deploy(r, "", func(e *service.DeployEdit) { e.Template, e.SetSmokeTest = r.revision(rev1).Template, stated })
		if last := r.catalog("hello").LastRevision; last != 2 {
			r.t.Errorf("a deploy without changes made revision %d", last)
		}
	}
	for name, c := range map[string]struct {
		then  func(*rolloutFixture)
		gated bool
	}{
		"it has failed":                      {func(*rolloutFixture) {}, true},
		"it was aborted":                     {abort, true},
		"a deploy has changed only settings": {func(r *rolloutFixture) { original(r, false) }, true},
		"the test was removed":               {func(r *rolloutFixture) { original(r, true) }, false},
	} {
		t.Run(name, func(t *testing.T) {
			withRollout(t, 1, nil, func(r *rolloutFixture) {
				r.releaseWithSmokeTest(teamChecks{exitCode: 1})
				r.awaitNoTraffic(30 * time.Second)
				c.then(r)
				deploy(r, "three", func(*service.DeployEdit) {})
				if gated := r.revision(rev3).Code == string(service.FailureSmokeTest); gated != c.gated || gated == (r.share(rev3) > 0) {
					t.Errorf("the next revision has %d%%, and the code %q", r.share(rev3), r.revision(rev3).Code)
				}
			})
		})
	}
}

func TestSmokeTest_IsRepeatedByANewLeader(t *testing.T) {
	withRollout(t, 1, nil, func(r *rolloutFixture) {
		r.releaseWithSmokeTest(teamChecks{hangs: true})
		r.awaitNoTraffic(20 * time.Second)
		r.leader.stop()
		r.set(rolloutHealth{checks: teamChecks{exitCode: 1}})
		r.startLeader()
		r.awaitNoTraffic(30 * time.Second)
		if got := r.deploySaga("hello").Code; got != service.FailureSmokeTest {
			t.Errorf("code = %q", got)
		}
	})
}

func TestSmokeTest_EndsWithAnAbort(t *testing.T) {
	withRollout(t, 1, nil, func(r *rolloutFixture) {
		r.releaseWithSmokeTest(teamChecks{hangs: true})
		r.awaitNoTraffic(10 * time.Second)
		if err := r.abort("hello"); err != nil {
			t.Fatal(err)
		}
		r.within(30*time.Second, "the revision stops", func() bool { return len(r.live(rev2)) == 0 })
	})
}

func gatedCanary() service.Strategy {
	s := canaryAt(10, 50)
	s.OnInconclusive, s.Gates = service.InconclusivePromote, []string{"errors{of='$service $revision'} < 1"}
	return s
}

func TestGate_RollsBackAtAnyStep(t *testing.T) {
	withRollout(t, 1, nil, func(r *rolloutFixture) {
		r.release("two", gatedCanary())
		r.awaitShare(time.Minute, rev2, 50)
		r.set(rolloutHealth{checks: teamChecks{value: 1}})
		r.awaitRollback(30*time.Second, alert.Reason(service.FailureGate), 1)
	})
}

func TestGate_HoldsWhileItCannotBeEvaluated(t *testing.T) {
	for name, checks := range map[string]teamChecks{"an error": {unavailable: true}, "no answer": {hangs: true}} {
		t.Run(name, func(t *testing.T) {
			withRollout(t, 1, nil, func(r *rolloutFixture) {
				r.set(rolloutHealth{checks: checks})
				r.release("two", gatedCanary())
				time.Sleep(5 * time.Minute)
				r.awaitShare(0, rev2, 10)
				r.awaitStatus(0, service.PhaseProgressing, service.ReasonGateUnavailable)
				r.wantAlert("CanaryInconclusive", true)
				r.set(rolloutHealth{})
				r.awaitShare(time.Minute, rev2, 100)
			})
		})
	}
}

func TestGate_IsEvaluatedByTheWatchIfItsStepsAreSkipped(t *testing.T) {
	deploy := func(r *rolloutFixture, override service.Strategy) {
		err := r.tryRelease("two", func(e *service.DeployEdit) { e.Strategy, e.StrategyOverride = gatedCanary(), override })
		if err != nil {
			r.t.Fatal(err)
		}
	}
	for name, skip := range map[string]func(*rolloutFixture){
		"an immediate rollout": func(r *rolloutFixture) { deploy(r, service.Strategy{Immediate: true}) },
		"a promotion": func(r *rolloutFixture) {
			deploy(r, service.Strategy{})
			r.awaitShare(time.Minute, rev2, 10)
			r.promote(true)
		},
	} {
		t.Run(name, func(t *testing.T) {
			withRollout(t, 1, nil, func(r *rolloutFixture) {
				r.set(rolloutHealth{checks: teamChecks{unavailable: true}})
				skip(r)
				r.awaitStatus(watchPeriod+time.Minute, service.PhaseComplete, service.ReasonInconclusive)
				r.set(rolloutHealth{})
				r.awaitStatus(time.Minute, service.PhaseComplete, service.ReasonVerified)
			})
			withRollout(t, 1, nil, func(r *rolloutFixture) {
				r.set(rolloutHealth{checks: teamChecks{unavailable: true}})
				skip(r)
				r.awaitShare(time.Minute, rev2, 100)
				r.set(rolloutHealth{checks: teamChecks{value: 1}})
				r.awaitRollback(time.Minute, alert.Reason(service.FailureGate), 1)
			})
		})
	}
}

func TestGate_EndsWithTheStepsThatMetIt(t *testing.T) {
	withRollout(t, 1, nil, func(r *rolloutFixture) {
		r.release("two", gatedCanary())
		r.awaitShare(5*time.Minute, rev2, 100)
		r.set(rolloutHealth{checks: teamChecks{value: 1}})
		r.awaitStatus(watchPeriod+time.Minute, service.PhaseComplete, service.ReasonVerified)
	})
}

// A ratio to a baseline without requests would be infinite.
func TestGate_IsNotReadAgainstABaselineWithoutTraffic(t *testing.T) {
	withRollout(t, 1, nil, func(r *rolloutFixture) {
		s := gatedCanary()
		s.Gates = []string{"errors{of='$service $revision'} / errors{of='$baseline'} < 1"}
		r.set(rolloutHealth{checks: teamChecks{value: 1}})
		if err := r.tryRelease("two", func(e *service.DeployEdit) { e.Strategy, e.StrategyOverride.Immediate = s, true }); err != nil {
			t.Fatal(err)
		}
		r.awaitStatus(watchPeriod+time.Minute, service.PhaseComplete, service.ReasonInconclusive)
	})
}
