package controller_test

import (
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/controller"
	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/alert"
	"github.com/fairlead-platform/fairlead/internal/schema/canary"
	"github.com/fairlead-platform/fairlead/internal/schema/condition"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
	"github.com/fairlead-platform/fairlead/internal/testutil/hosttest"
)

const (
	rev1, rev2, rev3 = "hello-00001", "hello-00002", "hello-00003"
	watchPeriod      = 3 * time.Minute
)

// rolloutFixture runs the service "hello". It is also the analyzer, which reports what the test sets.
type rolloutFixture struct {
	*fixture
	leader *replica

	mu         sync.Mutex
	observed   time.Time
	busy       time.Duration // with requests, until observed
	health     rolloutHealth
	accusation canary.Accusation
	rehearsals canary.RehearsalState
	compared   canary.Key     // the latest comparison
	caller     canary.Seconds // the requests that the service "web" has served, if it calls this one
}

type rolloutHealth struct {
	fewErrors   bool   // too few for a suspicion
	pastErrors  bool   // they have stopped, but the suspicion remains
	idle        bool   // no requests arrive
	fewCompared bool   // the baseline has had only two requests
	bad         string // the revisions that fail their requests
	bothFailing bool
	pastOutage  bool   // the baseline failed while it had the traffic, so failures raise no suspicion
	slow        string // the revision that is slower
	unfit       bool   // the baseline lacks an endpoint
	bypassed    bool   // discovery has taken the revision's traffic away
	dissenter   string
	undecided   bool // the comparison shows signs of a regression
	checks      teamChecks
}

func (h rolloutHealth) fails(revision string) bool { return strings.Contains(h.bad, revision) }

// withRollout deploys release "one" with n instances, then runs f.
func withRollout(t *testing.T, n int, edit func(*service.Desired), f func(r *rolloutFixture)) {
	t.Helper()
	withCluster(t, 1, func(base *fixture) {
		r := &rolloutFixture{fixture: base}
		r.startLeader()
		r.write("hello", func(d *service.Desired) {
			d.Template.Command, d.Instances = []string{"one"}, n
			if edit != nil {
				edit(d)
			}
		})
		r.awaitServing(10*time.Second, "hello", rev1)
		r.observed = time.Now()
		f(r)
	})
}

func (r *rolloutFixture) startLeader() {
	r.leader = r.start(options{warm: watchPeriod, edit: func(c *controller.Config) {
		c.Analyzer, c.Requests, c.RunSmokeTest, c.QueryGate = r, noDemand{}, r.runSmokeTest, r.queryGate
	}})
}

// noDemand reports that no requests are in flight, so autoscaled revisions shrink to their minimum.
type noDemand struct{}

func (noDemand) Concurrency(string) (_, _ map[string]float64) { return nil, nil }
func (noDemand) GatewayReporting(string) bool                 { return true }
func (noDemand) LastRequest(string) time.Time                 { return time.Time{} }

func (r *rolloutFixture) set(h rolloutHealth) {
	r.observe()
	r.mu.Lock()
	defer r.mu.Unlock()
	r.health = h
}

func (r *rolloutFixture) observe() (rolloutHealth, uint64) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if !r.health.idle {
		r.busy += time.Since(r.observed)
	}
	r.observed = time.Now()
	return r.health, uint64(r.busy.Seconds()) * 50
}

// Compare finds a regression only while the gateway sends requests to both revisions.
func (r *rolloutFixture) Compare(k canary.Key, o canary.Options) canary.Result {
	h, n := r.observe()
	r.mu.Lock()
	r.compared = k
	r.mu.Unlock()
	out := canary.Result{Compared: n, Revision: canary.Summary{Requests: n}, Baseline: canary.Summary{Requests: n}, BothFailing: h.bothFailing, Undecided: h.undecided, Dissenter: h.dissenter}
	if h.fails(k.Revision) {
		out.Revision.Errors = n / 2
	}
	if h.fewCompared {
		out.Compared, out.Baseline.Requests = 2, 2
	}
	switch out.Bypassed = h.bypassed && k.Revision == rev2; {
	case r.share(k.Revision) == 0 || r.share(k.Baseline) == 0:
	case h.unfit:
		out.BaselineUnfit, out.Undecided = true, h.fails(k.Revision)
	case h.fails(k.Baseline):
		out.Baseline.Errors, out.BothFailing = n/2, h.fails(k.Revision)
	case h.fails(k.Revision):
		out.Regression = canary.ErrorRate
	case h.slow == k.Revision && o.WarmingUp:
		out.Undecided = !o.AllowSlower
	case h.slow == k.Revision && o.AllowSlower:
		out.Slower = true
	case h.slow == k.Revision:
		out.Regression = canary.Latency
	}
	return out
}

func (r *rolloutFixture) Suspect(_, revision, _ string, o canary.Options) canary.Suspicion {
	h, n := r.observe()
	if h.fails(revision) && h.pastOutage {
		return canary.Suspicion{Revision: canary.Summary{Requests: n, Errors: n}, Baseline: canary.Summary{Requests: 100, Errors: 100}}
	}
	if h.fails(revision) || h.bothFailing || h.undecided {
		return canary.Suspicion{Kind: canary.ErrorRate, Revision: canary.Summary{Requests: n, Errors: n / 2}}
	}
	out := canary.Suspicion{Revision: canary.Summary{Requests: n}}
	if h.pastErrors {
		out.Kind, out.Revision.Errors = canary.ErrorRate, 30
	}
	if h.fewErrors {
		out.Revision = canary.Summary{Requests: 6, Errors: 6}
	}
	if h.slow == revision && !o.WarmingUp {
		out.Kind = canary.Latency
	}
	return out
}

func (r *rolloutFixture) SlowStart(string) ([]int, time.Duration) { return []int{10, 40}, time.Minute }

// share returns the percentage of requests that the gateway sends to the revision.
func (r *rolloutFixture) share(revision string) (percent int) {
	if t := r.gateways.Gateway("g1").Table(); t != nil {
		route, _ := t.Route("hello")
		for _, s := range route.Splits {
			if s.Revision == revision {
				percent += s.Percent
			}
		}
	}
	return percent
}

func (r *rolloutFixture) tryRelease(release string, edit func(*service.DeployEdit)) error {
	d, c, revs := r.desired("hello"), r.catalog("hello"), list[service.Revision](r.fixture, service.KindRevision.Name, "hello")
	d = d.WithoutFailedSplit(c, revs, list[saga.Record](r.fixture, service.KindSaga.Name, "hello"))
	e := service.DeployEdit{Template: d.LastSuccessful(c, revs).Template}
	e.Template.Command = []string{release}
	edit(&e)
	next, err := service.Deploy(&d, "hello", e, c, revs)
	if err == nil {
		r.update("hello", func(service.Desired) (service.Desired, error) { return next, nil })
	}
	return err
}

func (r *rolloutFixture) release(release string, s service.Strategy) {
	r.t.Helper()
	if err := r.tryRelease(release, func(e *service.DeployEdit) { e.StrategyOverride = s }); err != nil {
		r.t.Fatal(err)
	}
}

func (r *rolloutFixture) promote(full bool) {
	r.update("hello", func(d service.Desired) (service.Desired, error) {
		next, _, err := service.Promote(d, r.catalog("hello"), nil, list[saga.Record](r.fixture, service.KindSaga.Name, "hello"), full)
		return next, err
	})
}

func (r *rolloutFixture) awaitStatus(limit time.Duration, phase service.Phase, reason alert.Reason) (s service.RolloutStatus) {
	r.t.Helper()
	r.within(limit, fmt.Sprintf("the rollout is %s (%s)", phase, reason), func() bool {
		s, _ = r.leader.Rollout("hello")
		return s.Phase == phase && s.Reason == reason
	})
	return s
}

func (r *rolloutFixture) awaitShare(limit time.Duration, revision string, percent int) {
	r.t.Helper()
	r.within(limit, fmt.Sprintf("%s has %d%%", revision, percent), func() bool {
		return r.share(revision) == percent && service.PercentOf(r.catalog("hello").Traffic, revision) == percent
	})
}

// awaitRollback checks that the second revision is rolled back for good, and that the next deploy works.
func (r *rolloutFixture) awaitRollback(limit time.Duration, reason alert.Reason, n int) {
	r.t.Helper()
	r.awaitStatus(limit, service.PhaseRolledBack, reason)
	time.Sleep(30 * time.Second)
	if got := r.revision(rev2).State; r.share(rev1) != 100 || len(r.live(rev1)) != n || len(r.live(rev2)) > 0 || got == service.RevisionServing {
		r.t.Fatalf("after the rollback, %s has %d%% and %d instances; %s is %s\n%s", rev1, r.share(rev1), len(r.live(rev1)), rev2, got, r.dump())
	}
	if last := r.catalog("hello").LastRevision; last != 2 {
		r.t.Fatalf("the release was retried as revision %d", last)
	}
	r.wantAlert("ReleaseRolledBack", reason != service.ReasonAborted)
	r.release("three", service.Strategy{})
	r.awaitShare(time.Minute, rev3, 100)
	r.wantAlert("ReleaseRolledBack", false)
}

func (r *rolloutFixture) wantAlert(reason alert.Reason, want bool) {
	r.t.Helper()
	alerts := r.leader.ServiceAlerts("hello")
	if i := slices.IndexFunc(alerts, func(a alert.Alert) bool { return a.Reason == reason }); i >= 0 != want {
		r.t.Errorf("alert %s is active = %v, want %v", reason, !want, want)
	} else if want && len(alerts[i].Actions) == 0 {
		r.t.Errorf("alert %s suggests no action", reason)
	}
}

// rolloutTrace is what the gateway and hosts did during a rollout.
type rolloutTrace struct {
	shares       []int       // of the second revision, in order
	liveAt       map[int]int // its live instances when it first had each share
	maxProcesses int
}

// trace records the rollout until stop is called. It fails the test if a revision has too few of the n
// instances for its share.
func (r *rolloutFixture) trace(n int) (stop func() rolloutTrace) {
	out := rolloutTrace{liveAt: map[int]int{}}
	sample := func() {
		if p := r.share(rev2); p > 0 && len(out.shares) == 0 || len(out.shares) > 0 && p != out.shares[len(out.shares)-1] {
			out.shares, out.liveAt[p] = append(out.shares, p), len(r.live(rev2))
		}
		out.maxProcesses = max(out.maxProcesses, len(r.hosts.Running()))
		for _, rev := range []string{rev1, rev2} {
			if p, live := r.share(rev), len(r.live(rev)); 100*live+50 < n*p && !r.t.Failed() {
				r.t.Errorf("%s has %d%% of the traffic with %d of %d instances", rev, p, live, n)
			}
		}
	}
	done, finished := make(chan struct{}), make(chan struct{})
	go func() {
		defer close(finished)
		for sample(); ; sample() {
			select {
			case <-done:
				return
			case <-r.finished:
				return
			case <-time.After(250 * time.Millisecond):
			}
		}
	}()
	return func() rolloutTrace { close(done); <-finished; sample(); return out }
}

func canaryAt(steps ...int) service.Strategy {
	return service.Strategy{Canary: steps, StepDuration: 10 * time.Second}
}

func TestCanary_SizesEachStepAndCompletes(t *testing.T) {
	withRollout(t, 8, nil, func(r *rolloutFixture) {
		stop := r.trace(8)
		r.release("two", canaryAt(5, 25, 50))
		r.awaitShare(30*time.Second, rev2, 25)
		r.leader.stop()
		r.startLeader()
		r.awaitStatus(2*time.Minute, service.PhaseWatching, service.ReasonWatching)
		got := stop()
		if want := []int{5, 25, 50, 100}; !slices.Equal(got.shares, want) {
			t.Errorf("shares = %v, want %v", got.shares, want)
		}
		if want := "map[5:1 25:2 50:4 100:8]"; fmt.Sprint(got.liveAt) != want {
			t.Errorf("instances by share = %v, want %s", got.liveAt, want)
		}
		r.awaitStatus(watchPeriod+10*time.Second, service.PhaseComplete, service.ReasonVerified)
		r.within(time.Minute, "the baseline stops", func() bool { return len(r.live(rev1)) == 0 })
	})
}

func TestCanary_RollsBack(t *testing.T) {
	gated := canaryAt(10, 60)
	gated.PauseAt = []int{60}
	regress := func(r *rolloutFixture) { r.set(rolloutHealth{bad: rev2}) }
	atGate := func(r *rolloutFixture) {
		r.awaitStatus(time.Minute, service.PhaseProgressing, service.ReasonAwaitingPromotion)
		time.Sleep(time.Minute)
	}
	abort := func(r *rolloutFixture) {
		if err := r.abort("hello"); err != nil {
			r.t.Fatal(err)
		}
	}
	for name, tc := range map[string]struct {
		do     func(r *rolloutFixture)
		reason alert.Reason
	}{
		"at the first step": {regress, "ErrorRateRegression"},
		"at a gate":         {func(r *rolloutFixture) { atGate(r); regress(r) }, "ErrorRateRegression"},
		"while paused": {func(r *rolloutFixture) {
			r.update("hello", service.Pause)
			time.Sleep(time.Minute)
			r.awaitShare(0, rev2, 10)
			regress(r)
		}, "ErrorRateRegression"},
		"while its next instances start": {func(r *rolloutFixture) {
			r.breakRelease("two", hosttest.Behaviour{NeverListens: true})
			r.within(20*time.Second, "the canary grows", func() bool { return len(r.revision(rev2).Slots) > 1 })
			regress(r)
		}, "ErrorRateRegression"},
		"if its next instances fail": {func(r *rolloutFixture) {
			r.breakRelease("two", hosttest.Behaviour{ExitAfter: 100 * time.Millisecond})
			time.Sleep(time.Minute)
		}, "CrashLoop"},
		"on abort":           {abort, service.ReasonAborted},
		"on abort at a gate": {func(r *rolloutFixture) { atGate(r); abort(r) }, service.ReasonAborted},
	} {
		t.Run(name, func(t *testing.T) {
			withRollout(t, 4, nil, func(r *rolloutFixture) {
				defer r.forbidOutage("hello", "g1")()
				r.release("two", gated)
				r.awaitShare(10*time.Second, rev2, 10)
				tc.do(r)
				r.awaitRollback(5*time.Second, tc.reason, 4)
			})
		})
	}
}

func TestCanary_Promote(t *testing.T) {
	withRollout(t, 2, nil, func(r *rolloutFixture) {
		r.release("two", service.Strategy{Canary: []int{5, 25, 50, 75}, PauseAt: []int{25}, StepDuration: time.Hour})
		r.awaitShare(10*time.Second, rev2, 5)
		r.promote(false)
		r.awaitShare(10*time.Second, rev2, 25)
		time.Sleep(time.Minute)
		r.awaitShare(0, rev2, 25)
		stop := r.trace(2)
		r.promote(true)
		r.awaitStatus(15*time.Second, service.PhaseWatching, service.ReasonWatching)
		if got := stop().shares; !slices.Equal(got, []int{25, 100}) {
			t.Errorf("shares = %v", got)
		}
		_, _, err := service.Promote(r.desired("hello"), r.catalog("hello"), nil, nil, false)
		wantInputError(t, err, "no canary")
	})
}

func TestCanary_WithoutTrafficIsInconclusive(t *testing.T) {
	for _, policy := range []service.InconclusivePolicy{"", service.InconclusivePromote, service.InconclusiveRollback} {
		t.Run(string(policy), func(t *testing.T) {
			withRollout(t, 1, nil, func(r *rolloutFixture) {
				r.set(rolloutHealth{idle: true})
				s := canaryAt(10)
				s.OnInconclusive = policy
				r.release("two", s)
				if r.awaitStatus(20*time.Second, service.PhaseProgressing, service.ReasonInconclusive).Waiting {
					t.Error("the policy applied before the step's timeout")
				}
				switch policy {
				case service.InconclusiveRollback:
					r.awaitRollback(time.Minute, service.ReasonInconclusive, 1)
				case service.InconclusivePromote:
					r.awaitShare(time.Minute, rev2, 100)
					r.awaitStatus(watchPeriod+10*time.Second, service.PhaseComplete, service.ReasonInconclusive)
				default:
					time.Sleep(5 * time.Minute)
					r.awaitShare(0, rev2, 10)
					r.wantAlert("CanaryInconclusive", true)
					r.set(rolloutHealth{})
					r.awaitShare(10*time.Second, rev2, 100)
				}
			})
		})
	}
}

func TestCanary_OneWorkloadOnlyHoldsTheStep(t *testing.T) {
	for _, policy := range []service.InconclusivePolicy{service.InconclusivePromote, service.InconclusiveRollback} {
		withRollout(t, 1, nil, func(r *rolloutFixture) {
			r.set(rolloutHealth{undecided: true, dissenter: "billing"})
			s := canaryAt(10)
			s.OnInconclusive = policy
			r.release("two", s)
			time.Sleep(2 * time.Minute)
			r.awaitShare(0, rev2, 10)
			r.wantAlert("CanaryInconclusive", true)
		})
	}
}

func TestCanary_OperatorTakesOver(t *testing.T) {
	for name, do := range map[string]func(r *rolloutFixture){
		"new deploy": func(r *rolloutFixture) {
			r.release("three", canaryAt(20))
			r.awaitShare(10*time.Second, rev3, 20)
			r.awaitShare(0, rev1, 80)
			r.awaitShare(time.Minute, rev3, 100)
		},
		"rollback": func(r *rolloutFixture) {
			if _, err := r.rollback("hello", ""); err != nil {
				r.t.Fatal(err)
			}
			r.awaitShare(10*time.Second, rev1, 100)
			r.awaitStatus(0, service.PhaseCanceled, service.ReasonAborted)
			r.release("three", canaryAt(20)) // releases the pin
			r.awaitShare(time.Minute, rev3, 100)
		},
		"traffic": func(r *rolloutFixture) {
			r.traffic("hello", service.Target{Revision: rev1, Percent: 10}, service.Target{Revision: rev2, Percent: 90})
			r.awaitShare(10*time.Second, rev2, 90)
			r.awaitStatus(0, service.PhaseWatching, service.ReasonWatching)
		},
	} {
		for _, surge := range []service.Surge{"", "1"} {
			t.Run(name+string(surge), func(t *testing.T) {
				withRollout(t, 4, nil, func(r *rolloutFixture) {
					defer r.trace(4)()
					r.release("two", service.Strategy{Canary: []int{75}, StepDuration: time.Hour, MaxSurge: surge})
					r.awaitShare(time.Minute, rev2, 75)
					time.Sleep(30 * time.Second)
					do(r)
				})
			})
		}
	}
}

func TestAutoRollback_ConfirmsWithTheWarmRevision(t *testing.T) {
	withRollout(t, 4, nil, func(r *rolloutFixture) {
		defer r.forbidOutage("hello", "g1")()
		stop := r.trace(4)
		if err := r.tryRelease("two", func(e *service.DeployEdit) { e.Instances = 5 }); err != nil {
			t.Fatal(err)
		}
		r.awaitShare(10*time.Second, rev2, 100)
		time.Sleep(time.Minute)
		r.set(rolloutHealth{bad: rev2})
		r.awaitStatus(6*time.Second, service.PhaseRolledBack, "ErrorRateRegression")
		if got := stop().shares; got[len(got)-1] != 0 || r.catalog("hello").Rollout.Checks != 1 {
			t.Errorf("shares = %v, rollout = %+v", got, r.catalog("hello").Rollout)
		}
		r.awaitRollback(0, "ErrorRateRegression", 4)
	})
}

func TestAutoRollback_ChecksBaselineThatFailedInAnEarlierOutage(t *testing.T) {
	withRollout(t, 2, nil, func(r *rolloutFixture) {
		r.release("two", service.Strategy{})
		r.awaitShare(10*time.Second, rev2, 100)
		r.set(rolloutHealth{bad: rev2, pastOutage: true})
		r.awaitStatus(10*time.Second, service.PhaseRolledBack, "ErrorRateRegression")
	})
}

func TestAutoRollback_OnlyAlertsIfBothFail(t *testing.T) {
	withRollout(t, 2, nil, func(r *rolloutFixture) {
		r.release("two", service.Strategy{})
		r.awaitShare(10*time.Second, rev2, 100)
		r.set(rolloutHealth{bothFailing: true})
		r.awaitShare(5*time.Second, rev1, 10)
		r.awaitShare(70*time.Second, rev2, 100)
		r.wantAlert(service.ReasonBothFailing, true)
		r.awaitStatus(10*time.Minute, service.PhaseComplete, service.ReasonBothFailing)
		r.awaitShare(0, rev2, 100)
		r.wantAlert(service.ReasonBothFailing, true)
		r.set(rolloutHealth{})
		r.wantAlert(service.ReasonBothFailing, false)
	})
}

func TestAutoRollback_SlownessOnlyAlertsByDefault(t *testing.T) {
	for name, tc := range map[string]struct {
		strategy service.Strategy
		shares   []int // nil if it is rolled back
	}{
		"ordinary deploy": {service.Strategy{}, []int{100}},
		"slow start":      {service.Strategy{SlowStart: true}, []int{10, 40, 100}},
		"canary":          {canaryAt(10), nil},
		"on request":      {service.Strategy{RollbackOnLatency: new(true)}, nil},
	} {
		t.Run(name, func(t *testing.T) {
			withRollout(t, 2, nil, func(r *rolloutFixture) {
				stop := r.trace(2)
				r.set(rolloutHealth{slow: rev2})
				r.release("two", tc.strategy)
				if tc.shares == nil {
					r.awaitRollback(2*time.Minute, "LatencyRegression", 2)
					return
				}
				r.awaitStatus(2*time.Minute, service.PhaseWatching, service.ReasonSlower)
				r.wantAlert(service.ReasonSuspected, true)
				r.awaitStatus(watchPeriod+10*time.Second, service.PhaseComplete, service.ReasonVerified)
				if got := stop().shares; !slices.Equal(got, tc.shares) {
					t.Errorf("shares = %v, want %v", got, tc.shares)
				}
			})
		})
	}
}

func TestAutoRollback_NeverToAnUnfitBaseline(t *testing.T) {
	withRollout(t, 2, nil, func(r *rolloutFixture) {
		r.set(rolloutHealth{bad: rev2, unfit: true})
		r.release("two", service.Strategy{})
		r.awaitStatus(15*time.Second, service.PhaseWatching, service.ReasonSuspected)
		r.awaitShare(2*time.Second, rev2, 100)
		r.awaitStatus(watchPeriod+10*time.Second, service.PhaseComplete, service.ReasonSuspected)
		r.wantAlert(service.ReasonSuspected, true)
		if got := r.catalog("hello").Rollout.Checks; got != 1 || r.share(rev2) != 100 {
			t.Errorf("%s has %d%% after %d checks, want 100%% after one", rev2, r.share(rev2), got)
		}
	})
	withRollout(t, 2, nil, func(r *rolloutFixture) {
		r.set(rolloutHealth{bad: rev2, unfit: true})
		s := canaryAt(50)
		s.OnInconclusive = service.InconclusiveRollback
		r.release("two", s)
		time.Sleep(2 * time.Minute)
		r.awaitShare(0, rev2, 50)
		r.wantAlert("CanaryInconclusive", true)
	})
}

func TestAutoRollback_UndecidedCheckIsNotVerified(t *testing.T) {
	withRollout(t, 1, nil, func(r *rolloutFixture) {
		r.set(rolloutHealth{undecided: true})
		r.release("two", service.Strategy{})
		r.awaitStatus(11*time.Minute, service.PhaseComplete, service.ReasonSuspected)
		r.awaitShare(5*time.Second, rev2, 100)
		r.wantAlert(service.ReasonSuspected, true)
	})
}

// startCheck deploys a release that is suspected. Its baseline takes 10 s to start, and has no traffic yet.
func (r *rolloutFixture) startCheck() {
	r.releaseAndServe("two")
	r.breakRelease("one", hosttest.Behaviour{ReadyAfter: 10 * time.Second})
	r.hosts.Kill(r.live(rev1)[0].ID)
	time.Sleep(time.Second)
	r.set(rolloutHealth{undecided: true})
	r.awaitStatus(5*time.Second, service.PhaseConfirming, "ErrorRateRegression")
	r.awaitShare(0, rev2, 100)
}

func TestAutoRollback_CheckComparesOnlyOnceTheBaselineServes(t *testing.T) {
	withRollout(t, 1, nil, func(r *rolloutFixture) {
		comparison := func() canary.Key {
			r.leader.Rollout("hello")
			r.mu.Lock()
			defer r.mu.Unlock()
			return r.compared
		}
		r.startCheck()
		before := comparison()
		if r.awaitShare(20*time.Second, rev1, 10); comparison() == before {
			t.Errorf("the comparison %+v did not start again", before)
		}
	})
}

func TestAutoRollback_TrafficCommandEndsACheck(t *testing.T) {
	for name, share := range map[string]int{"while the baseline starts": 0, "while it serves": 10} {
		t.Run(name, func(t *testing.T) {
			withRollout(t, 1, nil, func(r *rolloutFixture) {
				r.startCheck()
				r.awaitShare(20*time.Second, rev1, share)
				r.update("hello", func(d service.Desired) (service.Desired, error) { return service.EndCheck(d), nil })
				r.awaitStatus(5*time.Second, service.PhaseWatching, service.ReasonSuspected)
				for range 6 {
					time.Sleep(5 * time.Second)
					r.awaitShare(0, rev2, 100)
				}
				if got, want := r.catalog("hello").ObservedGeneration, r.desired("hello").Generation; got != want {
					t.Errorf("generation %d is applied, want %d", got, want)
				}
				r.set(rolloutHealth{bad: rev2}) // it is still watched
				r.awaitStatus(time.Minute, service.PhaseRolledBack, "ErrorRateRegression")
			})
		})
	}
}

func TestAutoRollback_ReturnsToPlaintextOnlyFromTheFirstMTLSRelease(t *testing.T) {
	for name, releases := range map[string][]string{"first": {"two"}, "later": {"two", "three"}} {
		t.Run(name, func(t *testing.T) {
			withRollout(t, 1, nil, func(r *rolloutFixture) {
				for i, release := range releases {
					if err := r.tryRelease(release, func(e *service.DeployEdit) { e.Template.MTLS = true }); err != nil {
						t.Fatal(err)
					}
					r.awaitShare(15*time.Second, []string{rev2, rev3}[i], 100)
				}
				r.set(rolloutHealth{undecided: true})
				check := r.awaitStatus(15*time.Second, service.PhaseConfirming, "ErrorRateRegression")
				r.set(rolloutHealth{bad: check.Revision})
				end := r.awaitStatus(15*time.Second, service.PhaseRolledBack, "ErrorRateRegression")
				for _, s := range []service.RolloutStatus{check, end} {
					want, fallback := []string{rev1, rev2}[len(releases)-1], r.catalog("hello").Verified
					if s.Baseline != want || fallback != want || strings.Contains(s.Message, "plaintext") != (want == rev1) {
						t.Errorf("got the baseline %s, the fallback %s and %q; want %s", s.Baseline, fallback, s.Message, want)
					}
				}
			})
		})
	}
}

func TestAutoRollback_SuspectedRevisionIsNoBaseline(t *testing.T) {
	withRollout(t, 2, nil, func(r *rolloutFixture) {
		r.set(rolloutHealth{undecided: true})
		r.release("two", service.Strategy{})
		r.awaitShare(15*time.Second, rev2, 90)
		r.release("three", service.Strategy{})
		r.awaitStatus(15*time.Second, service.PhaseConfirming, "ErrorRateRegression")
		r.awaitShare(15*time.Second, rev3, 90)
		r.set(rolloutHealth{bad: rev3})
		r.awaitShare(15*time.Second, rev1, 100)
	})
}

func TestCanary_StepRestartsAfterSharedFailure(t *testing.T) {
	withRollout(t, 1, nil, func(r *rolloutFixture) {
		r.set(rolloutHealth{bothFailing: true})
		s := canaryAt(50)
		s.OnInconclusive = service.InconclusiveRollback
		r.release("two", s)
		time.Sleep(2 * time.Minute)
		r.set(rolloutHealth{idle: true})
		time.Sleep(8 * time.Second)
		r.awaitShare(0, rev2, 50)
		wantInputError(t, r.tryRelease("three", func(e *service.DeployEdit) { e.NoTraffic = true }), "during the rollout")
		r.set(rolloutHealth{})
		r.awaitShare(10*time.Second, rev2, 100)
	})
}

func TestSurge_CountsEarlierRevisions(t *testing.T) {
	bounded := service.Strategy{MaxSurge: "1"}
	for name, prepare := range map[string]func(*rolloutFixture){
		"standby": func(r *rolloutFixture) {
			r.release("two", service.Strategy{})
			r.awaitShare(10*time.Second, rev2, 100)
		},
		"aborted": func(r *rolloutFixture) {
			r.release("two", service.Strategy{Canary: []int{75}, StepDuration: time.Hour, MaxSurge: "1"})
			r.awaitShare(time.Minute, rev2, 75)
			if err := r.abort("hello"); err != nil {
				r.t.Fatal(err)
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			withRollout(t, 4, nil, func(r *rolloutFixture) {
				prepare(r)
				r.release("three", bounded)
				r.within(2*time.Minute, "the deploy starts", func() bool { return r.catalog("hello").LastRevision == 3 })
				stop := r.trace(4)
				r.awaitShare(2*time.Minute, rev3, 100)
				if got := stop().maxProcesses; got > 5 {
					t.Errorf("%d instances ran at once, want at most 5", got)
				}
			})
		})
	}
}

func TestSurge_NewLeaderWaitsForHosts(t *testing.T) {
	withRollout(t, 4, nil, func(r *rolloutFixture) {
		r.release("two", service.Strategy{Canary: []int{75}, StepDuration: time.Hour, MaxSurge: "1"})
		r.awaitShare(time.Minute, rev2, 75)
		time.Sleep(10 * time.Second)
		r.leader.stop()
		r.hosts.Disconnect("a")
		r.hosts.Disconnect("b")
		r.set(rolloutHealth{bad: rev2})
		r.startLeader()
		time.Sleep(3 * time.Second)
		r.hosts.Connect("a")
		r.hosts.Connect("b")
		r.awaitShare(8*time.Second, rev2, 50)
	})
}

func TestAutoRollback_CrashLoop(t *testing.T) {
	exclusive := func(d *service.Desired) { d.Template.Handover = workload.HandoverExclusive }
	for name, tc := range map[string]struct {
		edit     func(*service.Desired)
		strategy service.Strategy
		crashing int  // of the revision's four instances
		shared   bool // the baseline's instances crash too
		want     bool
	}{
		"half of the instances":    {crashing: 2, want: true},
		"one instance":             {crashing: 1},
		"both revisions":           {crashing: 4, shared: true},
		"disabled":                 {crashing: 4, strategy: service.Strategy{AutoRollback: new(false)}},
		"shared request group":     {crashing: 2, edit: func(d *service.Desired) { d.Template.Group = "g" }, want: true},
		"exclusive":                {crashing: 4, edit: exclusive},
		"exclusive and turned on":  {crashing: 4, edit: exclusive, strategy: service.Strategy{AutoRollback: new(true)}, want: true},
		"surge limit, all crashed": {crashing: 4, strategy: service.Strategy{MaxSurge: "1"}, want: true},
	} {
		t.Run(name, func(t *testing.T) {
			withRollout(t, 4, tc.edit, func(r *rolloutFixture) {
				r.release("two", tc.strategy)
				r.awaitShare(time.Minute, rev2, 100)
				slots := r.revision(rev2).Slots[:tc.crashing]
				for range 4 {
					time.Sleep(8 * time.Second)
					for _, i := range r.hosts.Running() {
						if slices.ContainsFunc(slots, func(s service.Slot) bool { return s.ID == i.Slot }) ||
							tc.shared && i.Revision == rev1 && i.State == fleet.InstanceLive {
							r.hosts.Kill(i.ID)
						}
					}
				}
				if tc.want {
					r.awaitRollback(time.Minute, "CrashLoop", 4)
					return
				}
				time.Sleep(10 * time.Second)
				r.wantAlert(service.ReasonBothFailing, tc.shared)
				time.Sleep(30 * time.Second)
				r.awaitShare(0, rev2, 100)
				r.wantAlert(service.ReasonBothFailing, false) // both have recovered
			})
		})
	}
}

func TestAutoRollback_ManualSplit(t *testing.T) {
	withRollout(t, 2, nil, func(r *rolloutFixture) {
		if err := r.tryRelease("two", func(e *service.DeployEdit) { e.NoTraffic, e.Tag = true, "next" }); err != nil {
			t.Fatal(err)
		}
		r.set(rolloutHealth{bad: rev2})
		time.Sleep(2 * watchPeriod)
		r.awaitStatus(0, service.PhaseWatching, service.ReasonNoTraffic)
		r.traffic("hello", service.Target{Revision: rev1, Percent: 80}, service.Target{Revision: rev2, Percent: 20})
		r.awaitRollback(5*time.Second, "ErrorRateRegression", 2)
	})
}

func TestSurge_LimitsInstancesInBothDirections(t *testing.T) {
	for _, tc := range []struct {
		n, extra int
		surge    service.Surge
		steps    []int
	}{{8, 2, "25%", nil}, {3, 1, "1", nil}, {1, 1, "25%", nil}, {7, 2, "2", []int{5, 50}}, {4, 1, "1", []int{10}}} {
		t.Run(fmt.Sprint(tc), func(t *testing.T) {
			withRollout(t, tc.n, nil, func(r *rolloutFixture) {
				r.hosts.SetBehaviour(func(string, workload.Assignment) hosttest.Behaviour {
					return hosttest.Behaviour{DrainFor: 2 * time.Second} // long enough for the trace to see an overlap
				})
				stop := r.trace(tc.n)
				s := service.Strategy{}
				if tc.steps != nil {
					s = canaryAt(tc.steps...)
				}
				s.MaxSurge = tc.surge
				r.release("two", s)
				r.awaitStatus(5*time.Minute, service.PhaseWatching, service.ReasonWatching)
				if live := len(r.live(rev2)); live != tc.n {
					t.Errorf("%d instances after the rollout, want %d", live, tc.n)
				}
				r.set(rolloutHealth{bad: rev2})
				r.awaitStatus(5*time.Minute, service.PhaseRolledBack, "ErrorRateRegression")
				if got := stop(); got.maxProcesses > tc.n+tc.extra {
					t.Errorf("%d instances ran at once, want at most %d; shares: %v", got.maxProcesses, tc.n+tc.extra, got.shares)
				}
				r.awaitRollback(0, "ErrorRateRegression", tc.n)
			})
		})
	}
}

func TestSlowStart_FollowsTheRampWithoutRequests(t *testing.T) {
	withRollout(t, 2, nil, func(r *rolloutFixture) {
		r.set(rolloutHealth{idle: true})
		stop := r.trace(2)
		r.release("two", service.Strategy{SlowStart: true})
		r.awaitShare(10*time.Second, rev2, 10)
		start := time.Now()
		r.awaitShare(70*time.Second, rev2, 100)
		if got := stop(); !slices.Equal(got.shares, []int{10, 40, 100}) || got.liveAt[10] != 2 || time.Since(start) < time.Minute {
			t.Errorf("%+v after %s", got, time.Since(start))
		}
	})
}

func TestCanary_Autoscaled(t *testing.T) {
	scaled := func(d *service.Desired) { d.Autoscaling = service.Autoscaling{Min: 4, Max: 10} }
	for _, surge := range []service.Surge{"", "50%"} {
		withRollout(t, 4, scaled, func(r *rolloutFixture) {
			r.hosts.SetBehaviour(func(string, workload.Assignment) hosttest.Behaviour {
				return hosttest.Behaviour{DrainFor: 5 * time.Second} // long enough for the trace to see an overlap
			})
			s := canaryAt(25)
			s.MaxSurge = surge
			stop := r.trace(4)
			r.release("two", s)
			r.awaitStatus(5*time.Minute, service.PhaseWatching, service.ReasonWatching)
			if got := stop(); got.liveAt[25] != 1 || got.liveAt[100] < 4 || surge != "" && got.maxProcesses > 6 {
				t.Errorf("surge %q: %+v", surge, got)
			}
			r.set(rolloutHealth{bad: rev2})
			r.awaitRollback(time.Minute, "ErrorRateRegression", 4)
		})
	}
}

func TestCanary_RefusedWhereRevisionsCannotShareTraffic(t *testing.T) {
	for want, edit := range map[string]func(*service.Desired){
		"exclusive handover": func(d *service.Desired) { d.Template.Handover = workload.HandoverExclusive },
		"request group":      func(d *service.Desired) { d.Template.Group = "g" },
	} {
		withRollout(t, 1, edit, func(r *rolloutFixture) {
			for _, s := range []service.Strategy{canaryAt(5), {SlowStart: true}, {MaxSurge: "1"}} {
				wantInputError(t, r.tryRelease("two", func(e *service.DeployEdit) { e.StrategyOverride = s }), want)
				wantInputError(t, r.tryRelease("two", func(e *service.DeployEdit) { e.Strategy = s }), want)
			}
		})
	}
}

func TestCanary_IsNotBlamedForItsLostHost(t *testing.T) {
	withRollout(t, 4, nil, func(r *rolloutFixture) {
		r.release("two", service.Strategy{Canary: []int{10}, StepDuration: time.Minute})
		r.awaitShare(10*time.Second, rev2, 10)
		r.hosts.PowerOff(r.revision(rev2).Slots[0].Host)
		time.Sleep(2 * fleet.UnreachableAfter)
		r.set(rolloutHealth{bad: rev2})
		time.Sleep(45 * time.Second) // until after the host is lost and its instance is replaced
		r.set(rolloutHealth{})
		r.awaitShare(10*time.Minute, rev2, 100)
	})
}

func TestCanary_RollsBackOnceBypassed(t *testing.T) {
	withRollout(t, 4, nil, func(r *rolloutFixture) {
		r.set(rolloutHealth{idle: true})
		r.release("two", canaryAt(25, 50))
		r.awaitShare(30*time.Second, rev2, 25)
		r.set(rolloutHealth{idle: true, bypassed: true})
		r.awaitRollback(5*time.Second, alert.Reason(service.FailureNotReady), 4)
	})
}

func TestCanary_BypassedWhileAHostIsDown(t *testing.T) {
	for percent, rollsBack := range map[int]bool{10: false, 50: true} { // the first has its only instance there
		withRollout(t, 4, nil, func(r *rolloutFixture) {
			r.set(rolloutHealth{idle: true})
			r.release("two", service.Strategy{Canary: []int{percent}, StepDuration: time.Hour})
			r.awaitShare(30*time.Second, rev2, percent)
			r.hosts.PowerOff(r.revision(rev2).Slots[0].Host)
			time.Sleep(fleet.UnreachableAfter + time.Second)
			r.set(rolloutHealth{idle: true, bypassed: true})
			time.Sleep(5 * time.Second)
			if phase := r.catalog("hello").Rollout.Phase; (phase != service.PhaseProgressing) != rollsBack {
				t.Errorf("at %d%%, phase = %s\n%s", percent, phase, r.dump())
			}
		})
	}
}

func TestCanary_StuckInstanceFlagsNoHostThatRunsTheBaseline(t *testing.T) {
	withRollout(t, 4, nil, func(r *rolloutFixture) {
		r.release("two", service.Strategy{Canary: []int{50}, StepDuration: time.Hour})
		r.awaitShare(30*time.Second, rev2, 50)
		time.Sleep(time.Minute)
		r.hosts.FailReadiness(r.live(rev2)[0])
		if time.Sleep(5 * time.Minute); r.leader.hasAlert(condition.HostUnhealthy.Reason) {
			t.Errorf("alerts = %v", r.leader.Alerts())
		}
	})
}

func TestCanary_IsNotBlamedBeforeTheLossOfItsHostIsNoticed(t *testing.T) {
	for name, tc := range map[string]struct {
		fault      func(r *rolloutFixture, host string)
		gatewayFor time.Duration // still reports the host as connected
		rollsBack  bool
	}{
		"the host falls silent":       {fault: func(r *rolloutFixture, host string) { r.hosts.Stall(host) }},
		"the gateway notices late":    {fault: func(r *rolloutFixture, host string) { r.hosts.PowerOff(host) }, gatewayFor: 15 * time.Second},
		"only the leader has lost it": {fault: func(r *rolloutFixture, host string) { r.hosts.Disconnect(host) }, gatewayFor: time.Hour, rollsBack: true},
	} {
		t.Run(name, func(t *testing.T) {
			withRollout(t, 4, nil, func(r *rolloutFixture) {
				r.release("two", service.Strategy{Canary: []int{10}, StepDuration: time.Hour})
				r.awaitShare(10*time.Second, rev2, 10)
				host, gateway := r.revision(rev2).Slots[0].Host, r.gateways.Gateway("g1")
				if tc.gatewayFor > 0 {
					gateway.SetConnectedHosts(host)
					defer time.AfterFunc(tc.gatewayFor, func() { gateway.SetConnectedHosts() }).Stop()
				}
				tc.fault(r, host)
				time.Sleep(2 * time.Second)
				r.set(rolloutHealth{bad: rev2})
				time.Sleep(40 * time.Second)
				if phase := r.catalog("hello").Rollout.Phase; (phase != service.PhaseProgressing) != tc.rollsBack {
					t.Errorf("phase = %s\n%s", phase, r.dump())
				}
			})
		})
	}
}
