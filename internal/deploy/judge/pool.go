package judge

import (
	"fmt"
	"math"

	"github.com/fairlead-platform/fairlead/internal/deploy/service"
)

// Only one revision of a pool gets tasks, so a regression cannot be confirmed by a check, and must be large: at least
// minFailedTasks failed attempts, and a rate that is taskMargin and three standard errors above the baseline's.
const (
	minFailedTasks = 10
	minKnownTasks  = 3 // attempts from which a revision's rate is known
	taskMargin     = 0.25
)

func (t Tasks) baselineKnown() bool { return t.Baseline.Requests >= minKnownTasks }

// excess returns by how much the release's failure rate exceeds the baseline's.
func (t Tasks) excess() float64 { return errorRate(t.Release) - errorRate(t.Baseline) }

func (t Tasks) standardError() float64 {
	n, m := float64(t.Release.Requests), float64(t.Baseline.Requests)
	pooled := float64(t.Release.Errors+t.Baseline.Errors) / (n + m)
	return math.Sqrt(pooled * (1 - pooled) * (1/n + 1/m))
}

// unexplained reports whether many attempts fail, and nothing shows whether that is usual.
func (t Tasks) unexplained() bool {
	return t.Release.Errors >= minFailedTasks && failsOften(t.Release) && !t.baselineKnown()
}

func (t Tasks) failuresText() string {
	return fmt.Sprintf("%d of its last %d task attempts failed", t.Release.Errors, t.Release.Requests)
}

func failsMoreTasks(e Evidence) Verdict {
	t := e.Tasks
	if t.Release.Errors < minFailedTasks || !t.baselineKnown() || t.excess() < max(taskMargin, 3*t.standardError()) {
		return abstain
	}
	return fail(service.FailureTasks, fmt.Sprintf("%s, against %s on %s", t.failuresText(), errorRateText(t.Baseline), e.Baseline.Name))
}

func poolWindowOpen(e Evidence) Verdict {
	if e.Tasks.unexplained() {
		return unknown(NeedsOperator, service.ReasonSuspected, "%s may have regressed (%s), but is not rolled back: %s has too few results to compare. "+
			"To undo it, run `fairlead rollback %s`.", e.Release, e.Tasks.failuresText(), e.Baseline.Name, e.Service)
	}
	return wait(service.ReasonWatching, "%s", WatchText(e.Release, e.Baseline.Name, "tasks", e.WindowLeft))
}

func poolWindowResult(e Evidence) Verdict {
	if e.Tasks.unexplained() {
		return unknown(NeedsOperator, service.ReasonNotVerified, "%s is no longer watched, although %s.", e.Release, e.Tasks.failuresText())
	}
	return pass(service.ReasonVerified, "%s showed no regression against %s (%d task attempts).", e.Release, e.Baseline.Name, e.Tasks.Release.Requests)
}
