package judge

import (
	"fmt"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/service"
)

// This file has the rules for a step of a canary or ramp.

// afterWarmUp is the least time that a step in doubt gets to judge latency once the warm-up has ended.
const afterWarmUp = 15 * time.Second

func stepLacksInstances(e Evidence) Verdict {
	if e.Instances.shareFailure() {
		return sharedFailure(e)
	}
	return awaitingInstances(e)
}

// stepCannotPass holds a step whose time is up, whatever its policy.
func stepCannotPass(e Evidence) Verdict {
	switch {
	case e.Requests.BothFailing:
		return sharedFailure(e)
	case e.Instances.State == NoneReady:
		return wait(service.ReasonAnalyzing, "%s has %d%% of the traffic, but none of its instances is ready.", e.Release, e.Share)
	}
	return abstain
}

// sharedFailure gives an outage of both sides until the step's timeout to pass.
func sharedFailure(e Evidence) Verdict {
	if e.Elapsed < e.Strategy.StepTimeout {
		return wait(service.ReasonBothFailing, "%s", bothFailingText(e))
	}
	return bothFailing(e)
}

func awaitingInstances(e Evidence) Verdict {
	if e.Instances.State != Awaited {
		return abstain
	}
	return wait(service.ReasonNoTraffic, "%s has %d%% of the traffic, but no healthy instance yet.", e.Release, e.Share)
}

func stepRunning(e Evidence) Verdict {
	if e.Elapsed >= e.Strategy.StepDuration {
		return abstain
	}
	return wait(service.ReasonAnalyzing, "%s has %d%% of the traffic, and is being compared with %s.", e.Release, e.Share, e.Baseline.Name)
}

func stepResult(e Evidence) Verdict {
	doubtTimeout := max(e.Strategy.StepTimeout, e.Strategy.WarmUp+afterWarmUp)
	switch {
	case e.Requests.Undecided && e.isDisputed(): // no policy may take one caller's word, or tell whether other answers are meant
		return inconclusive(e, doubtTimeout, NeedsOperator, doubtText(e))
	case e.Requests.Undecided:
		return inconclusive(e, doubtTimeout, NeedsRequests, doubtText(e))
	case e.StepRequests < uint64(e.Strategy.MinRequests):
		cause := fmt.Sprintf("only %d of the %d requests that this step needs could be compared", e.StepRequests, e.Strategy.MinRequests)
		return inconclusive(e, e.Strategy.StepTimeout, NeedsRequests, cause)
	case e.Instances.State == Restarted:
		return inconclusive(e, e.Strategy.StepTimeout, NeedsRequests, "one of its instances exited during this step")
	}
	return stepPassed(e)
}

// inconclusive extends a step without a result until the timeout.
func inconclusive(e Evidence, timeout time.Duration, need Need, cause string) Verdict {
	if e.Elapsed < timeout {
		return wait(service.ReasonInconclusive, "The canary of %s is inconclusive so far at %d%%, and continues: %s.", e.Release, e.Share, cause)
	}
	return Verdict{Outcome: Unknown, Need: need, Reason: service.ReasonInconclusive, Cause: cause}
}

func stepPassed(e Evidence) Verdict {
	return pass(service.ReasonShifting, "%s passed its step at %d%%.", e.Release, e.Share)
}
