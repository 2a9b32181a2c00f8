package judge

import (
	"cmp"
	"fmt"
	"math"
	"slices"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/service"
)

// This file has the rules for a team's own conditions. They apply to each canary step, and to the watch of a release
// that has skipped them.

// ViolationsToFail is the number of consecutive readings that must violate a gate to fail the release.
const ViolationsToFail = 3

// Gate is a condition, and its latest readings during the current step or watch, oldest first.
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

// unmetGate says why the first gate that is not met is not, or returns "". available is set if its query has a result.
func unmetGate(e Evidence) (cause string, available bool) {
	for _, g := range e.Gates {
		if n, value := g.violations(); n > 0 {
			return g.violatedText(value), true
		}
		if obstacle := g.obstacle(); obstacle != "" {
			return fmt.Sprintf("the gate `%s` cannot be evaluated: %s", g.Gate, obstacle), false
		}
	}
	return "", true
}

// MeetsGates reports whether the latest reading of each gate meets it.
func (e Evidence) MeetsGates() bool {
	cause, _ := unmetGate(e)
	return cause == ""
}

// gateNotMet holds a step. No policy may pass it in the gate's place.
func gateNotMet(e Evidence) Verdict {
	cause, available := unmetGate(e)
	switch {
	case cause == "":
		return abstain
	case available:
		return wait(service.ReasonAnalyzing, "%s stays at %d%% for now: %s.", e.Release, e.Share, cause)
	}
	v := inconclusive(e, max(e.Strategy.StepTimeout, GatesBegin(e.Strategy)+afterWarmUp), NeedsOperator, cause)
	v.Reason = service.ReasonGateUnavailable
	return v
}

// GatesBegin returns the time in a step or watch from which its gates are read. Earlier, their queries would describe a
// cold revision, or too few requests.
func GatesBegin(s service.Strategy) time.Duration {
	return min(s.WarmUp, cmp.Or(s.StepDuration, s.WarmUp))
}
