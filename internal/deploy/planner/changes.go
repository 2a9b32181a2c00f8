package planner

import (
	"fmt"
	"slices"

	"github.com/fairlead-platform/fairlead/internal/deploy/placement"
	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

func (p planner) planDeploy() Work {
	d := p.snapshot.Desired.Value
	if latest := p.snapshot.Revision(p.snapshot.EffectiveLatestRevision()); latest.Exists() && p.snapshot.MatchesDesired(latest.Value) {
		return Work{}
	}
	if _, failed := p.snapshot.Operations().StandingFailure(); failed {
		return Work{}
	}
	if r := p.snapshot.Catalog.Value.Rollout; p.snapshot.Releases().RollingBack() && p.snapshot.MatchesDesired(p.snapshot.Revision(r.Baseline).Value) {
		return Work{} // the rollback restores the requested release
	}
	for _, doc := range p.snapshot.Sagas {
		r := doc.Value
		if r.Kind != service.WorkDeploy {
			continue
		}
		rev := p.snapshot.Revision(r.Subject)
		same := rev.Exists() && p.snapshot.MatchesDesired(rev.Value)
		aborted := r.State == saga.Failed && d.StandingOf(r.Generation) == service.Aborted
		if same && (r.Open() || aborted) {
			return Work{}
		}
	}
	name := workload.RevisionName(p.snapshot.Service, p.snapshot.NextRevisionNumber(p.cluster))
	return Work{Kind: service.WorkDeploy, Revision: name, Reason: fmt.Sprintf("generation %d requires a new revision", d.Generation)}
}

// planTrafficChange plans a saga to apply a changed traffic split, latest revision or list of host names.
func (p planner) planTrafficChange() Work {
	c := p.snapshot.Catalog.Value
	if _, failed := p.snapshot.Operations().FailedTrafficChange(); failed || c.Latest == "" {
		return Work{}
	}
	if p.snapshot.Desired.Value.Release.Rollback && p.snapshot.Hold.Waiting != "" {
		return Work{}
	}
	latest := p.snapshot.EffectiveLatestRevision()
	parts, err := p.snapshot.Routing().DesiredShares(latest)
	if err != nil {
		return Work{NeedsOperator: err.Error()}
	}
	d := p.snapshot.DesiredFor(latest)
	sameAccess := slices.Equal(d.AllHostNames(), c.HostNames) && d.ClusterLocal == c.ClusterLocal
	if latest == c.Latest && slices.Equal(parts, c.Traffic) && sameAccess || p.hasWaitingSaga(service.WorkTraffic) {
		return Work{}
	}
	if sameAccess && p.deployReplacesTrafficCommand() {
		return Work{}
	}
	return Work{Kind: service.WorkTraffic, Reason: fmt.Sprintf("generation %d changes traffic, host names or visibility", p.snapshot.Desired.Value.Generation)}
}

// deployReplacesTrafficCommand reports whether a deploy that has yet to start was requested after the last
// traffic command. It applies that command itself, whose failure would otherwise count as the deploy's.
func (p planner) deployReplacesTrafficCommand() bool {
	deployCameLater := !p.snapshot.Desired.Value.SplitStanding().SameRelease()
	return deployCameLater && !p.snapshot.CurrentRollout().StartedTrafficChange() && p.planDeploy().Kind == service.WorkDeploy
}

// planScale plans a saga if an active revision needs another count, or must leave a host.
func (p planner) planScale() Work {
	if p.hasWaitingSaga(service.WorkScale) {
		return Work{}
	}
	for _, doc := range p.snapshot.ActiveRevisions() {
		r := doc.Value
		goal := placement.ResizeGoal(r, p.snapshot.Scaling().InstanceCount(r), p.cluster)
		if reason := goal.ReasonToMove(p.cluster); reason != "" {
			return Work{Kind: service.WorkScale, Reason: reason}
		}
		if len(r.Slots) != goal.Count {
			return Work{Kind: service.WorkScale, Reason: fmt.Sprintf("%s has %d instances, but %d are desired", r.Name, len(r.Slots), goal.Count)}
		}
	}
	return Work{}
}

// planInterruptedScale resumes the wait for instances whose slots an earlier saga has stored.
func (p planner) planInterruptedScale() Work {
	if !p.snapshot.Desired.Value.IsApplied(&p.snapshot.Catalog.Value) && p.wasInterrupted(service.WorkScale) {
		return Work{Kind: service.WorkScale, Reason: "the added instances may not be ready yet"}
	}
	return Work{}
}

func (p planner) planRestart() Work {
	if p.restartIsOvertaken() || p.hasWaitingSaga(service.WorkRestart) || !p.restartIsUnfinished() {
		return Work{}
	}
	return Work{Kind: service.WorkRestart, Reason: "a restart was requested"}
}

// restartIsOvertaken reports whether a revision that was deployed after the last restart is gaining traffic or being
// checked. The restart may hang on the old revision, so it resumes only if that rollout fails.
func (p planner) restartIsOvertaken() bool {
	r := p.snapshot.Catalog.Value.Rollout
	if r.Phase != service.PhaseProgressing && r.Phase != service.PhaseConfirming {
		return false
	}
	return p.snapshot.Revision(r.Revision).Value.RestartGeneration >= p.snapshot.Desired.Value.RestartGeneration
}

// restartIsUnfinished reports whether an active revision has yet to be restarted, or its restart was interrupted.
func (p planner) restartIsUnfinished() bool {
	pending := p.snapshot.Operations().PendingRestart()
	interrupted := pending > 0 && p.wasInterrupted(service.WorkRestart)
	return slices.ContainsFunc(p.snapshot.ActiveRevisions(), func(r service.Doc[service.Revision]) bool {
		return interrupted || r.Value.RestartGeneration < pending
	})
}

// wasInterrupted reports whether the last scaling or restart gave way to something that leaves it requested, such as a
// pause or a rollout's check. It reads the sagas, because slots are stored before their new instances are ready.
func (p planner) wasInterrupted(kind string) bool {
	last, _ := p.snapshot.Operations().LastSaga(func(r saga.Record) bool { return r.Kind == kind })
	return last.State == saga.Superseded && p.snapshot.Desired.Value.StandingOf(last.Generation).SameRelease()
}

// planMarkApplied plans to mark the desired state as applied once it needs no further work.
func (p planner) planMarkApplied() Work {
	c, d := p.snapshot.Catalog.Value, p.snapshot.Desired.Value
	if c.Latest == "" || d.IsApplied(&c) {
		return Work{}
	}
	latest := p.snapshot.Revision(c.Latest)
	met := latest.Exists() && p.snapshot.MatchesDesired(latest.Value)
	if failure, failed := p.snapshot.Operations().StandingFailure(); failed {
		met = d.StandingOf(failure.Generation) == service.Adjusted // later edits apply to the serving revision
	}
	if !met || p.snapshot.Operations().HasUnfinishedSaga() {
		return Work{}
	}
	return Work{Kind: WorkMarkApplied, Reason: fmt.Sprintf("generation %d is applied", d.Generation)}
}

func (p planner) canPlace() bool {
	_, err := placement.PlaceActive(p.snapshot.Scaling(), p.cluster)
	return err == nil
}

// planScaleIfPossible omits automatic scaling that cannot be placed, because it would fail again and
// again, and keep repairs and cleanup from running. A request still gets a saga to report its failure.
func (p planner) planScaleIfPossible() Work {
	work := p.planScale()
	requested := !p.snapshot.Desired.Value.IsApplied(&p.snapshot.Catalog.Value)
	if work.Kind != WorkNone && !requested && placement.Shortage(p.snapshot.Scaling(), p.cluster) != nil {
		return Work{}
	}
	return work
}

// planDeployAfterCleanup plans a deploy, but runs overdue cleanup first, so that frequent deploys
// cannot accumulate unused revisions and history without bound.
func (p planner) planDeployAfterCleanup() Work {
	work := p.planDeploy()
	if work.Kind == WorkNone {
		return work
	}
	if first, wait := p.planRoomForDeploy(); wait {
		return first
	}
	if all := p.pendingCleanups(maxCollectBacklog + 1); len(all) > maxCollectBacklog {
		return all[0]
	}
	if trim := p.planHistoryCleanup(); trim.Kind != WorkNone {
		return trim
	}
	return work
}
