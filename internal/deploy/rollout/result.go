package rollout

import (
	"cmp"
	"fmt"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
	"github.com/fairlead-platform/fairlead/internal/deploy/workload/service"
)

// Result describes how a change to a service, such as a deploy or rollback, finished.
type Result struct {
	Outcome  string // "done", "failed", "superseded" or "deleted"
	Revision string
	Reason   string
	Hint     string
	Serving  string // describes the current traffic split
	Deleted  bool   // the service is deleted or being deleted

	// The remaining fields describe a failure.
	ReasonCode string
	Step       string
	LastLines  []string
	RetryAt    time.Time // zero if no retry is scheduled
	Traffic    []service.TrafficShare
}

// result returns the result of the watched change, or nil if it is still in progress. If hasSaga is
// true, r is the saga that applies the change.
func (f *watcher) result(r saga.Record, hasSaga bool) *Result {
	d, c := f.desired.value, f.catalog.value
	// A deploy that waits for a retry takes on the generation of later edits.
	adopted := r.Kind == service.WorkDeploy && r.Generation == d.Generation && d.RolloutGeneration() < f.generation
	if adopted && r.State == saga.Waiting && r.Generation == f.generation {
		return f.blockedResult(r)
	}
	if hasSaga && (r.Generation == f.generation || f.desired.exists && d.BlockedBy(r)) {
		if e := f.sagaResult(r); e != nil {
			return e
		}
	}
	if f.desired.exists && c.Latest == "" && d.BlockedBy(f.lastFailed) {
		return f.blockedResult(f.lastFailed)
	}
	if affected, ok := f.pausedOrAborted(); ok {
		return f.newResult("done", affected, affected.PauseReason)
	}
	switch {
	case !f.desired.exists:
		return f.deletedResult("deleted", r, f.service+" has been deleted")
	case !d.Deleted && f.isApplied(r, hasSaga):
		r.Subject = c.Latest
		return f.newResult("done", r, "")
	case d.Generation > f.generation && !(hasSaga && isRunningOrUndoing(r)):
		// An active saga is awaited instead, because a newer pause or scale does not replace it.
		return f.supersededResult(r)
	}
	return nil
}

func isRunningOrUndoing(r saga.Record) bool {
	return r.State == saga.Running || r.State == saga.Compensating
}

// pausedOrAborted reports whether the watched pause or abort has taken effect, and returns the
// affected saga.
func (f *watcher) pausedOrAborted() (saga.Record, bool) {
	if !f.desired.exists || f.desired.value.Generation > f.generation {
		return saga.Record{}, false
	}
	newest := saga.Record{}
	for _, h := range f.sagas {
		if f.kind == kindPause && h.value.Open() && h.value.PauseReason != "" {
			return h.value, true
		}
		if h.value.Generation < f.generation && h.value.Open() {
			return saga.Record{}, false
		}
		if newest.ID == "" || h.value.Started.After(newest.Started) {
			newest = h.value
		}
	}
	return newest, f.kind == kindAbort
}

// isApplied reports whether the watched change has taken full effect. If hasSaga is true, r is the
// saga that applies the change.
func (f *watcher) isApplied(r saga.Record, hasSaga bool) bool {
	observed := f.catalog.value.ObservedGeneration
	if hasSaga && r.Open() {
		return false
	}
	// Once a later change is applied, only a successful saga proves that this one was too.
	return observed == f.generation || observed > f.generation && hasSaga && r.State == saga.Done
}

// sagaResult converts the saga's state to the change's result, or returns nil to keep waiting.
func (f *watcher) sagaResult(r saga.Record) *Result {
	switch r.State {
	case saga.Done:
		if f.kind == "" || r.Kind != f.kind {
			return nil // the generation may need more sagas
		}
		return f.newResult("done", r, "")
	case saga.Superseded:
		return f.supersededResult(r)
	case saga.Failed:
		if service.IsReleaseFailure(r.Code) {
			return f.failedResult(r, service.FailedReleaseHint(f.service, r.Code))
		}
		return f.failedResult(r, "the change will not be retried; fix the cause and deploy again")
	case saga.Waiting:
		if r.Kind == service.WorkDelete {
			return nil // deletions are retried until they succeed
		}
		if f.desired.exists && f.desired.value.Generation > f.generation {
			return nil // reported as superseded instead
		}
		return f.failedResult(r, "")
	case saga.Parked:
		return f.failedResult(r, "operator action is required; see `fairlead status "+f.service+"` and `fairlead events "+f.service+"`")
	}
	return nil
}

func (f *watcher) failedResult(r saga.Record, hint string) *Result {
	e := f.newResult("failed", r, r.Error)
	e.Step, e.LastLines, e.Hint = CurrentStep(r), r.LastLines, hint
	e.ReasonCode = string(r.Code)
	if r.State == saga.Waiting {
		e.RetryAt = NextRetry(r, f.retries)
	}
	return e
}

// blockedResult returns the result of a change that has no effect because the earlier deploy r
// failed.
func (f *watcher) blockedResult(r saga.Record) *Result {
	e := f.sagaResult(r)
	e.Revision, e.Step, e.LastLines = "", "", nil
	e.Reason = fmt.Sprintf("the change is saved but not applied, because the earlier deploy "+
		"of %s failed (%s)", r.Subject, r.Code)
	return e
}

// supersededResult returns the result of a change that a newer request or a deletion replaced.
func (f *watcher) supersededResult(r saga.Record) *Result {
	d := f.desired.value
	author, generation := cmp.Or(d.By, "unknown"), "generation "+fmt.Sprint(d.Generation)
	if !f.desired.exists { // the author was deleted with the record
		return f.deletedResult("superseded", r, "superseded by the deletion of "+f.service)
	}
	if d.Deleted {
		return f.deletedResult("superseded", r, fmt.Sprintf("superseded by the deletion of %s (%s), requested by %s", f.service, generation, author))
	}
	return f.newResult("superseded", r, fmt.Sprintf("superseded by %s, requested by %s", generation, author))
}

// deletedResult returns a result for a service that is deleted or being deleted.
func (f *watcher) deletedResult(outcome string, r saga.Record, reason string) *Result {
	e := f.newResult(outcome, r, reason)
	e.Serving, e.Traffic, e.Deleted = "", nil, true
	return e
}

func (f *watcher) newResult(outcome string, r saga.Record, reason string) *Result {
	c := f.catalog.value
	c.Service = f.service
	e := &Result{Outcome: outcome, Revision: r.Subject, Reason: reason, Serving: c.TrafficSummary(), Traffic: c.Traffic}
	if outcome == "done" {
		e.Hint = f.pinnedTrafficHint(r)
	}
	return e
}

// pinnedTrafficHint returns advice if the new revision got no traffic because all of it is assigned
// to other revisions by name. Otherwise it returns "".
func (f *watcher) pinnedTrafficHint(r saga.Record) string {
	pinned := f.desired.value.PinnedTrafficText()
	if r.Kind != service.WorkDeploy || f.watchesPauseResumeOrAbort() && f.kind != kindResume || pinned == "" || f.catalog.value.Serves(f.catalog.value.Latest) {
		return ""
	}
	return fmt.Sprintf("%s receives 0%% because traffic is pinned (%s); to send all traffic to the latest revision: fairlead traffic %s %s=100",
		f.catalog.value.Latest, pinned, f.service, service.LatestRevision)
}
