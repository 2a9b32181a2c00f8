package state

import (
	"fmt"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/health"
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

// result returns the result of the watched change, or nil while that is open. r is the saga that shows its outcome.
func (wt *watcher) result(c service.Change, o service.Outcome, r saga.Record) *Result {
	switch o.State {
	case service.ChangeOpen:
		return nil
	case service.ChangeDone:
		return wt.doneResult(c, r)
	case service.ChangeSuperseded:
		if wt.desired.Value.Deleted {
			return wt.deletedServiceResult("superseded", r, o.Reason)
		}
		return wt.newResult("superseded", r, o.Reason)
	}
	e := wt.newResult("failed", r, o.Reason)
	e.Revision, e.ReasonCode, e.Hint = o.Revision, string(o.Code), wt.failureHint(c, o, r)
	if o.State != service.ChangeBlocked { // otherwise r is another change's
		e.Step, e.LastLines = CurrentStep(r), r.LastLines
	}
	if r.State == saga.Waiting {
		e.RetryAt = NextRetry(r, wt.retries)
	}
	return e
}

func (wt *watcher) doneResult(c service.Change, r saga.Record) *Result {
	catalog := &wt.catalog.Value
	switch {
	case c.Kind == service.ChangeAbort && wt.desired.Value.AbortedRollout != "" && wt.desired.Value.AbortedRollout == catalog.Rollout.Revision:
		return wt.newResult("done", saga.Record{Subject: catalog.Rollout.Revision}, "")
	case c.Kind == service.ChangeAbort, r.Open() && r.PauseReason != "", r.Kind == string(c.Kind):
	default:
		r.Subject = catalog.Latest
	}
	e := wt.newResult("done", r, r.PauseReason)
	if r.Kind == service.WorkDeploy && c.Kind != service.ChangeAbort && c.Kind != service.ChangePause {
		e.Hint = wt.pinnedTrafficHint()
	}
	return e
}

func (wt *watcher) failureHint(c service.Change, o service.Outcome, r saga.Record) string {
	phase := wt.catalog.Value.Rollout.Phase
	endsCanary := c.Kind == service.ChangeRollback && phase == service.PhaseProgressing
	switch {
	case r.State == saga.Waiting:
		return ""
	case r.State == saga.Parked:
		return "operator action is required; see `fairlead status " + wt.service + "` and `fairlead events " + wt.service + "`"
	case service.IsReleaseFailure(o.Code) && endsCanary:
		return "The canary's rollback is tried again automatically. To follow it, run `fairlead status " + wt.service + "`."
	case service.IsReleaseFailure(o.Code):
		return service.FailedReleaseHint(wt.service, o.Code, phase)
	case o.State == service.ChangeAborted && o.Revision == "":
		return "the change will not be retried"
	}
	return "the change will not be retried; fix the cause and deploy again"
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
		if notice := health.StoppedNotice(wt.desired.Value); len(notice) > 0 {
			e.Serving, e.Stopped = notice[0].Message, true
		}
	}
	return e
}

// pinnedTrafficHint returns advice if the new revision did not get all traffic, because some of it is
// assigned to other revisions by name. Otherwise it returns "".
func (wt *watcher) pinnedTrafficHint() string {
	pinned := wt.desired.Value.PinnedTrafficText()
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
