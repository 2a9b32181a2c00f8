package judge

import (
	"fmt"
	"strings"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/alert"
	"github.com/fairlead-platform/fairlead/internal/schema/canary"
)

// This file has the rules for a release that has the share that was requested.

// A release has at most MaxChecks checks, with checkInterval between them.
const (
	MaxChecks     = 3
	checkInterval = time.Minute
)

func dependencyDown(e Evidence) Verdict {
	if e.Outage.State != Ongoing {
		return abstain
	}
	return wait(service.ReasonDependencyUnavailable, "%s", outageText(e))
}

func outageText(e Evidence) string {
	if len(e.Outage.Unavailable) == 0 {
		return e.Release + " is watched again once it has recovered from the outage of a dependency."
	}
	return fmt.Sprintf("%s depends on %s, which has no working instance, so its failures do not roll it back for now.",
		e.Release, strings.Join(e.Outage.Unavailable, " and "))
}

func noTraffic(e Evidence) Verdict {
	if e.Share > 0 && e.RequestedShare > 0 {
		return abstain
	}
	return wait(service.ReasonNoTraffic, "%s is watched once it receives traffic.", e.Release)
}

// warrantsCheck reports whether the release is suspected of something that would roll it back.
func (e Evidence) warrantsCheck() bool {
	return e.Suspicion().Justifies(e.Strategy.RollsBackOnLatency())
}

// obstacleToCheck says why the baseline should not get traffic now, or returns "".
func obstacleToCheck(e Evidence) string {
	baseline := e.Baseline.Name
	switch {
	case e.Checks.Last == FoundUnfit:
		return unfitText(e)
	case e.Baseline.State == CannotShare:
		return baseline + " cannot share the traffic for a comparison"
	case e.Baseline.State == Dead:
		return baseline + " has no working instance"
	case e.Checks.Count >= MaxChecks, e.Stage == Expired:
		return "it is not compared with " + baseline + " again"
	case e.Checks.Count > 0 && e.Elapsed < checkInterval, e.Share != e.RequestedShare:
		return "the next comparison with " + baseline + " is not due yet"
	case e.Suspicion() == canary.ErrorRate && e.Errors.Trend == Paused:
		return "its latest requests have succeeded"
	}
	return ""
}

func checkDue(e Evidence) Verdict {
	if !e.warrantsCheck() || obstacleToCheck(e) != "" {
		return abstain
	}
	return unknown(NeedsCheck, alert.Reason(e.Suspicion()), "%s may have regressed.", e.Release)
}

func bothFailing(e Evidence) Verdict {
	shownByCheck := e.Checks.Last == FoundBothFailing && e.warrantsCheck()
	if !e.Instances.shareFailure() && !e.Requests.BothFailing && !shownByCheck {
		return abstain
	}
	return unknown(NeedsOperator, service.ReasonBothFailing, "%s", bothFailingText(e))
}

func uncheckable(e Evidence) Verdict {
	if !e.warrantsCheck() {
		return abstain
	}
	return suspected(e, obstacleToCheck(e))
}

func disputed(e Evidence) Verdict {
	if !e.isDisputed() {
		return abstain
	}
	return suspected(e, doubtText(e))
}

func slower(e Evidence) Verdict {
	if !e.Requests.Slower {
		return abstain
	}
	own := e.Requests.Revision
	return wait(service.ReasonSlower, "%s is slower than %s (%s), which does not roll it back. To undo it, run `fairlead rollback %s`.",
		e.Release, e.Baseline.Name, onRoute(own.Route, latencyText(own)), e.Service)
}

func windowOpen(e Evidence) Verdict {
	return wait(service.ReasonWatching, "%s", WatchText(e.Release, e.Baseline.Name, "requests", e.WindowLeft))
}

func undecided(e Evidence) Verdict {
	if !e.Requests.Undecided {
		return abstain
	}
	return suspected(e, doubtText(e))
}

// failingOften keeps a release from being called verified only because it is no worse than its baseline.
func failingOften(e Evidence) Verdict {
	switch {
	case !failsOften(e.Requests.Revision):
		return abstain
	case e.Checks.Count > 0, e.Requests.Baseline.Requests > 0, failsOften(e.History.Requests):
		return unknown(NeedsOperator, service.ReasonBothFailing, "%s", bothFailingText(e))
	}
	return suspected(e, doubtText(e)) // nothing shows that the baseline fails too
}

func unproven(e Evidence) Verdict {
	gate, _ := unmetGate(e)
	switch {
	case gate != "":
		return unknown(NeedsRequests, service.ReasonInconclusive, "%s is not verified, because %s.", e.Release, gate)
	case !e.Instances.serving():
		return unknown(NeedsRequests, service.ReasonInconclusive, "%s cannot be verified while its instances do not work.", e.Release)
	case e.Requests.Compared >= service.DefaultMinRequests:
		return abstain
	}
	// This is not all that the release has served: it omits canary steps, and what an earlier leader counted.
	lack := fmt.Sprintf("only %d of the %d requests needed to rule out a regression could be compared with %s",
		e.Requests.Compared, service.DefaultMinRequests, e.comparedWith())
	return unknown(NeedsRequests, service.ReasonInconclusive, "%s did not crash repeatedly, but %s. It is still rolled back if its next requests fail.",
		e.Release, onRoute(e.Requests.Revision.Route, lack))
}

func neverProven(e Evidence) Verdict {
	if unproven(e) == abstain {
		return abstain
	}
	return NotVerified(e.Release)
}

// NotVerified is the last verdict on a release that has had too few requests, or has not met a gate.
func NotVerified(release string) Verdict {
	return unknown(NeedsRequests, service.ReasonNotVerified, "%s had too little evidence to be verified, and is no longer watched.", release)
}

func verified(e Evidence) Verdict {
	own := e.Requests.Revision
	v := pass(service.ReasonVerified, "%s showed no regression against %s (%d requests, error rate %s).",
		e.Release, e.comparedWith(), own.Requests, errorRateText(own))
	if e.Requests.Slower {
		v.Message += fmt.Sprintf(" It is slower, though (%s).", latencyText(own))
	}
	return v
}

// suspected is the verdict on a regression that cannot be confirmed.
func suspected(e Evidence, obstacle string) Verdict {
	return unknown(NeedsOperator, service.ReasonSuspected, "%s", suspicionText(e, obstacle))
}
