package planner

import (
	"slices"

	"github.com/fairlead-platform/fairlead/internal/deploy/placement"
	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
)

// planRollout plans the traffic change for a check or a rollback, ahead of work that may take minutes.
func (p planner) planRollout() Work {
	if v := p.snapshot.CurrentRollout(); v.Phase == service.PhaseProgressing || !v.StartedTrafficChange() || v.YieldsToFix() && !v.BaselineRecovered(p.cluster) {
		return Work{}
	}
	return p.planTrafficChange()
}

// RolloutMustMoveTraffic reports whether a check or a rollback waits for the service's worker.
func RolloutMustMoveTraffic(s *service.Snapshot, cs *service.ClusterState) bool {
	return planner{s, cs}.planRollout().Kind != WorkNone
}

// YieldsToRollout reports whether saga r is a deploy that must be suspended, without being undone, because a
// check or a rollback of the serving revision needs the worker. A deploy that has begun to take over the
// traffic does not yield.
func YieldsToRollout(s *service.Snapshot, r saga.Record, cs *service.ClusterState) bool {
	v, ops := s.CurrentRollout(), s.Operations()
	switch {
	case r.Kind != service.WorkDeploy, r.State != saga.Running && r.State != saga.Waiting:
		return false
	case v.Phase == service.PhaseProgressing, !v.StartedTrafficChange():
		return false
	case ops.TakesOver(r), ops.CancelReason(r) != "":
		return false
	case ops.HasOpenSaga(service.WorkTraffic):
		return ops.AnySagaRunning(func(r saga.Record) bool { return r.Kind == service.WorkTraffic })
	}
	return RolloutMustMoveTraffic(s, cs) || v.Phase == service.PhaseRollingBack && v.Serving(v.Revision) <= v.Percent
}

// planRoomForDeploy returns the work that must precede a new deploy. If wait is true, the deploy must not
// start yet. A rollback finishes or stalls first. With a surge limit, unused revisions are removed first.
func (p planner) planRoomForDeploy() (_ Work, wait bool) {
	s, c, d := p.snapshot, p.snapshot.Catalog.Value, p.snapshot.Desired.Value
	if s.Releases().RollingBack() {
		_, failed := s.Operations().FailedTrafficChange()
		return Work{}, !failed && !s.CurrentRollout().YieldsToFix() && !p.snapshot.Operations().HasUnfinishedSaga() && placement.Shortage(s.Scaling(), p.cluster) == nil
	}
	if d.Strategy.With(d.StrategyOverride).MaxSurge == "" {
		return Work{}, false
	}
	if c.Warm != "" {
		return Work{Kind: WorkExpireWarm, Revision: c.Warm, Reason: "the next deploy limits its surge"}, true
	}
	for _, rule := range []func() Work{p.planSlots(placement.OpStop), p.planRevisionCleanup} {
		if work := rule(); work.Kind != WorkNone {
			return work, true
		}
	}
	return Work{}, s.Releases().AwaitsExit(p.cluster) || slices.ContainsFunc(s.Revisions, func(doc service.Doc[service.Revision]) bool {
		r := doc.Value
		return len(r.Slots) > 0 && s.RetentionReason(r) == "" && p.cluster.UnusedDuration(r.Name) < service.CollectAfter+routing.AckGracePeriod
	})
}
