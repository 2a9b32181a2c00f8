package rollout

import (
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/alert"
	"github.com/fairlead-platform/fairlead/internal/schema/condition"
)

// Alerts returns an alert if the rollout needs an operator's attention. A problem that was unresolved when
// the window ended is reported for as long as the revision's requests show it.
func (d Decision) Alerts(s *service.Snapshot) condition.Alerts {
	var raised condition.Condition
	commands := []string{"logs"}
	switch {
	case d.BrokenCaller != "":
		return condition.Alerts{d.CallerAlert(s.Service).Suggest(s.Service, "rollback")}
	case d.Phase == service.PhaseComplete && !d.Suspected:
		return nil
	case awaitsAttention(s, d.Rollout), d.rollbackNeedsAttention():
		raised = condition.ReleaseRolledBack
		if d.Waiting || s.Operations().IsFailedRelease(d.Revision) {
			commands = append(commands, "retry")
		}
	case d.Reason == service.ReasonBothFailing:
		raised = condition.BothRevisionsFailing
	case d.Reason == service.ReasonSuspected, d.Phase == service.PhaseConfirming, d.Reason == service.ReasonSlower:
		raised = condition.RegressionSuspected
	case d.Waiting && (d.Reason == service.ReasonInconclusive || d.Reason == service.ReasonGateUnavailable):
		raised, commands = condition.CanaryInconclusive, []string{"promote", "abort"}
	default:
		return nil
	}
	if raised == condition.RegressionSuspected && d.Phase != service.PhaseConfirming {
		commands = append(commands, "rollback")
	}
	a := raised.RaiseWith(alert.Alert{
		Message: d.Message, Since: d.Since,
		Details: map[string]string{"revision": d.Revision, "baseline": d.Baseline, "cause": string(d.Reason)},
	})
	return condition.Alerts{a.Suggest(s.Service, commands...)}
}

// rollbackNeedsAttention reports whether a rollback is running that no operator has asked for, or that has stalled.
func (d Decision) rollbackNeedsAttention() bool {
	return d.Phase == service.PhaseRollingBack && (d.Reason != service.ReasonAborted || d.Waiting)
}

// CallerAlert returns the alert that both the named service and its BrokenCaller get.
func (d Decision) CallerAlert(name string) condition.Alert {
	return condition.ReleaseBreaksCaller.RaiseWith(alert.Alert{
		Message: d.Message, Since: d.Since,
		Details: map[string]string{"callee": name, "caller": d.BrokenCaller, "revision": d.Revision, "baseline": d.Baseline},
	})
}

// awaitsAttention reports whether r was rolled back automatically, and no operator has reacted.
func awaitsAttention(s *service.Snapshot, r service.Rollout) bool {
	return r.Phase == service.PhaseRolledBack && (r.Unanswered(s.Desired.Value) || s.Operations().IsFailedRelease(r.Revision))
}

// Alerts returns an alert if the named service's move needs an operator's attention.
func (d MoveDecision) Alerts(name string) condition.Alerts {
	raised, commands := condition.BothRevisionsFailing, []string{"explain"}
	switch {
	case d.Phase == service.PhaseRolledBack && d.Reason != service.ReasonAborted:
		raised, commands = condition.ReleaseRolledBack, append(commands, "retry")
	case !d.Active():
		return nil
	case d.Phase == service.PhaseConfirming, d.Reason == service.ReasonSlower, d.Reason == service.ReasonSuspected:
		raised, commands = condition.RegressionSuspected, append(commands, "abort")
	case d.Waiting && d.Reason == service.ReasonInconclusive:
		raised, commands = condition.CanaryInconclusive, []string{"promote", "abort"}
	case d.Reason != service.ReasonBothFailing:
		return nil
	}
	a := raised.RaiseWith(alert.Alert{
		Message: d.Message, Since: d.Since,
		Details: map[string]string{"source": d.Revision, "baseline": d.Baseline, "cause": string(d.Reason)},
	})
	return condition.Alerts{a.Suggest(name, commands...)}
}
