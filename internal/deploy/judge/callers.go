package judge

import (
	"fmt"
	"slices"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/canary"
)

// This file has the rules for a release whose own responses look fine, while a service that calls it fails.

const (
	// OnsetPeriod is how long after its share changes a release is suspected of a caller's errors.
	OnsetPeriod = 2 * time.Minute
	// maxExperiments is the number of callers that are tested at one share.
	maxExperiments = 3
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
	return beginPeriod(e, service.Experiment{Caller: name, State: service.ExperimentWithdrawn, Share: e.Share, With: latest})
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
