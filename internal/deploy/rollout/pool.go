package rollout

import (
	"fmt"
	"math"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/alert"
	"github.com/fairlead-platform/fairlead/internal/schema/canary"
)

// Only one revision of a pool gets tasks, so a regression cannot be confirmed by a comparison, and must be large: at
// least minFailedTasks failed attempts, and a rate that is taskMargin and three standard errors above the baseline's.
const (
	minFailedTasks   = 10
	minBaselineTasks = 3
	taskMargin       = 0.25
)

func failsMoreTasks(revision, baseline canary.Summary) bool {
	if revision.Errors < minFailedTasks || baseline.Requests < minBaselineTasks {
		return false
	}
	n, m := float64(revision.Requests), float64(baseline.Requests)
	pooled := float64(revision.Errors+baseline.Errors) / (n + m)
	return errorRate(revision)-errorRate(baseline) >= max(taskMargin, 3*math.Sqrt(pooled*(1-pooled)*(1/n+1/m)))
}

// watchPool judges the active revision of a pool by its exits and by the results of its tasks.
func (j *judge) watchPool() service.Rollout {
	j.useFallback()
	if reason, cause := j.failure(); reason != "" {
		return j.rollBack(reason, cause)
	}
	s := j.observer.Suspect(j.s.Service, j.Revision, j.Baseline, j.options())
	tasks, past := s.Revision, s.Baseline
	if past.Requests < j.BaselineTasks.Requests { // an earlier leader counted them
		past = j.BaselineTasks
	}
	failures := fmt.Sprintf("%d of its last %d task attempts failed", tasks.Errors, tasks.Requests)
	if failsMoreTasks(tasks, past) {
		return j.rollBack(alert.Reason(service.FailureTasks), fmt.Sprintf("%s, against %s on %s", failures, errorRateText(past), j.Baseline))
	}
	suspected := tasks.Errors >= minFailedTasks && failsOften(tasks) && past.Requests < minBaselineTasks
	// Its successor is compared with a working revision, so that needs results if the baseline has them.
	measured := past.Requests >= minBaselineTasks
	if works := j.crashes.repeated == 0 && !suspected && (!measured || errorRate(tasks)-errorRate(past) < taskMargin); !works ||
		!measured || tasks.Requests >= minBaselineTasks {
		j.setWorking(j.Revision, works)
	}
	elapsed, _ := j.stageProgress(0)
	switch j.watchLeft = j.watchPeriod - elapsed; {
	case j.watchLeft <= 0 && !j.crashes.down:
		if j.markVerified(); suspected {
			return j.enter(service.PhaseComplete, service.ReasonNotVerified, "%s is no longer watched, although %s.", j.Revision, failures)
		}
		return j.enter(service.PhaseComplete, service.ReasonVerified, "%s showed no regression against %s (%d task attempts).",
			j.Revision, j.Baseline, tasks.Requests)
	case suspected:
		return j.explain(service.ReasonSuspected, "%s may have regressed (%s), but is not rolled back: %s has too few results to compare. "+
			"To undo it, run `fairlead rollback %s`.", j.Revision, failures, j.Baseline, j.s.Service)
	}
	return j.explain(service.ReasonWatching, "%s is rolled back to %s if it crashes or fails tasks in the next %s.",
		j.Revision, j.Baseline, max(j.watchLeft, time.Second).Round(time.Second))
}

// workNoun returns what the workload's instances handle.
func (j *judge) workNoun() string {
	if j.s.IsPool() {
		return "tasks"
	}
	return "requests"
}
