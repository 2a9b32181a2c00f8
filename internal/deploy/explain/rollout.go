package explain

import (
	"cmp"
	"fmt"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/alert"
	"github.com/fairlead-platform/fairlead/internal/schema/canary"
)

// Release describes a rollout and compares its two revisions. It returns nil if there is no rollout.
func Release(r service.RolloutStatus) (out alert.List) {
	if r.Revision == "" {
		return nil
	}
	out = alert.List{{
		Reason: cmp.Or(r.Reason, alert.Reason(r.Phase)), Message: cmp.Or(r.Message, "The rollout of "+r.Revision+" has started."), Since: r.Since,
		Details: map[string]string{"revision": r.Revision, "baseline": r.Baseline, "phase": string(r.Phase)},
	}}
	if r.Analysis.Revision.Requests+r.Analysis.Baseline.Requests > 0 || r.Crashes+r.BaselineCrashes > 0 {
		out = append(out, describeSample(r.Revision, r.Analysis.Revision, r.Crashes),
			describeSample(r.Baseline, r.Analysis.Baseline, r.BaselineCrashes))
	}
	return out
}

func describeSample(revision string, s canary.Summary, crashes int) alert.Alert {
	const precision = 100 * time.Microsecond
	sample := alert.New("RevisionSample", "{revision}: {errors} of {requests} requests failed", revision, s.Errors, s.Requests)
	switch ended := s.Requests - s.Unfinished; {
	case s.Requests == 0:
		sample = alert.New("RevisionSample", "{revision}: no requests in the last comparison", revision)
	case ended == 0:
		return alert.New("RevisionSample", "{revision}: none of {requests} requests has been answered", revision, s.Requests).
			AppendIf(crashes > 0, ", unexpected exits: {crashes}", crashes).Append(".")
	case s.Unfinished > 0:
		sample = alert.New("RevisionSample", "{revision}: {errors} of {ended} finished requests failed, up to {unfinished} had no response yet",
			revision, s.Errors, ended, s.Unfinished)
	}
	latency := ", p50 {median}, p95 {tail}"
	if s.Overdue > 0 {
		latency = ", p50 at least {median}, p95 at least {tail}"
	}
	return sample.
		AppendIf(s.ClientErrors > 0, ", {client_errors} got a 4xx status", s.ClientErrors).
		AppendIf(s.P50 > 0, latency, fmt.Sprint(s.P50.Round(precision)), fmt.Sprint(s.P95.Round(precision))).
		AppendIf(crashes > 0, ", unexpected exits: {crashes}", crashes).Append(".")
}

// regressionSuspected reports whether the rollout is checking, or cannot confirm, a regression.
func (e *explainer) regressionSuspected() bool {
	r := e.Rollout
	return !e.stored.Desired.Value.Deleted && (r.Phase == service.PhaseConfirming || r.Active() && r.Reason == service.ReasonSuspected)
}

// isRollbackMessage reports whether text is the reason for a rollback that [Release] already gives.
func (e *explainer) isRollbackMessage(text string) bool {
	return e.Rollout.Phase == service.PhaseRolledBack && text == e.Rollout.Message
}

// idleSummary is the headline for a service without problems or open sagas.
func (e *explainer) idleSummary() alert.Alert {
	switch r := e.stored.Catalog.Value.Rollout; {
	case r.Phase == service.PhaseWatching:
		return alert.New("InSync", "{revision} is deployed, and is being watched for regressions.", r.Revision)
	case r.Active():
		return alert.New("RolloutInProgress", "The rollout of {revision} is in progress.", r.Revision).
			AppendIf(e.Rollout.Reason == service.ReasonInconclusive, " {cause}", e.Rollout.Message)
	}
	return alert.New("InSync", "No rollout in progress.")
}
