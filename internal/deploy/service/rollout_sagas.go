package service

import (
	"slices"

	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
)

// This file lets the decisions of package rollout take precedence over a service's other work.

// TakesOver reports whether r is a running deploy that publishes its routes, or may have stopped the serving
// revision for an exclusive handover.
func (s Operations) TakesOver(r saga.Record) bool {
	if r.Kind != WorkDeploy || r.State != saga.Running {
		return false
	}
	switch r.CurrentStep() {
	case "queue", StepDepends, "install", StepRelease:
		return false
	case "routes", "finalize":
		return true
	}
	return s.HandoverIsExclusive(r.Subject)
}

// RolloutFrozen reports whether no decision about the service's rollout may be stored now: a deploy is about
// to replace it, a traffic change that a decision would undo is about to finish, or the records cannot be trusted.
func (s Releases) RolloutFrozen() bool {
	return s.CorruptRecordMessage() != "" || slices.ContainsFunc(s.Sagas, s.freezesRollout)
}

func (s Releases) freezesRollout(doc Doc[saga.Record]) bool {
	r := doc.Value
	paused, published := r.PauseReason != "", s.Routes.Value.Saga == r.ID
	switch r.Kind {
	case WorkDelete:
		return r.Open()
	case WorkTraffic:
		return r.State == saga.Running && published && !paused && r.CurrentStep() != "capacity"
	}
	return s.Operations().TakesOver(r) && (published || !paused)
}

// ObsoleteTrafficFailure returns a failed traffic change that the rollout no longer wants, because it decided
// otherwise while the change was failing. That failure must neither block nor be blamed on the next change.
func (s Operations) ObsoleteTrafficFailure() (Doc[saga.Record], bool) {
	failed, ok := s.FailedTrafficChange()
	return failed, ok && s.CurrentRollout().InEffect() && failed.Value.Effects[EffectDesiredTraffic] != s.Routing().DesiredTrafficKey()
}

// RollingBack reports whether the rollout is being rolled back, or an operator has asked for that.
func (s Releases) RollingBack() bool {
	r := s.Catalog.Value.Rollout
	return r.Phase == PhaseRollingBack || r.Active() && s.Desired.Value.AbortedRollout == r.Revision
}

// HasOpenSaga reports whether a saga of the given kind is unfinished.
func (s Operations) HasOpenSaga(kind string) bool {
	return slices.ContainsFunc(s.OpenSagas(), func(d Doc[saga.Record]) bool { return d.Value.Kind == kind })
}
