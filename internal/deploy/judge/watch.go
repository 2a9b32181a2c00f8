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

// seemsWorse has a suspicion checked if it would roll the release back, or says why a check would not help.
func seemsWorse(e Evidence) Verdict {
	warrantsCheck, obstacle := e.Suspicion().Justifies(e.Strategy.RollsBackOnLatency()), obstacleToCheck(e)
	switch {
	case warrantsCheck && obstacle == "":
		return unknown(NeedsCheck, alert.Reason(e.Suspicion()), "%s may have regressed.", e.Release)
	case e.Instances.shareFailure(), e.Requests.BothFailing:
		return bothFailing(e)
	case warrantsCheck && e.Checks.Last == FoundBothFailing:
		return bothFailing(e)
	case warrantsCheck:
		return suspected(e, obstacle)
	}
	return abstain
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

func disputed(e Evidence) Verdict {
	if !e.isDisputed() {
		return abstain
	}
	return suspected(e, doubtText(e))
}

func windowOpen(e Evidence) Verdict {
	if own := e.Requests.Revision; e.Requests.Slower {
		return wait(service.ReasonSlower, "%s is slower than %s (%s), which does not roll it back. To undo it, run `fairlead rollback %s`.",
			e.Release, e.Baseline.Name, onRoute(own.Route, latencyText(own)), e.Service)
	}
	return wait(service.ReasonWatching, "%s", WatchText(e.Release, e.Baseline.Name, "requests", e.WindowLeft))
}

// windowResult never calls a release verified only because it is no worse than its baseline.
func windowResult(e Evidence) Verdict {
	baselineWasSeen := e.Checks.Count > 0 || e.Requests.Baseline.Requests > 0 || failsOften(e.History.Requests)
	switch lack := lackOfProof(e); {
	case e.Requests.Undecided:
		return suspected(e, doubtText(e))
	case failsOften(e.Requests.Revision) && baselineWasSeen:
		return bothFailing(e)
	case failsOften(e.Requests.Revision):
		return suspected(e, doubtText(e))
	case lack == "":
		return verified(e)
	case e.Stage == Expired:
		return NotVerified(e.Release)
	default:
		return unknown(NeedsRequests, service.ReasonInconclusive, "%s %s.", e.Release, lack)
	}
}

// lackOfProof says why the release cannot be verified, or returns "".
func lackOfProof(e Evidence) string {
	gate, _ := unmetGate(e)
	switch {
	case gate != "":
		return "is not verified, because " + gate
	case !e.Instances.serving():
		return "cannot be verified while its instances do not work"
	case e.Requests.Compared >= service.DefaultMinRequests:
		return ""
	}
	// This is not all that the release has served: it omits canary steps, and what an earlier leader counted.
	lack := fmt.Sprintf("only %d of the %d requests needed to rule out a regression could be compared with %s",
		e.Requests.Compared, service.DefaultMinRequests, e.comparedWith())
	return "did not crash repeatedly, but " + onRoute(e.Requests.Revision.Route, lack) + ". It is still rolled back if its next requests fail"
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

func bothFailing(e Evidence) Verdict {
	return unknown(NeedsOperator, service.ReasonBothFailing, "%s", bothFailingText(e))
}
