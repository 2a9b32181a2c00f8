package judge

import (
	"fmt"
	"slices"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/canary"
)

// A caller's errors may be a coincidence, so the release loses its traffic, gets it back, and loses it again. It is the
// cause if the errors follow all three times.

const (
	// A period counts the requests after settleTime, by when clients have the route and have reported. It can confirm
	// the suspicion from minPeriod on, but clear the release only from clearAfter, in case a report is late.
	settleTime, minPeriod, clearAfter, maxPeriod = 3 * time.Second, 4 * time.Second, 6 * time.Second, 30 * time.Second
	// lastPeriodMargin is how much longer the last period is than the caller's first spell without errors.
	lastPeriodMargin = settleTime + 2*time.Second
)

// period is the current one of the running experiment.
type period struct {
	service.Experiment
	stage    Stage
	caller   Caller
	seconds  canary.Seconds // that count
	requests canary.Summary // their sum
}

func (e Evidence) period() period {
	x := e.Callers.Experiments[len(e.Callers.Experiments)-1]
	c := e.Callers.named(x.Caller)
	n := min(max(int((e.Elapsed-settleTime)/time.Second), 0), len(c.Recent))
	return period{x, e.Stage, c, c.Recent[:n], c.Recent.Last(n)}
}

func periodResult(e Evidence) Verdict {
	p, mayClear := e.period(), e.Elapsed >= clearAfter
	switch {
	case !e.Callers.CanWithdraw, mayClear && p.relapses():
		return callerCleared(e, p.Experiment)
	case e.Elapsed < p.minLength():
	case p.follows():
		return afterPeriod(e, p)
	case mayClear && p.doesNotFollow(), e.Elapsed >= maxPeriod:
		return callerCleared(e, p.Experiment)
	}
	return wait(service.ReasonTestingCaller, "%s", experimentText(e, p.Experiment))
}

// minLength makes the last period outlast the caller's first spell without errors, so that a dependency which fails at
// regular intervals cannot keep step with all three. The baseline serves meanwhile, so no user waits for the verdict.
func (p period) minLength() time.Duration {
	if p.stage == WithdrawnAgain {
		return p.Spent + lastPeriodMargin
	}
	return minPeriod
}

// follows reports whether the caller's errors have come or gone with the release's traffic.
func (p period) follows() bool {
	if p.stage == Returned {
		return canary.FailsMore(p.requests, p.Without)
	}
	return canary.FailsMore(p.With, p.requests)
}

// doesNotFollow reports whether the release's traffic is seen to make no difference.
func (p period) doesNotFollow() bool {
	if p.stage == Returned {
		return canary.FailsMore(p.With, p.requests)
	}
	return p.requests.Errors >= enoughErrors && errorRate(p.requests) >= 0.75*errorRate(p.With)
}

// relapses reports whether the errors have returned in the last period, without the release's traffic.
func (p period) relapses() bool {
	latest := p.seconds.Last(minFailingSeconds)
	calm := canary.Summary{ // the requests without it, before the latest
		Requests: p.Without.Requests + p.requests.Requests - latest.Requests,
		Errors:   p.Without.Errors + p.requests.Errors - latest.Errors,
	}
	return p.stage == WithdrawnAgain && (canary.FailsMore(p.requests, p.Without) || canary.FailsMore(latest, calm))
}

// failingFor returns for how long before its latest second the caller has had errors without a break.
func (p period) failingFor() time.Duration {
	n := slices.IndexFunc(p.seconds, func(s canary.Second) bool { return s.Errors == 0 })
	if n < 0 {
		n = len(p.seconds)
	}
	return time.Duration(max(n-1, 0)) * time.Second
}

// afterPeriod is the verdict on a period in which the errors have followed.
func afterPeriod(e Evidence, p period) Verdict {
	x := p.Experiment
	if p.stage == Returned {
		x.State, x.With, x.Spent = service.ExperimentWithdrawnAgain, p.requests, x.Spent+e.Elapsed-p.failingFor()
		return beginPeriod(e, x)
	}
	x.Without = p.requests
	switch {
	case p.stage == Withdrawn:
		x.State, x.Spent = service.ExperimentReturned, e.Elapsed
		return beginPeriod(e, x)
	case !p.caller.SameOwner: // or a team could undo another's releases by failing in step with them
		return blame(e, x)
	}
	return fail(service.FailureBreaksCaller, blameText(e, x))
}

func beginPeriod(e Evidence, x service.Experiment) Verdict {
	v := unknown(NeedsExperiment, service.ReasonTestingCaller, "%s", experimentText(e, x))
	v.Experiment = x
	return v
}

func experimentText(e Evidence, x service.Experiment) string {
	if x.Withdraws() {
		return fmt.Sprintf("The caller %s is failing. To test whether %s is the cause, %s has its traffic for now.", x.Caller, e.Release, e.Baseline.Name)
	}
	return fmt.Sprintf("The caller %s has recovered. To test whether %s was the cause, that has its traffic again.", x.Caller, e.Release)
}

func callerCleared(e Evidence, x service.Experiment) Verdict {
	x.State = service.ExperimentCleared
	v := pass(service.ReasonAnalyzing, "The errors of the caller %s were not shown to follow %s, whose rollout continues.", x.Caller, e.Release)
	v.Experiment = x
	return v
}
