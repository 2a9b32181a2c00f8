package state

import (
	"cmp"
	"fmt"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
)

// Result describes how a change to a service, such as a deploy or rollback, finished.
type Result struct {
	Outcome  string // "done", "failed", "superseded" or "deleted"
	Revision string
	Reason   string
	Hint     string
	Serving  string // describes the current traffic split
	Pool     bool   // the workload is a pool, which has no traffic
	Deleted  bool   // the service is deleted or being deleted
	Stopped  bool   // the change is done, and the count is zero

	// The remaining fields describe a failure.
	ReasonCode string
	Step       string
	LastLines  []string
	RetryAt    time.Time // zero if no retry is scheduled
	Traffic    []service.TrafficShare
}

// result returns the result of the watched change, or nil if it is still in progress. If hasSaga is
// true, r is the saga that applies the change.
func (wt *watcher) result(r saga.Record, hasSaga bool) *Result {
	d, c := wt.desired.Value, wt.catalog.Value
	if wt.kind == kindAbort && wt.desired.Exists() && !d.Deleted && d.AbortedRollout != "" && d.AbortedRollout == c.Rollout.Revision {
		switch stuck := r.State == saga.Parked || hasSaga && d.BlockedBy(r); {
		case c.Rollout.Active() && !stuck:
			return nil // traffic is still moving back
		case c.Rollout.Phase == service.PhaseRolledBack && !r.Open():
			return wt.newResult("done", saga.Record{Subject: c.Rollout.Revision}, "")
		}
	}
	// A deploy that waits for a retry takes on the generation of later edits.
	adopted := r.Kind == service.WorkDeploy && r.Generation == d.Generation && d.RolloutGeneration() < wt.generation
	if adopted && r.State == saga.Waiting && r.Generation == wt.generation {
		return wt.blockedResult(r)
	}
	if hasSaga && (wt.applies(r) || wt.desired.Exists() && d.BlockedBy(r)) {
		if e := wt.sagaResult(r); e != nil {
			return e
		}
	}
	// A scale, restart or traffic command that changes nothing is given the current generation. If a deploy created that
	// generation and failed, it is never applied, so the command must report the failure rather than wait.
	sharesDeploy := !hasSaga && wt.runsBesideDeploy() && wt.lastFailed.Generation == wt.generation &&
		d.RolloutGeneration() == wt.generation && d.TrafficGeneration != wt.generation
	if wt.desired.Exists() && (c.Latest == "" || sharesDeploy) && d.BlockedBy(wt.lastFailed) {
		return wt.blockedResult(wt.lastFailed)
	}
	if affected, ok := wt.pausedOrAborted(); ok {
		return wt.newResult("done", affected, affected.PauseReason)
	}
	switch {
	case !wt.desired.Exists():
		return wt.deletedServiceResult("deleted", r, wt.service+" has been deleted")
	case !d.Deleted && wt.isApplied(r, hasSaga):
		r.Subject = c.Latest
		return wt.newResult("done", r, "")
	case wt.stillRequested() && c.ObservedGeneration < wt.generation: // it has yet to begin
	case d.Generation > wt.generation && !(hasSaga && (r.State == saga.Running || r.State == saga.Compensating)):
		// An active saga is awaited instead, because a newer pause or scale does not replace it.
		return wt.supersededResult(r)
	}
	return nil
}

// pausedOrAborted reports whether the watched pause or abort has taken effect, and returns the
// affected saga.
func (wt *watcher) pausedOrAborted() (saga.Record, bool) {
	if !wt.desired.Exists() || wt.desired.Value.Generation > wt.generation {
		return saga.Record{}, false
	}
	newest := saga.Record{}
	for _, h := range wt.sagas {
		if wt.kind == kindPause && h.Open() && h.PauseReason != "" {
			return h, true
		}
		if h.Generation < wt.generation && h.Open() {
			return saga.Record{}, false
		}
		if newest.ID == "" || h.Compare(newest) > 0 {
			newest = h
		}
	}
	return newest, wt.kind == kindAbort
}

// isApplied reports whether the watched change has taken full effect. If hasSaga is true, r is the
// saga that applies the change.
func (wt *watcher) isApplied(r saga.Record, hasSaga bool) bool {
	observed := wt.catalog.Value.ObservedGeneration
	if hasSaga && r.Open() {
		return false
	}
	// Once a later change is applied, only a successful saga proves that a deploy was too.
	return observed == wt.generation || observed > wt.generation && (hasSaga && r.State == saga.Done || wt.runsBesideDeploy() && wt.stillRequested())
}

// sagaResult converts the saga's state to the change's result, or returns nil to keep waiting.
func (wt *watcher) sagaResult(r saga.Record) *Result {
	switch r.State {
	case saga.Done:
		if wt.kind == "" || r.Kind != wt.kind {
			return nil // the generation may need more sagas
		}
		return wt.newResult("done", r, "")
	case saga.Superseded:
		if wt.runsBesideDeploy() && wt.stillRequested() && wt.desired.Value.Generation > r.Generation {
			return nil // another saga takes over
		}
		return wt.supersededResult(r)
	case saga.Failed:
		if service.IsReleaseFailure(r.Code) {
			return wt.failedResult(r, service.FailedReleaseHint(wt.service, r.Code))
		}
		if r.Code == "" && r.Kind != service.WorkDeploy { // aborted
			return wt.failedResult(r, "the change will not be retried")
		}
		return wt.failedResult(r, "the change will not be retried; fix the cause and deploy again")
	case saga.Waiting:
		if r.Kind == service.WorkDelete {
			return nil // deletions are retried until they succeed
		}
		if wt.desired.Exists() && wt.desired.Value.Generation > wt.generation && !wt.stillRequested() {
			return nil // reported as superseded instead
		}
		return wt.failedResult(r, "")
	case saga.Parked:
		return wt.failedResult(r, "operator action is required; see `fairlead status "+wt.service+"` and `fairlead events "+wt.service+"`")
	}
	return nil
}

func (wt *watcher) failedResult(r saga.Record, hint string) *Result {
	e := wt.newResult("failed", r, r.Error)
	e.Step, e.LastLines, e.Hint = CurrentStep(r), r.LastLines, hint
	e.ReasonCode = string(r.Code)
	if r.State == saga.Waiting {
		e.RetryAt = NextRetry(r, wt.retries)
	}
	return e
}

// blockedResult returns the result of a change that has no effect because the earlier deploy r
// failed.
func (wt *watcher) blockedResult(r saga.Record) *Result {
	e := wt.sagaResult(r)
	e.Revision, e.Step, e.LastLines = "", "", nil
	e.Reason = fmt.Sprintf("the change is saved but not applied, because the earlier deploy "+
		"of %s failed (%s)", r.Subject, r.Code)
	return e
}

// supersededResult returns the result of a change that a newer request or a deletion replaced.
func (wt *watcher) supersededResult(r saga.Record) *Result {
	d := wt.desired.Value
	author, generation := cmp.Or(d.By, "unknown"), "generation "+fmt.Sprint(d.Generation)
	if !wt.desired.Exists() { // the author was deleted with the record
		return wt.deletedServiceResult("superseded", r, "superseded by the deletion of "+wt.service)
	}
	if d.Deleted {
		return wt.deletedServiceResult("superseded", r, fmt.Sprintf("superseded by the deletion of %s (%s), requested by %s", wt.service, generation, author))
	}
	if rollout := wt.catalog.Value.Rollout; d.Generation == wt.generation && rollout.Revision != "" { // nobody has asked for anything else
		return wt.newResult("superseded", r, "superseded by the rollout of "+rollout.Revision+": "+rollout.Message)
	}
	return wt.newResult("superseded", r, fmt.Sprintf("superseded by %s, requested by %s", generation, author))
}

// deletedServiceResult returns the final result of a rollout whose service is deleted or being
// deleted. outcome is "deleted" if the deletion itself was being watched, or else "superseded".
func (wt *watcher) deletedServiceResult(outcome string, r saga.Record, reason string) *Result {
	e := wt.newResult(outcome, r, reason)
	e.Serving, e.Traffic, e.Deleted = "", nil, true
	return e
}

func (wt *watcher) newResult(outcome string, r saga.Record, reason string) *Result {
	c := wt.catalog.Value
	c.Service = wt.service
	e := &Result{Outcome: outcome, Revision: r.Subject, Reason: reason, Serving: c.Summary(wt.desired.Value.Template.Kind), Traffic: c.Traffic}
	e.Pool = wt.isPool
	if outcome == "done" {
		e.Hint = wt.pinnedTrafficHint(r)
		if notice := wt.desired.Value.StoppedNotice(); len(notice) > 0 {
			e.Serving, e.Stopped = notice[0].Message, true
		}
	}
	return e
}

// pinnedTrafficHint returns advice if the new revision did not get all traffic, because some of it is
// assigned to other revisions by name. Otherwise it returns "".
func (wt *watcher) pinnedTrafficHint(r saga.Record) string {
	pinned := wt.desired.Value.PinnedTrafficText()
	if r.Kind != service.WorkDeploy || wt.watchesPauseResumeOrAbort() && wt.kind != kindResume {
		return ""
	}
	if latest := wt.catalog.Value.Latest; pinned == "" || wt.catalog.Value.Serves(latest) {
		for _, t := range wt.desired.Value.Traffic {
			if t.Percent > 0 && t.Revision != "" && t.Revision != latest {
				return fmt.Sprintf("%d%% of the traffic stays pinned to %s; to send all traffic to the latest revision: fairlead traffic %s %s=100",
					t.Percent, t.Revision, wt.service, service.LatestRevision)
			}
		}
		return ""
	}
	return fmt.Sprintf("%s was deployed without traffic; to send all traffic to it: fairlead traffic %s %s=100",
		wt.catalog.Value.Latest, wt.service, service.LatestRevision)
}
