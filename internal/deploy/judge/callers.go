package judge

import (
	"fmt"
	"slices"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/canary"
)

// This file has the rules for a release whose own responses look fine, while a service that calls it fails. That may be
// a coincidence, so the release loses its traffic, gets it back, and loses it again. It is the cause if the caller's
// errors follow all three times.

const (
	// OnsetPeriod is how long after its share changes a release is suspected of a caller's errors.
	OnsetPeriod = 2 * time.Minute
	// maxExperiments is the number of callers that are tested at one share.
	maxExperiments = 3
	// A period of an experiment counts the requests after settleTime, by when clients have the route and have reported.
	// It can confirm the suspicion from minPeriod on, but clear the release only from clearAfter, in case a report is late.
	settleTime, minPeriod, clearAfter, maxPeriod = 3 * time.Second, 4 * time.Second, 6 * time.Second, 30 * time.Second
	// lastPeriodMargin is how much longer the last period is than the others together.
	lastPeriodMargin = settleTime + 2*time.Second
	// A caller's errors must span minFailingSeconds. Its latest ones are those of up to a minute, or the last enoughErrors.
	minFailingSeconds, enoughErrors, onsetSeconds = 3, 10, 60
	// recoverySeconds is how long a caller must work to end the hold on the release that broke it.
	recoverySeconds = 30
)

// Caller describes a service that calls the release, by the requests that it serves itself.
type Caller struct {
	Name      string
	SameOwner bool           // or the same application
	Usual     canary.Summary // before the release
	Recent    canary.Seconds
}

// Callers is what is known about the services that call the release.
type Callers struct {
	All []Caller
	// Experiments lists those at the release's current share. Only the last can be running.
	Experiments []service.Experiment
	CanWithdraw bool // the baseline is running, and can take the release's traffic
}

// newErrors returns the caller's latest requests, if it has begun to fail them.
func (c Caller) newErrors() (_ canary.Summary, failing bool) {
	seconds, failingSeconds := 0, 0
	for _, s := range c.Recent[:min(len(c.Recent), onsetSeconds)] {
		seconds++
		if s.Errors > 0 {
			failingSeconds++
		}
		if failingSeconds >= minFailingSeconds && c.Recent.Last(seconds).Errors >= enoughErrors {
			break
		}
	}
	latest := c.Recent.Last(seconds)
	return latest, failingSeconds >= minFailingSeconds && latest.Errors >= minFailures && canary.FailsMore(latest, c.Usual)
}

func (c Callers) named(name string) Caller {
	if i := slices.IndexFunc(c.All, func(c Caller) bool { return c.Name == name }); i >= 0 {
		return c.All[i]
	}
	return Caller{Name: name}
}

// untested returns a caller that has begun to fail since the release got its share, and its latest requests.
func untested(e Evidence) (name string, latest canary.Summary) {
	if e.Elapsed >= OnsetPeriod || len(e.Callers.Experiments) >= maxExperiments {
		return "", latest
	}
	for _, c := range e.Callers.All {
		tested := slices.ContainsFunc(e.Callers.Experiments, func(x service.Experiment) bool { return x.Caller == c.Name })
		if latest, failing := c.newErrors(); failing && !tested {
			return c.Name, latest
		}
	}
	return "", latest
}

func callerFails(e Evidence) Verdict {
	name, latest := untested(e)
	if name == "" || !e.Callers.CanWithdraw {
		return abstain
	}
	return nextPeriod(e, service.Experiment{Caller: name, State: service.ExperimentWithdrawn, Share: e.Share, With: latest})
}

func untestableCaller(e Evidence) Verdict {
	name, latest := untested(e)
	if name == "" {
		return abstain
	}
	text := fmt.Sprintf("The caller %s has begun to fail %s of its requests, but %s cannot take the traffic to test whether %s is the cause.",
		name, errorRateText(latest), e.Baseline.Name, e.Release)
	if e.Stage == Canary {
		return wait(service.ReasonSuspected, "%s", text)
	}
	return unknown(NeedsOperator, service.ReasonSuspected, "%s", text)
}

// breaksOthersCaller holds a release that was found to break another owner's service, until that works again.
func breaksOthersCaller(e Evidence) Verdict {
	for _, x := range e.Callers.Experiments {
		c := e.Callers.named(x.Caller)
		latest := c.Recent.Last(recoverySeconds)
		recovered := canary.FailsMore(x.With, latest) && !canary.FailsMore(latest, c.Usual)
		if x.State == service.ExperimentBlamed && !recovered {
			return blame(e, x)
		}
	}
	return abstain
}

func blame(e Evidence, x service.Experiment) Verdict {
	x.State = service.ExperimentBlamed
	v := unknown(NeedsOperator, service.ReasonBreaksCaller, "%s is not rolled back, because %s has another owner, but %s. To undo it, run `fairlead rollback %s`.",
		e.Release, x.Caller, blameText(e, x), e.Service)
	v.Experiment = x
	return v
}

func blameText(e Evidence, x service.Experiment) string {
	return fmt.Sprintf("it breaks its caller %s, which failed %d of %d requests while %s had traffic, and %d of %d while %s had it instead",
		x.Caller, x.With.Errors, x.With.Requests, e.Release, x.Without.Errors, x.Without.Requests, e.Baseline.Name)
}

// period returns the running experiment, and the caller's requests in its current period.
func (e Evidence) period() (service.Experiment, canary.Summary) {
	x := e.Callers.Experiments[len(e.Callers.Experiments)-1]
	return x, e.Callers.named(x.Caller).Recent.Last(int((e.Elapsed - settleTime) / time.Second))
}

// experimentImpossible ends an experiment whose baseline no longer works.
func experimentImpossible(e Evidence) Verdict {
	if e.Callers.CanWithdraw {
		return abstain
	}
	return callerCleared(e)
}

func periodStarting(e Evidence) Verdict {
	if e.Elapsed >= minPeriod {
		return abstain
	}
	return periodRunning(e)
}

func tooEarlyToClear(e Evidence) Verdict {
	if e.Elapsed >= clearAfter {
		return abstain
	}
	return periodRunning(e)
}

// lastPeriodRunning makes the last period longer than the others together, so that a dependency which fails at regular
// intervals cannot keep step with all three. The baseline serves meanwhile, so no user waits for the verdict.
func lastPeriodRunning(e Evidence) Verdict {
	x, _ := e.period()
	if e.Elapsed >= x.Spent+lastPeriodMargin {
		return abstain
	}
	return wait(service.ReasonTestingCaller, "%s", experimentText(e, x))
}

func callerRecovers(e Evidence) Verdict {
	x, now := e.period()
	if !canary.FailsMore(x.With, now) {
		return abstain
	}
	x.State, x.Without, x.Spent = service.ExperimentReturned, now, e.Elapsed
	return nextPeriod(e, x)
}

// callerWorksAnyway clears the release unless the errors return with its traffic. Later ones have another cause.
func callerWorksAnyway(e Evidence) Verdict {
	x, now := e.period()
	if !canary.FailsMore(x.With, now) {
		return abstain
	}
	return callerCleared(e)
}

func callerFailsAgain(e Evidence) Verdict {
	x, now := e.period()
	if !canary.FailsMore(now, x.Without) {
		return abstain
	}
	x.State, x.With, x.Spent = service.ExperimentWithdrawnAgain, now, x.Spent+e.Elapsed
	return nextPeriod(e, x)
}

// callerRelapses clears the release if the errors return without its traffic.
func callerRelapses(e Evidence) Verdict {
	x, now := e.period()
	latest := e.Callers.named(x.Caller).Recent.Last(minFailingSeconds) // from clearAfter on, these are part of the period
	calm := canary.Summary{                                            // the requests without it, before the latest
		Requests: x.Without.Requests + now.Requests - latest.Requests,
		Errors:   x.Without.Errors + now.Errors - latest.Errors,
	}
	if !canary.FailsMore(now, x.Without) && !canary.FailsMore(latest, calm) {
		return abstain
	}
	return callerCleared(e)
}

func callerRecoversAgain(e Evidence) Verdict {
	x, now := e.period()
	if !canary.FailsMore(x.With, now) {
		return abstain
	}
	x.Without = now
	if !e.Callers.named(x.Caller).SameOwner { // or a team could undo another's releases by failing in step with them
		return blame(e, x)
	}
	return fail(service.FailureBreaksCaller, blameText(e, x))
}

// callerFailsAnyway gives the release its traffic back as soon as that is seen to make no difference.
func callerFailsAnyway(e Evidence) Verdict {
	x, now := e.period()
	if now.Errors < enoughErrors || errorRate(now) < 0.75*errorRate(x.With) {
		return abstain
	}
	return callerCleared(e)
}

func periodRunning(e Evidence) Verdict {
	if e.Elapsed >= maxPeriod {
		return abstain
	}
	x, _ := e.period()
	return wait(service.ReasonTestingCaller, "%s", experimentText(e, x))
}

func nextPeriod(e Evidence, x service.Experiment) Verdict {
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

func callerCleared(e Evidence) Verdict {
	x, _ := e.period()
	x.State = service.ExperimentCleared
	v := pass(service.ReasonAnalyzing, "The errors of the caller %s were not shown to follow %s, whose rollout continues.", x.Caller, e.Release)
	v.Experiment = x
	return v
}
