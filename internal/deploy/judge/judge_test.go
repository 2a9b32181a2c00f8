package judge

import (
	"fmt"
	"math"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/alert"
	"github.com/fairlead-platform/fairlead/internal/schema/canary"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
)

// A fact changes the evidence about a healthy release.
type fact func(*Evidence)

type facts []fact

// healthy returns the evidence about a flawless release that has just entered a stage. Its steps last a minute, and
// time out after five.
func healthy(stage Stage) Evidence {
	served := canary.Summary{Requests: 1000}
	e := Evidence{
		Service: "web", Release: "web-2", Baseline: Baseline{Name: "web-1"}, Stage: stage,
		Strategy: service.Strategy{Canary: []int{10}}.WithDefaults(false),
		Share:    100, RequestedShare: 100, StepRequests: 1000,
		Requests: canary.Result{Revision: served, Compared: 1000},
	}
	e.Callers = Callers{All: []Caller{{Name: "shop", SameOwner: true, Usual: served}}, CanWithdraw: true}
	switch stage {
	case Canary, Ramp, UnguardedRamp:
		e.Share, e.Baseline.Share, e.Requests.Baseline = 10, 90, served
	case Checking:
		e.Share, e.Baseline.Share, e.Requests.Baseline = 90, 10, served
		e.Checks = Checks{Count: 1, Suspect: alert.Reason(canary.ErrorRate)}
	case Withdrawn, Returned, WithdrawnAgain:
		failing := canary.Summary{Requests: 300, Errors: 150}
		e.Elapsed, e.Callers.Experiments = 18*time.Second, []service.Experiment{{Caller: "shop", Spent: 12 * time.Second, With: failing, Without: served}}
	case PoolWatching, PoolClosing:
		e.Requests, e.Tasks = canary.Result{}, Tasks{Release: served, Baseline: served}
	default:
		e.History = History{Of: "web-1", Requests: served}
	}
	return e
}

func (fs facts) about(stage Stage) Evidence {
	e := healthy(stage)
	for _, f := range fs {
		f(&e)
	}
	return e
}

func after(d time.Duration) fact      { return func(e *Evidence) { e.Elapsed = d } }
func instances(s InstanceState) fact  { return func(e *Evidence) { e.Instances.State = s } }
func baseline(s BaselineState) fact   { return func(e *Evidence) { e.Baseline.State = s } }
func outage(s OutageState) fact       { return func(e *Evidence) { e.Outage.State = s } }
func errors(t ErrorTrend) fact        { return func(e *Evidence) { e.Errors.Trend = t } }
func proven(r canary.Regression) fact { return func(e *Evidence) { e.Requests.Regression = r } }
func seems(r canary.Regression) fact  { return func(e *Evidence) { e.History.Suspicion = r } }

func policy(p service.InconclusivePolicy) fact {
	return func(e *Evidence) { e.Strategy.OnInconclusive = p }
}

func checked(times int, last CheckResult) fact {
	return func(e *Evidence) { e.Checks = Checks{Count: times, Last: last} }
}

func fails(failed, requests uint64) fact {
	return func(e *Evidence) {
		e.Requests.Revision = canary.Summary{Requests: requests, Errors: failed}
		e.Requests.Compared, e.StepRequests = requests, requests
	}
}

func historyFailed(failed, requests uint64) fact {
	return func(e *Evidence) { e.History.Requests = canary.Summary{Requests: requests, Errors: failed} }
}

func failsTasks(failed, attempts uint64) fact {
	return func(e *Evidence) { e.Tasks.Release = canary.Summary{Requests: attempts, Errors: failed} }
}

func baselineFailedTasks(failed, attempts uint64) fact {
	return func(e *Evidence) { e.Tasks.Baseline = canary.Summary{Requests: attempts, Errors: failed} }
}

// callerFailed gives the caller 100 requests in each of the last seconds, with the given number of errors.
func callerFailed(errors uint32, seconds int) fact {
	return func(e *Evidence) {
		e.Callers.All[0].Recent = slices.Repeat(canary.Seconds{{Requests: 100, Errors: errors}}, seconds)
	}
}

func tested(result service.ExperimentState) fact {
	return func(e *Evidence) {
		e.Callers.Experiments = []service.Experiment{{Caller: "shop", State: result, With: canary.Summary{Requests: 300, Errors: 150}}}
	}
}

var callerWorks, callerBroken = callerFailed(0, 30), callerFailed(50, 30)

func callerAlwaysFailed(e *Evidence) { e.Callers.All[0].Usual.Errors = 400 }
func otherOwner(e *Evidence)         { e.Callers.All[0].SameOwner = false }
func cannotWithdraw(e *Evidence)     { e.Callers.CanWithdraw = false }

// gate adds the condition "errors < 1", with its readings.
func gate(readings ...Reading) fact {
	return func(e *Evidence) {
		e.Gates = []Gate{{service.Gate{Query: "errors", Comparison: "<", Limit: 1}, readings}}
	}
}

var (
	low, high, mixed    = Reading{Values: []float64{0}}, Reading{Values: []float64{1}}, Reading{Values: []float64{0, math.NaN(), 2}}
	notANumber          = Reading{Values: []float64{0, math.NaN()}}
	noData, unreachable = Reading{}, Reading{Error: "cannot reach Prometheus"}
)

var (
	stepOver, timedOut = after(time.Minute), after(5 * time.Minute)
	idle, fewRequests  = fails(0, 0), fails(0, 99)
	promote, rollBack  = policy(service.InconclusivePromote), policy(service.InconclusiveRollback)
	seemsToFail        = seems(canary.ErrorRate)
)

func conviction(e *Evidence) {
	e.Conviction = routing.Conviction{Revision: e.Release, Baseline: e.Baseline.Name}
}
func bothFail(e *Evidence)           { e.Requests.BothFailing = true }
func signs(e *Evidence)              { e.Requests.Undecided = true }
func oneCallerObjects(e *Evidence)   { e.Requests.Undecided, e.Requests.Dissenter = true, "billing" }
func answers4xx(e *Evidence)         { e.Requests.Undecided, e.Requests.Rejecting = true, true }
func newEndpointFails(e *Evidence)   { e.Requests.Undecided, e.Requests.BaselineUnfit = true, true }
func isSlower(e *Evidence)           { e.Requests.Slower, e.History.Suspicion = true, canary.Latency }
func isBypassed(e *Evidence)         { e.Requests.Bypassed = true }
func strictLatency(e *Evidence)      { e.Strategy.RollbackOnLatency = new(true) }
func longWarmUp(e *Evidence)         { e.Strategy.WarmUp = 10 * time.Minute }
func pausesHere(e *Evidence)         { e.Strategy.PauseAt = []int{e.Share} }
func sleeps(e *Evidence)             { e.MaySleep = true }
func withoutTraffic(e *Evidence)     { e.Share = 0 }
func baselineStarting(e *Evidence)   { e.Baseline.Share = 0 }
func unverifiedBaseline(e *Evidence) { e.Baseline.HasOlder = true }
func secondBaseline(e *Evidence)     { e.Baseline.HasNewer = true }
func exitedTwice(e *Evidence)        { e.Instances.Exits, e.Instances.Repeating = 2, 1 }

// specification lists, for each stage, what is known and then the outcome, the reason and the change that follow.
var specification = map[Stage][]struct {
	when  string
	facts facts
	want  string
}{
	Canary: {
		{"the step has just begun", nil, "wait Analyzing: hold"},
		{"the step is over", facts{stepOver}, "pass Shifting: advance"},
		{"the strategy pauses after it", facts{stepOver, pausesHere}, "pass Shifting: await approval"},

		{"a gateway convicts it", facts{conviction}, "fail ErrorRateRegression: roll back"},
		{"it fails more requests", facts{proven(canary.ErrorRate)}, "fail ErrorRateRegression: roll back"},
		{"it hangs", facts{proven(canary.Unresponsive)}, "fail Unresponsive: roll back"},
		{"it is slower", facts{proven(canary.Latency)}, "fail LatencyRegression: roll back"},
		{"it keeps crashing", facts{instances(CrashLoop)}, "fail CrashLoop: roll back"},
		{"it does not start again", facts{instances(NotStarting)}, "fail NotReady: roll back"},
		{"gateways bypass it", facts{isBypassed}, "fail NotReady: roll back"},

		{"both sides crash", facts{instances(BothBroken)}, "wait BothRevisionsFailing: hold"},
		{"both sides fail requests", facts{stepOver, bothFail}, "wait BothRevisionsFailing: hold"},
		{"both keep failing, whatever the policy", facts{timedOut, bothFail, promote}, "unknown BothRevisionsFailing: ask operator"},
		{"a wrong health check excuses no failing requests", facts{instances(BothFailCheck), proven(canary.ErrorRate)}, "fail ErrorRateRegression: roll back"},
		{"a source has no instances yet", facts{timedOut, idle, instances(Awaited), promote}, "wait NoTraffic: hold"},
		{"no instance is ready", facts{timedOut, instances(NoneReady), promote}, "wait Analyzing: hold"},

		{"it has too few requests so far", facts{stepOver, fewRequests}, "wait Inconclusive: hold"},
		{"it shows signs of a regression", facts{stepOver, signs}, "wait Inconclusive: hold"},
		{"an instance has exited", facts{stepOver, instances(Restarted)}, "wait Inconclusive: hold"},
		{"the step times out", facts{timedOut, fewRequests}, "unknown Inconclusive: ask operator"},
		{"the policy then promotes", facts{timedOut, fewRequests, promote}, "unknown Inconclusive: advance"},
		{"but not past a pause", facts{timedOut, fewRequests, promote, pausesHere}, "unknown Inconclusive: await approval"},
		{"the policy then rolls back", facts{timedOut, signs, rollBack}, "unknown Inconclusive: roll back"},
		{"doubts outlast the timeout during the warm-up", facts{timedOut, signs, rollBack, longWarmUp}, "wait Inconclusive: hold"},
		{"no policy acts on one caller's word", facts{timedOut, oneCallerObjects, rollBack}, "unknown Inconclusive: ask operator"},
		{"no policy judges more 4xx", facts{timedOut, answers4xx, promote}, "unknown Inconclusive: ask operator"},
		{"no policy judges a new endpoint", facts{timedOut, newEndpointFails, rollBack}, "unknown Inconclusive: ask operator"},

		{"a gate is met", facts{stepOver, gate(low, high, low)}, "pass Shifting: advance"},
		{"it is violated twice", facts{timedOut, gate(low, high, high), promote}, "wait Analyzing: hold"},
		{"and a third time", facts{gate(high, high, high)}, "fail GateFailed: roll back"},
		{"by one series of several", facts{gate(mixed, mixed, mixed)}, "fail GateFailed: roll back"},
		{"but not in a row", facts{stepOver, gate(high, unreachable, high)}, "wait Analyzing: hold"},
		{"it has not been read", facts{stepOver, gate()}, "wait GateUnavailable: hold"},
		{"it was met, but is unreachable now", facts{stepOver, gate(low, unreachable)}, "wait GateUnavailable: hold"},
		{"it divides by zero", facts{stepOver, gate(notANumber, notANumber, notANumber)}, "wait GateUnavailable: hold"},
		{"no policy passes a gate without data", facts{timedOut, gate(noData), idle, promote}, "unknown GateUnavailable: ask operator"},
		{"nor fails it", facts{timedOut, gate(unreachable), rollBack}, "unknown GateUnavailable: ask operator"},

		{"a caller begins to fail", facts{callerBroken}, "unknown TestingCaller: record experiment"},
		{"that cannot be tested", facts{stepOver, callerBroken, cannotWithdraw}, "wait RegressionSuspected: hold"},
		{"it breaks another owner's caller", facts{timedOut, callerBroken, tested(service.ExperimentBlamed), promote}, "unknown BreaksCaller: ask operator"},
	},
	Ramp: {
		{"the step has just begun", nil, "wait Analyzing: hold"},
		{"the step is over, even without requests", facts{stepOver, idle}, "pass Shifting: advance"},
		{"it fails more requests", facts{proven(canary.ErrorRate)}, "fail ErrorRateRegression: roll back"},
	},
	UnguardedRamp: {
		{"nothing rolls it back", facts{stepOver, instances(CrashLoop), proven(canary.ErrorRate)}, "pass Shifting: advance"},
	},
	Watching: {
		{"nothing is wrong", nil, "wait Watching: hold"},
		{"it has no traffic", facts{withoutTraffic, instances(CrashLoop)}, "wait NoTraffic: hold"},
		{"a gateway convicts it, which needs no check", facts{conviction, seemsToFail}, "fail ErrorRateRegression: roll back"},
		{"it keeps crashing", facts{instances(CrashLoop)}, "fail CrashLoop: roll back"},
		{"it violates a gate whose steps it has skipped", facts{gate(high, high, high)}, "fail GateFailed: roll back"},
		{"it fails more in a manual split", facts{proven(canary.ErrorRate)}, "fail ErrorRateRegression: roll back"},
		{"both sides crash", facts{instances(BothBroken)}, "unknown BothRevisionsFailing: hold"},
		{"a dependency is down", facts{outage(Ongoing), conviction, instances(CrashLoop)}, "wait DependencyUnavailable: hold"},
		{"the baseline may have reconnected first", facts{outage(JustEnded), conviction}, "wait DependencyUnavailable: hold"},
		{"it is convicted long after it could have reconnected", facts{outage(Recent), conviction}, "fail ErrorRateRegression: roll back"},

		{"it fails more than its history", facts{seemsToFail}, "unknown ErrorRateRegression: start check"},
		{"it seems to hang", facts{seems(canary.Unresponsive)}, "unknown Unresponsive: start check"},
		{"it fails as its history did", facts{fails(50, 50), historyFailed(100, 100)}, "unknown ErrorRateRegression: start check"},
		{"it is a partial fix", facts{fails(30, 100), historyFailed(100, 100)}, "wait Watching: hold"},
		{"it is slower", facts{isSlower}, "wait Slower: hold"},
		{"it is slower, and must not be", facts{isSlower, strictLatency}, "unknown LatencyRegression: start check"},
		{"it answers more 4xx", facts{answers4xx}, "unknown RegressionSuspected: hold"},
		{"one caller objects", facts{oneCallerObjects}, "unknown RegressionSuspected: hold"},

		{"its errors have paused", facts{seemsToFail, errors(Paused)}, "unknown RegressionSuspected: hold"},
		{"its errors have ended", facts{seemsToFail, errors(Ended)}, "wait Watching: hold"},
		{"the baseline cannot share traffic", facts{seemsToFail, baseline(CannotShare)}, "unknown RegressionSuspected: hold"},
		{"the baseline is dead", facts{seemsToFail, baseline(Dead)}, "unknown RegressionSuspected: hold"},
		{"a check has just ended", facts{seemsToFail, checked(1, FoundNothing)}, "unknown RegressionSuspected: hold"},
		{"the next is due", facts{seemsToFail, checked(1, FoundNothing), after(time.Minute)}, "unknown ErrorRateRegression: start check"},
		{"the checks are used up", facts{seemsToFail, checked(3, FoundBothFailing), after(time.Minute)}, "unknown BothRevisionsFailing: hold"},
		{"the baseline lacks an endpoint", facts{seemsToFail, checked(1, FoundUnfit), after(time.Minute)}, "unknown RegressionSuspected: hold"},

		{"a caller begins to fail", facts{callerBroken}, "unknown TestingCaller: record experiment"},
		{"for only two seconds", facts{callerFailed(100, 2)}, "wait Watching: hold"},
		{"as it did before", facts{callerBroken, callerAlwaysFailed}, "wait Watching: hold"},
		{"long after the release", facts{callerBroken, after(2 * time.Minute)}, "wait Watching: hold"},
		{"that cannot be tested", facts{callerBroken, cannotWithdraw}, "unknown RegressionSuspected: hold"},
		{"the release was cleared of it", facts{callerBroken, tested(service.ExperimentCleared)}, "wait Watching: hold"},
		{"it breaks another owner's caller", facts{callerBroken, tested(service.ExperimentBlamed)}, "unknown BreaksCaller: hold"},
		{"that has gone quiet", facts{tested(service.ExperimentBlamed)}, "unknown BreaksCaller: hold"},
		{"that has been fixed", facts{callerWorks, tested(service.ExperimentBlamed)}, "wait Watching: hold"},
	},
	Withdrawn: {
		{"clients may not have the route yet", facts{callerWorks, after(3 * time.Second)}, "wait TestingCaller: hold"},
		{"the caller recovers", facts{callerWorks}, "unknown TestingCaller: record experiment"},
		{"its report may be late", facts{callerBroken, after(5 * time.Second)}, "wait TestingCaller: hold"},
		{"it fails as before", facts{callerBroken}, "pass Analyzing: record experiment"},
		{"it has no requests", nil, "wait TestingCaller: hold"},
		{"it gets none in time", facts{after(30 * time.Second)}, "pass Analyzing: record experiment"},
		{"the baseline stops working", facts{cannotWithdraw, after(0)}, "pass Analyzing: record experiment"},
	},
	Returned: {
		{"the caller fails again", facts{callerBroken}, "unknown TestingCaller: record experiment"},
		{"it keeps working", facts{callerWorks}, "pass Analyzing: record experiment"},
		{"a gateway convicts the release meanwhile", facts{conviction}, "fail ErrorRateRegression: roll back"},
	},
	WithdrawnAgain: {
		{"the caller recovers again", facts{callerWorks}, "fail BreaksCaller: roll back"},
		{"but has another owner", facts{callerWorks, otherOwner}, "unknown BreaksCaller: record experiment"},
		{"but not yet for longer than the other periods", facts{callerWorks, after(16 * time.Second)}, "wait TestingCaller: hold"},
		{"it has a relapse", facts{callerFailed(100, 1)}, "pass Analyzing: record experiment"},
		{"it keeps failing", facts{callerBroken}, "pass Analyzing: record experiment"},
	},
	Checking: {
		{"it has just begun", nil, "wait ErrorRateRegression: hold"},
		{"the baseline does better", facts{proven(canary.ErrorRate)}, "fail ErrorRateRegression: roll back"},
		{"a minute shows no difference", facts{after(time.Minute)}, "pass Watching: end check"},
		{"both sides fail", facts{after(time.Minute), bothFail}, "unknown BothRevisionsFailing: end check"},
		{"the baseline is still starting", facts{after(9 * time.Minute), baselineStarting}, "wait ErrorRateRegression: hold"},
		{"the baseline does not start", facts{baseline(FailedToStart)}, "unknown BothRevisionsFailing: end check"},
		{"the result is unclear", facts{after(9 * time.Minute), signs}, "wait ErrorRateRegression: hold"},
		{"it stays unclear", facts{after(10 * time.Minute), signs}, "unknown RegressionSuspected: end checks"},
		{"the baseline lacks an endpoint", facts{newEndpointFails, unverifiedBaseline}, "unknown RegressionSuspected: end check"},
		{"a dependency goes down", facts{outage(Ongoing), proven(canary.ErrorRate)}, "unknown DependencyUnavailable: end check"},

		{"an unverified baseline fails too", facts{unverifiedBaseline, bothFail}, "unknown ErrorRateRegression: try older baseline"},
		{"an unverified baseline is dead", facts{unverifiedBaseline, baseline(Dead)}, "unknown ErrorRateRegression: try older baseline"},
		{"an unverified baseline is no better", facts{unverifiedBaseline, after(time.Minute)}, "unknown ErrorRateRegression: try older baseline"},
		{"but not if the errors have stopped", facts{unverifiedBaseline, after(time.Minute), errors(Paused)}, "pass Watching: end check"},
		{"they stop while an older one is tried", facts{secondBaseline, errors(Paused)}, "pass Watching: end check"},
	},
	Closing: {
		{"nothing is wrong", nil, "pass Verified: finish"},
		{"it is only slower", facts{isSlower}, "pass Verified: finish"},
		{"it had too few requests", facts{fewRequests}, "unknown Inconclusive: finish"},
		{"a gate whose steps it has skipped is met", facts{gate(low)}, "pass Verified: finish"},
		{"that cannot be evaluated", facts{gate(unreachable)}, "unknown Inconclusive: finish"},
		{"that is violated once", facts{gate(low, high)}, "unknown Inconclusive: finish"},
		{"its few requests failed", facts{fails(6, 6)}, "unknown RegressionSuspected: finish"},
		{"it fails often, if less than its history", facts{fails(300, 1000), historyFailed(100, 100)}, "unknown BothRevisionsFailing: finish"},
		{"a manual split shows signs of a regression", facts{signs}, "unknown RegressionSuspected: finish"},
		{"it seems to fail", facts{seemsToFail}, "unknown ErrorRateRegression: start check"},
		{"it keeps crashing", facts{instances(CrashLoop)}, "fail CrashLoop: roll back"},
	},
	Overtime: {
		{"enough requests have arrived", nil, "pass Verified: finish"},
		{"they violate a gate", facts{gate(high, high, high)}, "fail GateFailed: roll back"},
		{"they fail", facts{seemsToFail}, "unknown ErrorRateRegression: start check"},
		{"it crashes once it is woken", facts{instances(CrashLoop), sleeps}, "fail CrashLoop: roll back"},
		{"it crashes, but ran throughout its window", facts{instances(CrashLoop)}, "unknown Inconclusive: finish"},
	},
	Expired: {
		{"a gate was never evaluated", facts{gate(noData)}, "unknown NotVerified: finish"},
		{"it never had enough requests", facts{fewRequests}, "unknown NotVerified: finish"},
		{"it seems to fail", facts{seemsToFail}, "unknown RegressionSuspected: finish"},
		{"it crashes", facts{instances(CrashLoop), sleeps}, "unknown NotVerified: finish"},
	},
	PoolWatching: {
		{"nothing is wrong", nil, "wait Watching: hold"},
		{"it keeps crashing", facts{instances(CrashLoop)}, "fail CrashLoop: roll back"},
		{"it fails far more tasks", facts{failsTasks(10, 20)}, "fail TaskFailures: roll back"},
		{"it fails a few more", facts{failsTasks(20, 100)}, "wait Watching: hold"},
		{"its baseline failed as many", facts{failsTasks(50, 100), baselineFailedTasks(45, 100)}, "wait Watching: hold"},
		{"its baseline had no tasks", facts{failsTasks(10, 20), baselineFailedTasks(0, 0)}, "unknown RegressionSuspected: hold"},
		{"a dependency is down", facts{failsTasks(10, 10), outage(Ongoing)}, "wait DependencyUnavailable: hold"},
	},
	PoolClosing: {
		{"it had no tasks", facts{failsTasks(0, 0)}, "pass Verified: finish"},
		{"its failures are unexplained", facts{failsTasks(10, 20), baselineFailedTasks(0, 0)}, "unknown NotVerified: finish"},
	},
}

func TestJudge(t *testing.T) {
	for stage := range rules {
		if len(specification[stage]) == 0 {
			t.Errorf("the stage %q has no cases", stage)
		}
		for _, tc := range specification[stage] {
			t.Run(string(stage)+"/"+tc.when, func(t *testing.T) {
				e := tc.facts.about(stage)
				v := Judge(e)
				if got := fmt.Sprintf("%s %s: %s", v.Outcome, v.Reason, ChangeFor(e, v)); got != tc.want {
					t.Errorf("got %q, want %q\n%+v", got, tc.want, v)
				}
				if strings.Contains(v.Message+v.Cause, "%!") {
					t.Errorf("the explanation is garbled: %+v", v)
				}
			})
		}
	}
}

func TestConviction_SaysWhatClientsSaw(t *testing.T) {
	for _, tc := range []struct {
		rescued, unrescued uint64
		allGateways        bool
		want               string
	}{
		{21, 0, true, "; web-1 answered 21 of the failed requests instead; until then, no client of a gateway saw an error"},
		{21, 0, false, "; web-1 answered 21 of the failed requests instead"},
		{0, 8, true, "; clients saw 8 of the failures"},
	} {
		e := facts{conviction}.about(Watching)
		e.Conviction.Rescued, e.Conviction.Unrescued, e.AllGatewaysCounted = tc.rescued, tc.unrescued, tc.allGateways
		if got := Judge(e).Cause; got != e.Conviction.String()+tc.want {
			t.Errorf("got %q, want it to end with %q", got, tc.want)
		}
	}
}

func TestConviction_DoesNotClaimToCountRequestsThatStillHang(t *testing.T) {
	e := facts{conviction}.about(Watching)
	e.Conviction.Holding, e.Conviction.Unrescued, e.AllGatewaysCounted = true, 0, true
	if got := Judge(e).Cause; !strings.HasSuffix(got, "may fail too") {
		t.Errorf("got %q", got)
	}
}

func TestStandingOf(t *testing.T) {
	for _, tc := range []struct {
		when  string
		stage Stage
		facts facts
		want  Standing
	}{
		{"nothing is wrong so far", Watching, nil, Promising},
		{"it has had no requests", Watching, facts{idle}, Promising},
		{"it has no traffic", Watching, facts{withoutTraffic}, Unchanged},
		{"a dependency is down", Watching, facts{outage(Ongoing), fails(10, 10)}, Unchanged},
		{"it is suspected", Watching, facts{seemsToFail}, Distrusted},
		{"its first requests fail", Watching, facts{fails(2, 3)}, Distrusted},
		{"an instance has exited twice", Watching, facts{exitedTwice}, Distrusted},
		{"it fixes a baseline that failed requests", Watching, facts{historyFailed(50, 100)}, Fallback},
		{"its baseline has just died", Watching, facts{baseline(Dead)}, Promising},
		{"it outlives a dead baseline", Watching, facts{baseline(Dead), after(30 * time.Second)}, Fallback},
		{"it is verified", Closing, nil, Fallback},
		{"the service has few requests", Closing, facts{fewRequests}, Fallback},
		{"the service never has any", Closing, facts{idle, historyFailed(0, 0)}, Fallback},
		{"its first requests are still to come", Closing, facts{idle}, Promising},
		{"they never came", Expired, facts{idle}, Fallback},
		{"a pool does its tasks", PoolWatching, nil, Promising},
		{"a pool has yet to get tasks", PoolWatching, facts{failsTasks(0, 0)}, Unchanged},
		{"a pool fails its first tasks", PoolWatching, facts{failsTasks(3, 3)}, Distrusted},
	} {
		e := tc.facts.about(tc.stage)
		if got := StandingOf(e, Judge(e)); got != tc.want {
			t.Errorf("%s: got %q, want %q", tc.when, got, tc.want)
		}
	}
}

// Whatever else is known, a release is never passed against a conviction, a regression or a crash loop, nor failed
// during the outage of a dependency.
func TestJudge_AnyTwoFurtherFacts(t *testing.T) {
	others := facts{
		stepOver, timedOut, idle, promote, rollBack, bothFail, signs, oneCallerObjects, answers4xx, newEndpointFails, isSlower, pausesHere,
		seemsToFail, errors(Ended), baseline(Dead), unverifiedBaseline, secondBaseline, checked(3, FoundBothFailing),
	}
	for i, first := range others {
		for j, second := range others {
			for k, guilt := range (facts{conviction, proven(canary.ErrorRate), instances(CrashLoop)}) {
				for _, stage := range []Stage{Canary, Ramp, Watching, Checking, Closing} {
					if v := Judge(facts{first, second, guilt}.about(stage)); v.Outcome != Fail {
						t.Errorf("%s, facts %d, %d and guilt %d: %+v", stage, i, j, k, v)
					}
				}
				for _, stage := range []Stage{Watching, Checking, Closing, Overtime, PoolWatching} {
					if v := Judge(facts{first, second, guilt, outage(Ongoing)}.about(stage)); v.Outcome == Fail || v.Outcome == Pass {
						t.Errorf("%s in an outage, facts %d, %d and guilt %d: %+v", stage, i, j, k, v)
					}
				}
			}
		}
	}
}
