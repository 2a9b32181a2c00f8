package judge

import (
	"fmt"
	"math"
	"slices"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/service"
)

// This file has the rules for a team's own conditions on a canary step.

// ViolationsToFail is the number of consecutive readings that must violate a gate to fail the release.
const ViolationsToFail = 3

// Gate is a condition, and its latest readings during the current step, oldest first.
type Gate struct {
	service.Gate
	Readings []Reading
}

// Reading is one answer to a gate's query.
type Reading struct {
	Values []float64
	Error  string // why there was no answer
}

// violation returns a value in r that the gate does not allow.
func (g Gate) violation(r Reading) (value float64, found bool) {
	for _, v := range r.Values {
		if !math.IsNaN(v) && !g.Allows(v) {
			return v, true
		}
	}
	return 0, false
}

// violations counts the latest readings that violate the gate, and returns the last value that did.
func (g Gate) violations() (n int, latest float64) {
	for _, r := range slices.Backward(g.Readings) {
		value, found := g.violation(r)
		if !found {
			break
		}
		if n++; n == 1 {
			latest = value
		}
	}
	return n, latest
}

// obstacle says why the gate cannot be evaluated, or returns "".
func (g Gate) obstacle() string {
	if len(g.Readings) == 0 {
		return "Prometheus has not answered yet"
	}
	switch latest := g.Readings[len(g.Readings)-1]; {
	case latest.Error != "":
		return latest.Error
	case len(latest.Values) == 0:
		return "the query has no result"
	case slices.ContainsFunc(latest.Values, math.IsNaN):
		return "a result of the query is not a number"
	}
	return ""
}

func (g Gate) violatedText(value float64) string {
	return fmt.Sprintf("the gate `%s` is not met, because the value is %.4g", g.Gate, value)
}

func gateViolated(e Evidence) Verdict {
	for _, g := range e.Gates {
		if n, value := g.violations(); n >= ViolationsToFail {
			return fail(service.FailureGate, g.violatedText(value))
		}
	}
	return abstain
}

// gateNotMet holds a step unless the latest reading of each gate meets it. No policy may pass a step in its place.
func gateNotMet(e Evidence) Verdict {
	for _, g := range e.Gates {
		if n, value := g.violations(); n > 0 {
			return wait(service.ReasonAnalyzing, "%s stays at %d%% for now: %s.", e.Release, e.Share, g.violatedText(value))
		}
		if obstacle := g.obstacle(); obstacle != "" {
			v := inconclusive(e, max(e.Strategy.StepTimeout, GatesBegin(e.Strategy)+afterWarmUp), NeedsOperator,
				fmt.Sprintf("the gate `%s` cannot be evaluated: %s", g.Gate, obstacle))
			v.Reason = service.ReasonGateUnavailable
			return v
		}
	}
	return abstain
}

// GatesBegin returns the time in a step from which its gates are read. Earlier, their queries would describe a cold
// revision, or too few requests.
func GatesBegin(s service.Strategy) time.Duration { return min(s.WarmUp, s.StepDuration) }
