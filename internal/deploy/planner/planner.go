// Package planner chooses the next work for a service's worker. [Plan] tries its rules in order of priority, and each
// compares the service's records with what the cluster reports. The package uses no clock, I/O or goroutines.
package planner

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/fairlead-platform/fairlead/internal/base/list"
	"github.com/fairlead-platform/fairlead/internal/deploy/placement"
	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
)

// Plan returns the next work for a service, based only on its arguments. The priority order is
// deletion, open sagas, requested changes, repairs, and cleanup.
func Plan(s *service.Snapshot, cs *service.ClusterState) Work {
	p := planner{s, cs}
	work := p.planSleep(p.nextWork())
	if recorded := s.Catalog.Value.NeedsOperator; work.Kind == WorkNone && s.Catalog.Exists() && recorded != work.NeedsOperator {
		work.Kind, work.Reason = WorkNeedsOperator, "a problem that needs an operator appeared, changed or was resolved"
	}
	return work
}

// planner holds the rules that choose a service's next work. Each plan method is one rule.
type planner struct {
	snapshot *service.Snapshot
	cluster  *service.ClusterState
}

// nextWork returns the highest-priority action that the service needs, if any.
func (p planner) nextWork() Work {
	if reason := p.snapshot.CorruptRecordMessage(); reason != "" {
		return Work{NeedsOperator: reason}
	}
	if work, blocking := p.planDelete(); blocking {
		return work
	}
	if !p.snapshot.Desired.Exists() {
		return p.planLeftovers()
	}
	if work := p.planRenumberSlots(); work.Kind != WorkNone {
		return work
	}
	if work, blocking := p.planResumeSaga(); blocking {
		return work
	}
	if work, blocking := p.planOldVolume(); blocking {
		return work
	}
	needs := ""
	for _, next := range []func() Work{
		p.planFollowVolumes, p.planLostExclusive, p.planRollout, p.planDeployAfterCleanup, p.planTrafficChange, p.planScaleIfPossible,
		p.planExpireWarm, p.planSlots(placement.OpPlace), p.planRestart, p.planInterruptedScale, p.planMarkApplied, p.planRepairRoutes, p.planRejectedRoute,
		p.planSlots(placement.OpStart), p.planSlots(placement.OpEndRestart), p.planExitEvents, p.planSlots(placement.OpWithdraw), p.planSlots(placement.OpStop),
		p.planStopRelease, p.planRevisionCleanup, p.planStopStrays, p.planReleaseHostNames, p.planHistoryCleanup,
	} {
		work := next()
		needs = cmp.Or(work.NeedsOperator, needs)
		if work.Kind != WorkNone {
			work.NeedsOperator = needs
			return work
		}
	}
	return Work{NeedsOperator: needs}
}

// planDelete starts or resumes the service's deletion. If blocking is true, nothing else may run.
func (p planner) planDelete() (work Work, blocking bool) {
	deletes := func(d service.Doc[saga.Record]) bool { return d.Value.Kind == service.WorkDelete }
	if r, found := list.Find(p.snapshot.Operations().OpenSagas(), deletes); found {
		if reason := p.cluster.CannotResumeReason(r.Value); reason != "" {
			return Work{NeedsOperator: reason}, true
		}
		newer := p.snapshot.Desired.Value.StandingOf(r.Value.Generation) != service.Current
		if r.Value.State == saga.Running || newer || p.cluster.RetryDue(r.Value) {
			return newResumeSagaWork(r, "the service is being deleted"), true
		}
		return Work{}, true
	}
	if p.snapshot.Desired.Exists() && p.snapshot.Desired.Value.Deleted {
		return Work{Kind: service.WorkDelete, Reason: fmt.Sprintf("generation %d deletes the service", p.snapshot.Desired.Value.Generation)}, true
	}
	return Work{}, false
}

// planLeftovers cleans up after a service that has no desired state.
func (p planner) planLeftovers() Work {
	if len(p.snapshot.Revisions)+len(p.snapshot.Sagas) > 0 || p.snapshot.Catalog.Exists() {
		return Work{NeedsOperator: "the service has stored records but no desired state; deploy it again, then delete it if it is not needed"}
	}
	routes := p.snapshot.Routes
	behind := func(g service.KnownGateway) bool {
		floor, unknown := g.OldestTableFor(p.snapshot.Service, p.cluster)
		return unknown || floor < routes.Version
	}
	if routes.Exists() && routes.Value.Current.Deleted && !slices.ContainsFunc(p.cluster.Gateways, behind) {
		return Work{Kind: WorkDropRoutes, Reason: "all gateways have persisted the service's deletion"}
	}
	return p.planStopStrays()
}
