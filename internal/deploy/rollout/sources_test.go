package rollout

import (
	"fmt"
	"maps"
	"strings"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/judge"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/canary"
	"github.com/fairlead-platform/fairlead/internal/schema/policy"
)

// moveWorld drives a move between the sources vms and pods in virtual time.
type moveWorld struct {
	now        time.Duration
	move       Move
	health     map[string]policy.SourceHealth
	comparison canary.Result
	suspicion  canary.Suspicion
	stages     map[string]moveStage
	idle       bool // no requests arrive
	log        []string
	alert      string
}

type moveStage struct {
	name     string
	since    time.Duration
	requests uint64
}

func (w *moveWorld) Compare(canary.Key, canary.Options) canary.Result {
	r := w.comparison
	if !w.idle {
		r.Compared = uint64(w.now/time.Second) * 100
		r.Revision.Requests, r.Baseline.Requests = r.Compared, r.Compared
	}
	return r
}

func (w *moveWorld) Suspect(string, string, string, canary.Options) canary.Suspicion {
	s := w.suspicion
	if !w.idle {
		s.Revision.Requests += 1000
	}
	return s
}

func (w *moveWorld) Since(_, condition string, holds bool) (time.Duration, bool) {
	if holds {
		w.stages[condition] = moveStage{since: w.now}
	}
	stage, seen := w.stages[condition]
	return w.now - stage.since, seen
}

func (w *moveWorld) Readings(_, _, _ string) []judge.Reading { return nil }

func (w *moveWorld) Recent(string) canary.Seconds { return nil }
func (w *moveWorld) SameOwner(_, _ string) bool   { return false }

func (w *moveWorld) Accusation(_, _, _ string) canary.Accusation { return canary.Accusation{} }

func (w *moveWorld) WatchPeriod() time.Duration { return 10 * time.Minute }

func (w *moveWorld) Progress(_, timer, stage string, requests uint64) (time.Duration, uint64) {
	if w.stages[timer].name != stage {
		w.stages[timer] = moveStage{stage, w.now, requests}
	}
	return w.now - w.stages[timer].since, requests - w.stages[timer].requests
}

func (w *moveWorld) shares() map[string]int {
	if w.move.Revision == "" {
		return map[string]int{"vms": 100, "pods": 0}
	}
	return w.move.Shares()
}

func (w *moveWorld) set(m Move) {
	m.Since, w.move = time.Time{}.Add(w.now+1), m
	if m.Revision == "" {
		w.log = append(w.log, "none")
		return
	}
	w.log = append(w.log, fmt.Sprintf("%s %d", m.Phase, m.Shares()["pods"]))
}

func (w *moveWorld) request(pods int, canary ...int) {
	w.set(w.move.Next(w.shares(), map[string]int{"vms": 100 - pods, "pods": pods}, service.Strategy{Canary: canary}, time.Time{}))
}

func (w *moveWorld) run(d time.Duration) {
	for end := w.now + d; w.now < end; w.now += time.Second {
		decision := EvaluateMove("ledger", w.move, w.health, w)
		if w.alert = ""; decision.Changed {
			w.set(decision.Move)
		}
		for _, a := range decision.Alerts("ledger") {
			w.alert = string(a.Reason)
		}
	}
}

func TestMove(t *testing.T) {
	failing := canary.Result{Regression: canary.ErrorRate}
	overruled, ejected := policy.SourceHealth{Instances: 2, Healthy: 2, Overruled: 2}, policy.SourceHealth{Instances: 2, Unhealthy: 2}
	for name, tc := range map[string]struct {
		script      func(*moveWorld)
		want, alert string
	}{
		"a healthy canary": {
			func(w *moveWorld) { w.request(100, 10, 50); w.run(time.Hour) },
			"Progressing 10, Progressing 50, Watching 100, Complete 100", "",
		},
		"steps outside the change are skipped": {
			func(w *moveWorld) { w.request(20); w.run(time.Hour); w.request(60, 10, 50, 80); w.run(2 * time.Minute) },
			"Watching 20, Complete 20, Progressing 50, Watching 60", "",
		},
		"a failing canary": {
			func(w *moveWorld) {
				w.request(100, 10, 50)
				w.run(70 * time.Second)
				w.comparison = failing
				w.run(time.Hour)
			},
			"Progressing 10, Progressing 50, RolledBack 0", "ReleaseRolledBack",
		},
		"a paused canary is still judged": {
			func(w *moveWorld) {
				w.request(100, 10, 50)
				w.move.Paused = true
				w.run(time.Hour)
				w.comparison = failing
				w.run(time.Second)
			},
			"Progressing 10, RolledBack 0", "ReleaseRolledBack",
		},
		"a canary without requests": {
			func(w *moveWorld) { w.idle = true; w.request(100, 10); w.run(time.Hour) },
			"Progressing 10", "CanaryInconclusive",
		},
		"a canary without instances": {
			func(w *moveWorld) { w.health["pods"] = policy.SourceHealth{}; w.request(100, 10); w.run(time.Hour) },
			"Progressing 10", "",
		},
		"a split is compared directly": {
			func(w *moveWorld) { w.request(30); w.comparison = failing; w.run(time.Second) },
			"Watching 30, RolledBack 0", "ReleaseRolledBack",
		},
		"manual steps roll back to the last verified shares": {
			func(w *moveWorld) {
				w.request(10)
				w.run(time.Minute)
				w.request(50)
				w.request(30)
				w.comparison = failing
				w.run(time.Second)
			},
			"Watching 10, Watching 50, Watching 30, RolledBack 0", "ReleaseRolledBack",
		},
		"a suspicion is confirmed": {
			func(w *moveWorld) {
				w.request(100)
				w.suspicion.Kind, w.comparison = canary.ErrorRate, failing
				w.run(time.Minute)
			},
			"Watching 100, Confirming 90, RolledBack 0", "ReleaseRolledBack",
		},
		"a new leader checks a source that fails often": {
			func(w *moveWorld) {
				w.request(100)
				w.suspicion.Revision.Errors, w.comparison = 900, failing
				w.run(time.Minute)
			},
			"Watching 100, Confirming 90, RolledBack 0", "ReleaseRolledBack",
		},
		"a shared outage rolls nothing back": {
			func(w *moveWorld) {
				w.request(100)
				w.suspicion.Kind, w.comparison.BothFailing = canary.ErrorRate, true
				w.run(90 * time.Second)
			},
			"Watching 100, Confirming 90, Watching 100", "BothRevisionsFailing",
		},
		"the target dies": {
			func(w *moveWorld) {
				w.request(100)
				w.run(time.Minute)
				w.health["pods"] = policy.SourceHealth{}
				w.run(10 * time.Second)
			},
			"Watching 100, RolledBack 0", "ReleaseRolledBack",
		},
		"a pause does not hide a wrong check": {
			func(w *moveWorld) {
				w.request(100, 10)
				w.move.Paused = true
				w.health["vms"], w.health["pods"] = overruled, ejected
				w.run(time.Hour)
			},
			"Progressing 10", "BothRevisionsFailing",
		},
		"a wrong check on both sides holds the canary": {
			func(w *moveWorld) {
				w.request(100, 10)
				w.health["vms"], w.health["pods"] = overruled, ejected
				w.run(time.Hour)
			},
			"Progressing 10", "BothRevisionsFailing",
		},
		"the canary continues once the check is corrected": {
			func(w *moveWorld) {
				healthy := w.health["vms"]
				w.request(100, 10)
				w.health["vms"], w.health["pods"] = overruled, ejected
				w.run(time.Minute)
				w.health["vms"] = healthy
				w.run(10 * time.Second)
				w.health["pods"] = policy.SourceHealth{Instances: 2, Unhealthy: 2, Recovering: 2}
				w.run(time.Minute)
				w.health["pods"] = healthy
				w.run(time.Hour)
			},
			"Progressing 10, Watching 100, Complete 100", "",
		},
		"a canary that also fails the corrected check is rolled back": {
			func(w *moveWorld) {
				healthy := w.health["vms"]
				w.request(100, 10)
				w.health["vms"], w.health["pods"] = overruled, ejected
				w.run(time.Minute)
				w.health["vms"] = healthy
				w.run(time.Minute)
			},
			"Progressing 10, RolledBack 0", "ReleaseRolledBack",
		},
		"a wrong check excuses no closed ports": {
			func(w *moveWorld) {
				w.request(100)
				w.health["vms"], w.health["pods"] = ejected, policy.SourceHealth{Instances: 2, Unhealthy: 2, Refusing: 2}
				w.run(time.Minute)
			},
			"Watching 100, RolledBack 0", "ReleaseRolledBack",
		},
		"a dead target is not exchanged for a dead baseline": {
			func(w *moveWorld) {
				w.request(100)
				w.health["vms"], w.health["pods"] = policy.SourceHealth{}, policy.SourceHealth{}
				w.run(time.Minute)
			},
			"Watching 100", "BothRevisionsFailing",
		},
		"a withdrawn canary gets no traffic back": {
			func(w *moveWorld) {
				w.request(60)
				w.run(time.Hour)
				w.request(0)
				w.health["vms"] = ejected
				w.run(time.Hour)
			},
			"Watching 60, Complete 60, none", "",
		},
		"the last step of a migration can be rolled back": {
			func(w *moveWorld) {
				w.request(90)
				w.run(time.Hour)
				w.request(100)
				w.health["pods"] = ejected
				w.run(time.Minute)
			},
			"Watching 90, Complete 90, Watching 100, RolledBack 90", "ReleaseRolledBack",
		},
		"a wrong check excuses no failing requests": {
			func(w *moveWorld) {
				w.request(100, 10)
				w.health["vms"], w.health["pods"] = policy.SourceHealth{Instances: 2, Unhealthy: 2, Answering: 2}, ejected
				w.comparison = failing
				w.run(time.Second)
			},
			"Progressing 10, RolledBack 0", "ReleaseRolledBack",
		},
		"a stopped baseline gets no traffic": {
			func(w *moveWorld) {
				w.request(100)
				w.health["vms"], w.suspicion.Kind, w.comparison = policy.SourceHealth{Instances: 2, Unhealthy: 2}, canary.ErrorRate, failing
				w.run(time.Hour)
			},
			"Watching 100", "RegressionSuspected",
		},
		"a return from a canary is not undone": {
			func(w *moveWorld) { w.request(100, 10); w.request(0, 10); w.comparison = failing; w.run(time.Hour) },
			"Progressing 10, none", "",
		},
		"an abort raises no alert": {
			func(w *moveWorld) { w.request(100, 10); w.set(w.move.Aborted()); w.run(time.Minute) },
			"Progressing 10, RolledBack 0", "",
		},
	} {
		t.Run(name, func(t *testing.T) {
			healthy := policy.SourceHealth{Instances: 2, Healthy: 2}
			w := &moveWorld{stages: map[string]moveStage{}, health: map[string]policy.SourceHealth{"vms": healthy, "pods": healthy}}
			tc.script(w)
			if got := strings.Join(w.log, ", "); got != tc.want || w.alert != tc.alert {
				t.Errorf("got %s with the alert %q, want %s with %q", got, w.alert, tc.want, tc.alert)
			}
		})
	}
}

func TestMove_WithdrawalOfADeclaredCanaryIsFinal(t *testing.T) {
	m := Move{}.Next(map[string]int{"stable": 90, "canary": 10}, map[string]int{"stable": 100, "canary": 0}, service.Strategy{}, time.Time{})
	if m.Active() {
		t.Errorf("a rollback would restore %v", m.From)
	}
}

func TestMove_SharesOfThreeSources(t *testing.T) {
	m := Move{}.Next(map[string]int{"a": 60, "b": 40}, map[string]int{"a": 0, "b": 0, "c": 100}, service.Strategy{Canary: []int{25}}, time.Time{})
	if got := fmt.Sprint(m.Revision, m.Baseline, m.Shares()); got != "camap[a:45 b:30 c:25]" {
		t.Errorf("got %s", got)
	}
}

func TestMove_ToAThirdSource(t *testing.T) {
	shares := func(a, b, c int) map[string]int { return map[string]int{"a": a, "b": b, "c": c} }
	steps := service.Strategy{Canary: []int{10}}
	for name, tc := range map[string]struct {
		first           service.Strategy
		step, afterUndo map[string]int
	}{
		"while the second is watched":     {service.Strategy{}, shares(0, 90, 10), shares(0, 100, 0)},
		"during the canary of the second": {steps, shares(90, 0, 10), shares(100, 0, 0)},
	} {
		m := Move{}.Next(shares(100, 0, 0), shares(0, 100, 0), tc.first, time.Time{})
		if m = m.Next(m.Shares(), shares(0, 0, 100), steps, time.Time{}); m.Revision != "c" {
			t.Errorf("%s: the move is to %q", name, m.Revision)
		} else if !maps.Equal(m.Shares(), tc.step) || !maps.Equal(m.Aborted().Shares(), tc.afterUndo) {
			t.Errorf("%s: the shares are %v, and after a rollback %v", name, m.Shares(), m.Aborted().Shares())
		}
	}
}

// The earlier source may have broken since it lost its traffic.
func TestMove_BackIsJudgedToo(t *testing.T) {
	shares := func(a int) map[string]int { return map[string]int{"a": a, "b": 100 - a} }
	watched := Move{}.Next(shares(100), shares(0), service.Strategy{}, time.Time{})
	for _, a := range []int{100, 50} {
		m := watched.Next(shares(0), shares(a), service.Strategy{Canary: []int{10}}, time.Time{})
		if m.Revision != "a" || !maps.Equal(m.Shares(), shares(10)) || !maps.Equal(m.Aborted().Shares(), shares(0)) {
			t.Errorf("back to %d%%: %+v", a, m)
		}
	}
}
