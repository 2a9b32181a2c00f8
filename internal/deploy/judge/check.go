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

func checkResult(e Evidence) Verdict {
	b := e.Baseline
	baselineFails := b.State == Dead || b.State == FailedToStart || e.Requests.BothFailing
	switch {
	case baselineFails && b.HasOlder: // two releases with the same fault must not vouch for each other
		return noBetter(e)
	case b.State == FailedToStart:
		return unknown(NeedsOperator, service.ReasonBothFailing, "%s The attempt to start %s failed: %s.", bothFailingText(e), b.Name, b.Failure)
	case e.Requests.BaselineUnfit: // no older one would have the endpoint either
		return suspected(e, doubtText(e))
	case b.HasNewer && e.errorsStopped(): // one that is several revisions back may lack what clients use
		return checkPassed(e)
	case e.Elapsed < e.checkLength():
		return checkRunning(e)
	case b.HasOlder && !e.errorsStopped():
		return noBetter(e)
	case e.Requests.BothFailing, e.Instances.State == BothBroken:
		return bothFailing(e)
	case e.Requests.Undecided:
		return unknown(NeedsRequests, service.ReasonSuspected, "%s", suspicionText(e, doubtText(e)))
	}
	return checkPassed(e)
}

// errorsStopped reports whether the errors that caused the check have stopped on both sides.
func (e Evidence) errorsStopped() bool {
	quiet := e.Errors.Trend != Continuing && !e.Requests.BothFailing && !e.Requests.Undecided
	return quiet && e.Checks.Suspect == alert.Reason(canary.ErrorRate)
}

func checkRunning(e Evidence) Verdict {
	switch {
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

func noBetter(e Evidence) Verdict {
	return Verdict{Outcome: Unknown, Need: NeedsOlderBaseline, Reason: e.Checks.Suspect, Cause: e.Baseline.Name + " does no better than " + e.Release}
}

func checkPassed(e Evidence) Verdict {
	return pass(service.ReasonWatching, "The comparison with %s found no regression, so %s gets its traffic back.", e.Baseline.Name, e.Release)
}
