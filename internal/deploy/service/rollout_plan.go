package service

import (
	"slices"

	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
)

// This file lets the decisions of package rollout take precedence over a service's other work.

// planRollout plans the traffic change for a check or a rollback, ahead of work that may take minutes.
func (p planner) planRollout() Work {
	if v := p.snapshot.CurrentRollout(); v.Phase == PhaseProgressing || !v.startedTrafficChange() || v.yieldsToFix() && !v.baselineRecovered(p.cluster) {
		return Work{}
	}
	return p.planTrafficChange()
}

// RolloutMustMoveTraffic reports whether a check or a rollback waits for the service's worker.
func (s Releases) RolloutMustMoveTraffic(cs *ClusterState) bool {
	return planner{s.Snapshot, cs}.planRollout().Kind != WorkNone
}

// YieldsToRollout reports whether saga r is a deploy that must be suspended, without being undone, because a
// check or a rollback of the serving revision needs the worker. A deploy that has begun to take over the
// traffic does not yield.
func (s Operations) YieldsToRollout(r saga.Record, cs *ClusterState) bool {
	v := s.CurrentRollout()
	if r.Kind != WorkDeploy || r.State != saga.Running && r.State != saga.Waiting || v.Phase == PhaseProgressing ||
		!v.startedTrafficChange() || s.takesOver(r) || s.CancelReason(r) != "" {
		return false
	}
	if s.HasOpenSaga(WorkTraffic) {
		return s.anySagaRunning(func(r saga.Record) bool { return r.Kind == WorkTraffic })
	}
	return s.Releases().RolloutMustMoveTraffic(cs) || v.Phase == PhaseRollingBack && v.Serving(v.Revision) <= v.Percent
}

// takesOver reports whether r is a running deploy that publishes its routes, or may have stopped the serving
// revision for an exclusive handover.
func (s Operations) takesOver(r saga.Record) bool {
	if r.Kind != WorkDeploy || r.State != saga.Running {
		return false
	}
	exclusive := s.HandoverIsExclusive(r.Subject)
	step := r.CurrentStep()
	return step == "routes" || step == "finalize" || exclusive && step != "queue" && step != StepDepends && step != "install" && step != StepRelease
}

// RolloutFrozen reports whether no decision about the service's rollout may be stored now: a deploy is about
// to replace it, a traffic change that a decision would undo is about to finish, or the records cannot be trusted.
func (s Releases) RolloutFrozen() bool {
	return s.corruptRecordMessage() != "" || slices.ContainsFunc(s.Sagas, func(d Doc[saga.Record]) bool {
		r := d.Value
		publishing := r.Kind == WorkTraffic && r.State == saga.Running && r.PauseReason == "" && s.Routes.Value.Saga == r.ID && r.CurrentStep() != "capacity"
		return r.Kind == WorkDelete && r.Open() || publishing || s.Operations().takesOver(r) && (r.PauseReason == "" || s.Routes.Value.Saga == r.ID)
	})
}

// ObsoleteTrafficFailure returns a failed traffic change that the rollout no longer wants, because it decided
// otherwise while the change was failing. That failure must neither block nor be blamed on the next change.
func (s Operations) ObsoleteTrafficFailure() (Doc[saga.Record], bool) {
	failed, ok := s.FailedTrafficChange()
	return failed, ok && s.CurrentRollout().InEffect() && failed.Value.Effects[EffectDesiredTraffic] != s.Routing().DesiredTrafficKey()
}

// rollingBack reports whether the rollout is being rolled back, or an operator has asked for that.
func (s Releases) rollingBack() bool {
	r := s.Catalog.Value.Rollout
	return r.Phase == PhaseRollingBack || r.Active() && s.Desired.Value.AbortedRollout == r.Revision
}

// planRoomForDeploy returns the work that must precede a new deploy. If wait is true, the deploy must not
// start yet. A rollback finishes or stalls first. With a surge limit, unused revisions are removed first.
func (p planner) planRoomForDeploy() (_ Work, wait bool) {
	s, c, d := p.snapshot, p.snapshot.Catalog.Value, p.snapshot.Desired.Value
	if s.Releases().rollingBack() {
		_, failed := s.Operations().FailedTrafficChange()
		return Work{}, !failed && !s.CurrentRollout().yieldsToFix() && !p.snapshot.Operations().hasUnfinishedSaga() && s.Scaling().Shortage(p.cluster) == nil
	}
	if d.Strategy.With(d.StrategyOverride).MaxSurge == "" {
		return Work{}, false
	}
	if c.Warm != "" {
		return Work{Kind: WorkExpireWarm, Revision: c.Warm, Reason: "the next deploy limits its surge"}, true
	}
	for _, rule := range []func() Work{p.planSlots(OpStop), p.planRevisionCleanup} {
		if work := rule(); work.Kind != WorkNone {
			return work, true
		}
	}
	return Work{}, s.Releases().awaitsExit(p.cluster) || slices.ContainsFunc(s.Revisions, func(doc Doc[Revision]) bool {
		r := doc.Value
		return len(r.Slots) > 0 && s.RetentionReason(r) == "" && p.cluster.UnusedDuration(r.Name) < CollectAfter+routing.AckGracePeriod
	})
}

// HasOpenSaga reports whether a saga of the given kind is unfinished.
func (s Operations) HasOpenSaga(kind string) bool {
	return slices.ContainsFunc(s.Sagas, func(d Doc[saga.Record]) bool { return d.Value.Open() && d.Value.Kind == kind })
}
