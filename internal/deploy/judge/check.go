package judge

import (
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/alert"
	"github.com/fairlead-platform/fairlead/internal/schema/canary"
)

// This file has the rules for a check, in which the baseline has a small share of the traffic.

// A check lasts checkDuration, or up to checkTimeout while its result is unclear.
const (
	checkDuration = time.Minute
	checkTimeout  = 10 * time.Minute
)

func checkInterrupted(e Evidence) Verdict {
	if e.Outage.State != Ongoing {
		return abstain
	}
	return unknown(NeedsOperator, service.ReasonDependencyUnavailable, "%s", outageText(e))
}

// predecessorFailsToo does not let two releases with the same fault vouch for each other.
func predecessorFailsToo(e Evidence) Verdict {
	fails := e.Baseline.State == Dead || e.Baseline.State == FailedToStart || e.Requests.BothFailing
	if !e.Baseline.HasOlder || !fails {
		return abstain
	}
	return noBetter(e)
}

func baselineDoesNotStart(e Evidence) Verdict {
	if e.Baseline.State != FailedToStart {
		return abstain
	}
	return unknown(NeedsOperator, service.ReasonBothFailing, "%s The attempt to start %s failed: %s.", bothFailingText(e), e.Baseline.Name, e.Baseline.Failure)
}

// baselineUnfit ends a check at once if the baseline lacks an endpoint that is in use. No older one would have it.
func baselineUnfit(e Evidence) Verdict {
	if !e.Requests.BaselineUnfit {
		return abstain
	}
	return suspected(e, doubtText(e))
}

// errorsStopped reports whether the errors that caused the check have stopped on both sides.
func (e Evidence) errorsStopped() bool {
	quiet := e.Errors.Trend != Continuing && !e.Requests.BothFailing && !e.Requests.Undecided
	return quiet && e.Checks.Suspect == alert.Reason(canary.ErrorRate)
}

// errorsHavePassed cuts a check short once it has gone back several revisions, which may lack what clients use.
func errorsHavePassed(e Evidence) Verdict {
	if !e.Baseline.HasNewer || !e.errorsStopped() {
		return abstain
	}
	return checkPassed(e)
}

func checkRunning(e Evidence) Verdict {
	switch {
	case e.Elapsed >= e.checkLength():
		return abstain
	case e.Requests.Dissenter != "":
		return wait(e.Checks.Suspect, "%s may have regressed, and is still being compared with %s: %s. To undo it now, run `fairlead rollback %s`.",
			e.Release, e.Baseline.Name, doubtText(e), e.Service)
	case e.Baseline.Share == 0:
		return wait(e.Checks.Suspect, "%s may have regressed. Waiting for %s to become ready, to compare them.", e.Release, e.Baseline.Name)
	}
	return wait(e.Checks.Suspect, "%s", CheckText(e.Release, e.Baseline.Name, e.RequestedShare-e.Share))
}

func (e Evidence) checkLength() time.Duration {
	untried := e.Requests.Baseline.Requests == 0 && !e.Requests.BothFailing
	if untried || e.Baseline.Share == 0 || e.Requests.Undecided {
		return checkTimeout
	}
	return checkDuration
}

func predecessorNoBetter(e Evidence) Verdict {
	if !e.Baseline.HasOlder || e.errorsStopped() {
		return abstain
	}
	return noBetter(e)
}

func noBetter(e Evidence) Verdict {
	return Verdict{Outcome: Unknown, Need: NeedsOlderBaseline, Reason: e.Checks.Suspect, Cause: e.Baseline.Name + " does no better than " + e.Release}
}

func checkBothFailing(e Evidence) Verdict {
	if !e.Requests.BothFailing && e.Instances.State != BothBroken {
		return abstain
	}
	return unknown(NeedsOperator, service.ReasonBothFailing, "%s", bothFailingText(e))
}

func checkUndecided(e Evidence) Verdict {
	if !e.Requests.Undecided {
		return abstain
	}
	return unknown(NeedsRequests, service.ReasonSuspected, "%s", suspicionText(e, doubtText(e)))
}

func checkPassed(e Evidence) Verdict {
	return pass(service.ReasonWatching, "The comparison with %s found no regression, so %s gets its traffic back.", e.Baseline.Name, e.Release)
}
