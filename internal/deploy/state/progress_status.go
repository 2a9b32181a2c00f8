package state

import (
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
)

// RetrySchedule reports when the leader will retry a saga, or zero if the saga is not waiting.
type RetrySchedule interface {
	RetryAt(saga string) time.Time
}

// NextRetry returns when saga r will be retried. It prefers the current leader's schedule to
// r.RetryAt, which an earlier leader may have written.
func NextRetry(r saga.Record, retries RetrySchedule) time.Time {
	if at := retries.RetryAt(r.ID); r.Open() && !r.RetryAt.IsZero() && !at.IsZero() {
		return at
	}
	return r.RetryAt
}

// CurrentStep returns the running step, or the one at which the last attempt failed.
func CurrentStep(r saga.Record) string {
	if r.FailedStep != "" && r.State != saga.Running && r.State != saga.Done {
		return r.FailedStep
	}
	return r.CurrentStep()
}

// ProgressState classifies a service's latest change as "deploying", "complete", "failed", "deleting" or
// "needs-operator".
func ProgressState(d service.Desired, c service.Catalog, sagas []saga.Record) string {
	var r saga.Record
	known, blocked := false, false
	for _, s := range sagas {
		blocked = blocked || s.State == saga.Failed && d.BlockedBy(s)
		if s.Kind != service.WorkCollect && (!known || isMoreCurrent(s, r)) {
			r, known = s, true
		}
	}
	current := known && d.StandingOf(r.Generation) == service.Current
	switch {
	case c.NeedsOperator != "" || current && r.State == saga.Parked:
		return "needs-operator"
	case d.Deleted:
		return "deleting"
	case current && (r.State == saga.Failed || r.State == saga.Waiting), blocked,
		c.Latest == "" && d.AbortHolds(): // the first deploy was aborted
		return "failed"
	case !d.IsApplied(&c) || current && r.Open(), c.Rollout.SetsTraffic():
		return "deploying"
	}
	return "complete"
}

// isMoreCurrent reports whether saga a is more current than b. It prefers the higher generation, then an
// unfinished saga, then the later start.
func isMoreCurrent(a, b saga.Record) bool {
	switch {
	case a.Generation != b.Generation:
		return a.Generation > b.Generation
	case a.Open() != b.Open():
		return a.Open()
	}
	return a.Started.After(b.Started)
}
