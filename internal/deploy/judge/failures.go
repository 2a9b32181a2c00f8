package judge

import (
	"fmt"

	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/canary"
)

// This file has the rules that fail a release in several stages.

// convicted accepts a gateway's conviction. Around the outage of a dependency, that may only show which side
// reconnected first.
func convicted(e Evidence) Verdict {
	c := e.Conviction
	if c.Revision == "" || e.Outage.State >= JustEnded {
		return abstain
	}
	return fail(canary.ErrorRate, c.String()+impactText(e))
}

// convictedAfterOutage reports a conviction that [convicted] has not accepted, because it decides where requests go meanwhile.
func convictedAfterOutage(e Evidence) Verdict {
	if e.Conviction.Revision == "" {
		return abstain
	}
	return wait(service.ReasonDependencyUnavailable, "%s gets the requests of %s for now: %s. A dependency has just returned, so %[2]s "+
		"is rolled back only if that continues.", e.Baseline.Name, e.Release, e.Conviction)
}

// impactText says what has become of the requests that the release failed.
func impactText(e Evidence) (text string) {
	c := e.Conviction
	if c.Rescued > 0 {
		text = fmt.Sprintf("; %s answered %d of the failed requests instead", c.Baseline, c.Rescued)
	}
	switch {
	case c.Holding:
		return text + fmt.Sprintf("; clients had seen %d of the failures, and the requests that it still holds may fail too", c.Unrescued)
	case c.Unrescued > 0:
		return text + fmt.Sprintf("; clients saw %d of the failures", c.Unrescued)
	case e.AllGatewaysCounted:
		return text + "; until then, no client of a gateway saw an error"
	}
	return text
}

func crashing(e Evidence) Verdict {
	switch e.Instances.State {
	case CrashLoop:
		return fail(service.FailureCrashLoop, e.Instances.Detail)
	case NotStarting:
		return fail(service.FailureNotReady, e.Instances.Detail)
	}
	return abstain
}

// crashingOnceAwake applies after the window. Only a service that sleeps may have had no occasion to crash within it.
func crashingOnceAwake(e Evidence) Verdict {
	if !e.MaySleep {
		return abstain
	}
	return crashing(e)
}

// regressed accepts the result of a comparison during which both sides had traffic.
func regressed(e Evidence) Verdict {
	own, baseline := e.Requests.Revision, e.Requests.Baseline
	var cause string
	switch e.Requests.Regression {
	case canary.ErrorRate:
		cause = fmt.Sprintf("error rate %s against %s on %s (%d requests)", errorRateText(own), errorRateText(baseline), e.Baseline.Name, own.Requests)
	case canary.Unresponsive:
		cause = fmt.Sprintf("it answered none of its last %d requests, while %s responded", own.Requests, e.Baseline.Name)
	case canary.Latency:
		cause = fmt.Sprintf("latency %s against %s on %s (%d requests)", latencyText(own), latencyText(baseline), e.Baseline.Name, own.Requests)
	default:
		return bypassed(e)
	}
	return fail(e.Requests.Regression, onRoute(own.Route, cause))
}

// bypassed fails a release that gets no more requests, because its comparison would never end.
func bypassed(e Evidence) Verdict {
	if !e.Requests.Bypassed {
		return abstain
	}
	return fail(service.FailureNotReady, "all of its instances became unhealthy while the store was unavailable")
}
