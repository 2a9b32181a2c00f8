package controller_test

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/canary"
	"github.com/fairlead-platform/fairlead/internal/schema/condition"
	"github.com/fairlead-platform/fairlead/internal/schema/policy"
	"github.com/fairlead-platform/fairlead/internal/store"
)

func (r *rolloutFixture) CallersOf(name string) []string {
	if name != "hello" {
		return nil
	}
	return []string{"web"}
}

func (r *rolloutFixture) Recent(string) canary.Seconds {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.caller
}

// callerModel gives the chance that a request to "web" fails, at a time after the second revision first had traffic,
// and while that has the given part of it. Before then, the time is negative.
type callerModel func(since time.Duration, part float64) float64

func brokenByRelease(_ time.Duration, part float64) float64 { return part }

// callerRun is what the simulated caller has seen.
type callerRun struct {
	began     time.Time     // when the second revision first had traffic
	served    time.Duration // from then until it last had any
	withdrawn int           // the seconds since then in which it had none
}

// startCaller deploys "web", which serves the given requests per second. Their outcomes are known two seconds later.
func (r *rolloutFixture) startCaller(rate int, seed uint64, model callerModel) (observed func() callerRun) {
	r.write("web", func(*service.Desired) {})
	r.awaitServing(10*time.Second, "web", "web-00001")
	var run callerRun
	go func() {
		random, seconds := rand.New(rand.NewPCG(seed, 1)), make(canary.Seconds, 2)
		for tick := time.Tick(time.Second); ; {
			select {
			case <-r.finished:
				return
			case <-tick:
			}
			share, since, second := r.share(rev2), -time.Second, canary.Second{Requests: uint32(rate)}
			r.mu.Lock()
			if share > 0 && run.began.IsZero() {
				run.began = time.Now().Add(-time.Second)
			}
			if !run.began.IsZero() {
				if since = time.Since(run.began); share == 0 {
					run.withdrawn++
				} else {
					run.served = since
				}
			}
			for range rate {
				if random.Float64() < model(since, float64(share)/100) {
					second.Errors++
				}
			}
			seconds = append(canary.Seconds{second}, seconds[:min(len(seconds), 300)]...)
			r.caller = seconds[2:]
			r.mu.Unlock()
		}
	}()
	time.Sleep(time.Minute)
	return func() callerRun {
		r.mu.Lock()
		defer r.mu.Unlock()
		return run
	}
}

func TestCallers_ReleaseThatBreaksOneIsUndoneAndNamed(t *testing.T) {
	flaky := func(_ time.Duration, part float64) float64 { return max(part, 0.1) }
	for name, tc := range map[string]struct {
		strategy service.Strategy
		rate     int
		model    callerModel
		named    time.Duration // longer where there are few requests, and so little evidence
	}{
		"a deploy":                 {service.Strategy{}, 100, brokenByRelease, 30 * time.Second},
		"a canary":                 {service.Strategy{Canary: []int{10}}, 100, brokenByRelease, 30 * time.Second},
		"a slow start":             {service.Strategy{SlowStart: true}, 100, brokenByRelease, 30 * time.Second},
		"a caller that was flaky":  {service.Strategy{}, 100, flaky, 30 * time.Second},
		"two requests in a second": {service.Strategy{}, 2, brokenByRelease, time.Minute},
	} {
		t.Run(name, func(t *testing.T) {
			withRollout(t, 2, nil, func(r *rolloutFixture) {
				defer r.forbidOutage("hello", "g1")()
				observed := r.startCaller(tc.rate, 1, tc.model)
				r.release("two", tc.strategy)
				got := r.awaitStatus(time.Minute, service.PhaseRolledBack, service.ReasonBreaksCaller)
				run := observed()
				t.Logf("it last had traffic after %s; after %s, %s", run.served, time.Since(run.began), got.Message)
				if named := time.Since(run.began); named > tc.named {
					t.Errorf("the rollback took %s, want at most %s", named, tc.named)
				}
				if run.served > 30*time.Second || !strings.Contains(got.Message, "caller web") {
					t.Error("want it to lose its traffic for good within 30 s, and the caller to be named")
				}
				r.awaitRollback(0, service.ReasonBreaksCaller, 2)
			})
		})
	}
}

func TestCallers_CoincidenceRollsNothingBack(t *testing.T) {
	during := func(from, to time.Duration) callerModel {
		return func(since time.Duration, _ float64) float64 {
			if since >= from && since < to {
				return 0.8
			}
			return 0
		}
	}
	type coincidence struct {
		model        callerModel
		maxWithdrawn int // seconds
	}
	cases := map[string]coincidence{
		"it always fails 1%":    {func(time.Duration, float64) float64 { return 0.01 }, 0},
		"it always fails 10%":   {func(time.Duration, float64) float64 { return 0.1 }, 0},
		"it fails for a second": {during(5*time.Second, 6*time.Second), 0},
		"it fails much later":   {during(150*time.Second, time.Hour), 0},
		"its database fails":    {during(0, time.Hour), 8},
		"its database recovers": {during(0, 7*time.Second), 8},
		"it fails, and again": {func(d time.Duration, _ float64) float64 {
			return during(0, 7*time.Second)(d, 0) + during(13*time.Second, time.Hour)(d, 0)
		}, 16},
	}
	for name, tc := range cases {
		t.Run(name, func(t *testing.T) {
			withRollout(t, 2, nil, func(r *rolloutFixture) {
				observed := r.startCaller(100, 2, tc.model)
				r.release("two", service.Strategy{})
				r.awaitStatus(watchPeriod+2*time.Minute, service.PhaseComplete, service.ReasonVerified)
				if got := observed().withdrawn; got > tc.maxWithdrawn {
					t.Errorf("the release lost its traffic for %d s, want at most %d", got, tc.maxWithdrawn)
				}
			})
		})
	}
}

func TestCallers_FlappingDependencyRollsNothingBack(t *testing.T) {
	for _, down := range []int{1, 2, 3, 4, 5, 6, 9} {
		for _, up := range []int{2, 4, 5, 6, 7, 8, 9, 10, 11, 12, 20} {
			t.Run(fmt.Sprintf("down for %d s and up for %d", down, up), func(t *testing.T) {
				withRollout(t, 1, nil, func(r *rolloutFixture) {
					r.startCaller(20, 3, func(since time.Duration, _ float64) float64 {
						if since >= 0 && int(since.Seconds())%(down+up) < down {
							return 1
						}
						return 0
					})
					r.release("two", service.Strategy{})
					time.Sleep(150 * time.Second)
					r.awaitShare(0, rev2, 100)
				})
			})
		}
	}
}

func TestCallers_NewLeaderFinishesTheExperiment(t *testing.T) {
	withRollout(t, 1, nil, func(r *rolloutFixture) {
		r.startCaller(100, 4, brokenByRelease)
		r.release("two", service.Strategy{})
		r.awaitStatus(time.Minute, service.PhaseWatching, service.ReasonTestingCaller)
		r.leader.stop()
		r.startLeader()
		r.awaitRollback(time.Minute, service.ReasonBreaksCaller, 1)
	})
}

func TestCallers_OfAnotherOwnerOnlyHoldTheRelease(t *testing.T) {
	steps := canaryAt(50)
	steps.StepDuration, steps.OnInconclusive = 20*time.Second, service.InconclusivePromote
	for name, tc := range map[string]struct {
		strategy service.Strategy
		share    int
	}{"a deploy": {service.Strategy{}, 100}, "a canary": {steps, 50}} {
		t.Run(name, func(t *testing.T) {
			withRollout(t, 1, nil, func(r *rolloutFixture) {
				const fixedAfter = 10 * time.Minute
				r.startCaller(100, 5, func(since time.Duration, part float64) float64 {
					if since > fixedAfter {
						return 0
					}
					return part
				})
				r.putRaw(store.Key{Kind: policy.Kind.Name, Name: "web"}, 0, []byte(`{"owner": "storefront"}`))
				wantAlerts := func(want bool) {
					t.Helper()
					for _, name := range []string{"hello", "web"} {
						alerts, _ := r.leader.AllServiceAlerts(name)
						if slices.ContainsFunc(alerts[name], func(a condition.Alert) bool { return a.Is(condition.ReleaseBreaksCaller) }) != want {
							t.Errorf("%s has the alerts %v", name, alerts[name])
						}
					}
				}
				r.release("two", tc.strategy)
				for _, d := range []time.Duration{time.Minute, 8 * time.Minute} {
					time.Sleep(d)
					r.awaitShare(0, rev2, tc.share)
					wantAlerts(true)
				}
				if got := r.catalog("hello").Verified; got != rev1 {
					t.Errorf("the fallback is %s", got)
				}
				r.awaitStatus(fixedAfter, service.PhaseComplete, service.ReasonVerified)
				wantAlerts(false)
			})
		})
	}
}

func TestCallers_GetNoBaselineThatCannotServeThem(t *testing.T) {
	for name, edit := range map[string]func(*service.DeployEdit){
		"a plaintext baseline": func(e *service.DeployEdit) { e.Template.MTLS = true },
		"a small baseline":     func(e *service.DeployEdit) { e.Instances = 3 },
	} {
		t.Run(name, func(t *testing.T) {
			withRollout(t, 1, nil, func(r *rolloutFixture) {
				observed := r.startCaller(100, 6, brokenByRelease)
				if err := r.tryRelease("two", edit); err != nil {
					t.Fatal(err)
				}
				time.Sleep(time.Minute)
				r.awaitStatus(0, service.PhaseWatching, service.ReasonSuspected)
				if got := observed().withdrawn; got > 0 {
					t.Errorf("the release lost its traffic for %d s", got)
				}
			})
		})
	}
}
