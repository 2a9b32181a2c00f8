package judge

import (
	"fmt"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/service"
)

// This file has the rules for a step of a canary or ramp.

// afterWarmUp is the least time that a step in doubt gets to judge latency once the warm-up has ended.
const afterWarmUp = 15 * time.Second

func sharedCrashes(e Evidence) Verdict {
	if !e.Instances.shareFailure() {
		return abstain
	}
	return sharedFailure(e)
}

func sharedErrors(e Evidence) Verdict {
	if !e.Requests.BothFailing {
		return abstain
	}
	return sharedFailure(e)
}

// sharedFailure gives an outage of both sides until the step's timeout to pass.
func sharedFailure(e Evidence) Verdict {
	if e.Elapsed < e.Strategy.StepTimeout {
		return wait(service.ReasonBothFailing, "%s", bothFailingText(e))
	}
	return unknown(NeedsOperator, service.ReasonBothFailing, "%s", bothFailingText(e))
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

func stepNotReady(e Evidence) Verdict {
	if e.Instances.State != NoneReady {
		return abstain
	}
	return wait(service.ReasonAnalyzing, "%s has %d%% of the traffic, but none of its instances is ready.", e.Release, e.Share)
}

// stepInDoubt holds a step that shows signs of a regression. No policy may settle it on the word of one caller, nor
// tell whether different answers are intended.
func stepInDoubt(e Evidence) Verdict {
	timeout := max(e.Strategy.StepTimeout, e.Strategy.WarmUp+afterWarmUp)
	switch {
	case !e.Requests.Undecided:
		return abstain
	case e.isDisputed():
		return inconclusive(e, timeout, NeedsOperator, doubtText(e))
	}
	return inconclusive(e, timeout, NeedsRequests, doubtText(e))
}

func stepLacksRequests(e Evidence) Verdict {
	if e.StepRequests >= uint64(e.Strategy.MinRequests) {
		return abstain
	}
	cause := fmt.Sprintf("only %d of the %d requests that this step needs could be compared", e.StepRequests, e.Strategy.MinRequests)
	return inconclusive(e, e.Strategy.StepTimeout, NeedsRequests, cause)
}

func stepHadExit(e Evidence) Verdict {
	if e.Instances.State != Restarted {
		return abstain
	}
	return inconclusive(e, e.Strategy.StepTimeout, NeedsRequests, "one of its instances exited during this step")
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
