package rollout

import (
	"cmp"
	"fmt"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
)

// End describes how a change ended.
type End struct {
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
	Traffic    []service.CatalogPart
}

// end says how the generation ended, or nil while it goes on.
func (f *follower) end(r saga.Record, known bool) *End {
	d, c := f.desired.value, f.catalog.value
	// A deploy that waits for a retry takes on the generation of later edits.
	adopted := r.Kind == service.WorkDeploy && r.Generation == d.Generation && d.AskedAt() < f.generation
	if adopted && r.State == saga.Waiting && r.Generation == f.generation {
		return f.blockedBy(r)
	}
	if known && (r.Generation == f.generation || f.desired.exists && d.BlockedBy(r)) {
		if e := f.sagaEnd(r); e != nil {
			return e
		}
	}
	if f.desired.exists && c.Latest == "" && d.BlockedBy(f.lastFailed) {
		return f.blockedBy(f.lastFailed)
	}
	if acted, ok := f.settled(); ok {
		return f.ended("done", acted, acted.Held)
	}
	switch {
	case !f.desired.exists:
		return f.gone("deleted", r, f.service+" is gone")
	case !d.Deleted && f.applied(r, known):
		r.Subject = c.Latest
		return f.ended("done", r, "")
	case d.Generation > f.generation && !(known && goesOn(r)):
		return f.superseded(r)
	}
	return nil
}

// goesOn says that a saga will itself say how it ends: a later generation ends
// it only where it asks for something else, and a pause or a scale does not.
func goesOn(r saga.Record) bool { return r.State == saga.Running || r.State == saga.Compensating }

// settled says that a change that acts on what is in progress has had its
// effect: something is held, or all of it has ended.
func (f *follower) settled() (saga.Record, bool) {
	if !f.desired.exists || f.desired.value.Generation > f.generation {
		return saga.Record{}, false
	}
	newest := saga.Record{}
	for _, h := range f.sagas {
		if f.kind == kindPause && h.value.Open() && h.value.Held != "" {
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

// applied says whether all that the generation asked for is true. A later one
// that is applied says so of this one only where this one's own work was done:
// it may have been superseded before it began.
func (f *follower) applied(r saga.Record, known bool) bool {
	at := f.catalog.value.ObservedGeneration
	if known && r.Open() {
		return false
	}
	return at == f.generation || at > f.generation && known && r.State == saga.Done
}

func (f *follower) sagaEnd(r saga.Record) *End {
	switch r.State {
	case saga.Done:
		if f.kind == "" || r.Kind != f.kind {
			return nil // a generation may ask for more than one saga does
		}
		return f.ended("done", r, "")
	case saga.Superseded:
		return f.superseded(r)
	case saga.Failed:
		if service.IsReleaseFailure(r.Code) {
			return f.failed(r, service.FailedReleaseHint(f.service))
		}
		return f.failed(r, "it is not tried again; deploy again when the cause is gone")
	case saga.Waiting:
		if r.Kind == service.WorkDelete {
			return nil // it is only taken forward, until nothing is left
		}
		if f.desired.exists && f.desired.value.Generation > f.generation {
			return nil // said to be superseded instead
		}
		return f.failed(r, "")
	case saga.Parked:
		return f.failed(r, "it needs an operator: look at `fairlead status "+f.service+"` and `fairlead events "+f.service+"`")
	}
	return nil
}

func (f *follower) failed(r saga.Record, hint string) *End {
	e := f.ended("failed", r, r.Error)
	e.Step, e.LastLines, e.Hint = CurrentStep(r), r.LastLines, hint
	e.ReasonCode = string(r.Code)
	if r.State == saga.Waiting {
		e.RetryAt = NextRetry(r, f.retries)
	}
	return e
}

// blockedBy ends a change that cannot take effect because the earlier deploy r failed.
func (f *follower) blockedBy(r saga.Record) *End {
	e := f.sagaEnd(r)
	e.Revision, e.Step, e.LastLines = "", "", nil
	e.Reason = fmt.Sprintf("the change is saved but has no effect yet, because the earlier deploy "+
		"of %s failed (%s)", r.Subject, r.Code)
	return e
}

func (f *follower) superseded(r saga.Record) *End {
	d := f.desired.value
	author, what := cmp.Or(d.By, "somebody"), "generation "+fmt.Sprint(d.Generation)
	if !f.desired.exists { // nobody is left to say by whom
		return f.gone("superseded", r, "superseded by the deletion of "+f.service+", which is gone")
	}
	if d.Deleted {
		return f.gone("superseded", r, fmt.Sprintf("superseded by the deletion of %s (%s), asked for by %s", f.service, what, author))
	}
	return f.ended("superseded", r, fmt.Sprintf("superseded by %s, asked for by %s", what, author))
}

// gone is an end after which nothing of the service serves for long.
func (f *follower) gone(outcome string, r saga.Record, reason string) *End {
	e := f.ended(outcome, r, reason)
	e.Serving, e.Traffic, e.Deleted = "", nil, true
	return e
}

func (f *follower) ended(outcome string, r saga.Record, reason string) *End {
	c := f.catalog.value
	c.Service = f.service
	e := &End{Outcome: outcome, Revision: r.Subject, Reason: reason, Serving: c.Serving(), Traffic: c.Traffic}
	if outcome == "done" {
		e.Hint = f.unserved(r)
	}
	return e
}

// unserved says that what was deployed got no traffic, and how to move it.
func (f *follower) unserved(r saga.Record) string {
	at := f.desired.value.Pinned()
	if r.Kind != service.WorkDeploy || f.onEarlier() && f.kind != kindResume || at == "" || f.catalog.value.Serves(f.catalog.value.Latest) {
		return ""
	}
	return fmt.Sprintf("%s got 0%% of the traffic, which is pinned (%s); to move it: fairlead traffic %s %s=100",
		f.catalog.value.Latest, at, f.service, service.LatestRevision)
}
