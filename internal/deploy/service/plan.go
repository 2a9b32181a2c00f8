package service

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
	"github.com/fairlead-platform/fairlead/internal/schema/alert"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

// Values of Work.Kind. Work that runs as a saga uses the saga's kind.
const (
	WorkNone             = ""
	WorkDeploy           = "deploy"
	WorkTraffic          = "traffic"
	WorkScale            = "scale"
	WorkRestart          = "restart"
	WorkDelete           = "delete"
	WorkCollect          = "collect"        // stop unused instances and retire unused revisions
	WorkRepairRoutes     = "repair-routes"  // republish the last successfully applied routes
	WorkSlots            = "slots"          // apply Work.Op to the slots of a revision
	WorkRenumberSlots    = "renumber-slots" // give up slot IDs that a revision newer than the backup uses
	WorkFollowVolumes    = "follow-volumes" // move slots to the host that has their volumes or replacements
	WorkAssignBudget     = "assign-budget"  // give a Kubernetes runtime the current disruption budget
	WorkMarkApplied      = "observe"        // mark the desired state as applied
	WorkTrimHistory      = "trim"           // delete history beyond the retention limits
	WorkDropRoutes       = "drop-routes"    // remove a deleted service's routes record
	WorkReleaseHostNames = "claims"         // release unused host names
	WorkRecordExits      = "record-exits"   // add events for unexpected exits
	WorkStopStrays       = "stop-strays"    // stop processes that have no slot
	WorkStopRelease      = "stop-release"   // end a release command that is cancelled or lost
	WorkExpireWarm       = "expire-warm"    // stop keeping the previous revision for a rollback
	WorkNeedsOperator    = "needs-operator" // set or clear Catalog.NeedsOperator
	WorkSleep            = "sleep"          // stop the last instances of an idle service
	WorkWake             = "wake"           // start them again, or record that a request did
	WorkAdopt            = "adopt"          // move a waiting deploy to a newer generation
)

// Cleanup delays and history limits, per service.
const (
	CollectAfter        = 10 * time.Second // how long a revision must be unused before it is stopped
	StrayGracePeriod    = time.Minute      // how long a process without a slot may keep running
	maxCollectBacklog   = 10               // with more unused revisions, cleanup runs before deploys
	MaxRetiredRevisions = 20
	MaxFinishedSagas    = 20
	MaxEvents           = 500
	historySlack        = 5  // extra revisions or sagas allowed, so that deletes are batched
	eventSlack          = 50 // extra events allowed, so that deletes are batched
)

// Work is the next action for a service's worker.
type Work struct {
	Kind string
	// Saga is the saga to resume, if any.
	Saga saga.Record
	// SagaVersion is Saga's version in the store. Zero starts a new saga.
	SagaVersion uint64
	Revision    string
	Op          SlotOp // set only for WorkSlots
	Reason      string
	// Cause is Reason with its code. It is set only for WorkWake.
	Cause alert.Alert
	// NeedsOperator describes a problem that requires manual action. Work may proceed despite it.
	NeedsOperator string
}

// Plan returns the next work for a service, based only on its arguments. The priority order is
// deletion, open sagas, requested changes, repairs, and cleanup.
func Plan(s *Snapshot, cs *ClusterState) Work {
	p := planner{s, cs}
	work := p.planSleep(p.nextWork())
	if recorded := s.Catalog.Value.NeedsOperator; work.Kind == WorkNone && s.Catalog.Exists() && recorded != work.NeedsOperator {
		work.Kind, work.Reason = WorkNeedsOperator, "a problem that needs an operator appeared, changed or was resolved"
	}
	return work
}

// planner holds the rules that choose a service's next work. Each plan method is one rule.
type planner struct {
	snapshot *Snapshot
	cluster  *ClusterState
}

// nextWork returns the highest-priority action that the service needs, if any.
func (p planner) nextWork() Work {
	if reason := p.snapshot.corruptRecordMessage(); reason != "" {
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
		p.planExpireWarm, p.planSlots(OpPlace), p.planRestart, p.planMarkApplied, p.planRepairRoutes, p.planRejectedRoute,
		p.planSlots(OpStart), p.planSlots(OpEndRestart), p.planExitEvents, p.planSlots(OpWithdraw), p.planSlots(OpStop),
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

// corruptRecordMessage describes a corrupt record that prevents planning, or returns "". Corrupt
// routes are ignored, because they can be republished.
func (s *Snapshot) corruptRecordMessage() string {
	for _, b := range s.Corrupt {
		switch b.Kind {
		case KindDesired.Name, KindCatalog.Name, KindRevision.Name, KindSaga.Name:
			return fmt.Sprintf("cannot read %s record %s (version %d): %s; repair it or remove it from the store", b.Kind, b.Name, b.Version, b.Problem)
		}
	}
	return ""
}

// planDelete starts or resumes the service's deletion. If blocking is true, nothing else may run.
func (p planner) planDelete() (work Work, blocking bool) {
	if r, ok := find(p.snapshot.Sagas, func(d Doc[saga.Record]) bool { return d.Value.Kind == WorkDelete && d.Value.Open() }); ok {
		if reason := p.cluster.CannotResumeReason(r.Value); reason != "" {
			return Work{NeedsOperator: reason}, true
		}
		newer := p.snapshot.Desired.Value.StandingOf(r.Value.Generation) != Current
		if r.Value.State == saga.Running || newer || p.cluster.RetryDue(r.Value) {
			return newResumeSagaWork(r, "the service is being deleted"), true
		}
		return Work{}, true
	}
	if p.snapshot.Desired.Exists() && p.snapshot.Desired.Value.Deleted {
		return Work{Kind: WorkDelete, Reason: fmt.Sprintf("generation %d deletes the service", p.snapshot.Desired.Value.Generation)}, true
	}
	return Work{}, false
}

// planLeftovers cleans up after a service that has no desired state.
func (p planner) planLeftovers() Work {
	if len(p.snapshot.Revisions)+len(p.snapshot.Sagas) > 0 || p.snapshot.Catalog.Exists() {
		return Work{NeedsOperator: "the service has stored records but no desired state; deploy it again, then delete it if it is not needed"}
	}
	routes := p.snapshot.Routes
	behind := func(g KnownGateway) bool {
		floor, unknown := g.oldestTableFor(p.snapshot.Service, p.cluster)
		return unknown || floor < routes.Version
	}
	if routes.Exists() && routes.Value.Current.Deleted && !slices.ContainsFunc(p.cluster.Gateways, behind) {
		return Work{Kind: WorkDropRoutes, Reason: "all gateways have persisted the service's deletion"}
	}
	return p.planStopStrays()
}

// matchesDesired reports whether r has the desired template, with no forced redeploy since.
func (s *Snapshot) matchesDesired(r Revision) bool {
	return r.Digest == s.DesiredDigest && r.Force == s.Desired.Value.Force
}

func (p planner) planDeploy() Work {
	d := p.snapshot.Desired.Value
	if latest := p.snapshot.Revision(p.snapshot.EffectiveLatestRevision()); latest.Exists() && p.snapshot.matchesDesired(latest.Value) {
		return Work{}
	}
	if _, failed := p.snapshot.Operations().standingFailure(); failed {
		return Work{}
	}
	if r := p.snapshot.Catalog.Value.Rollout; p.snapshot.Releases().rollingBack() && p.snapshot.matchesDesired(p.snapshot.Revision(r.Baseline).Value) {
		return Work{} // the rollback restores the requested release
	}
	for _, doc := range p.snapshot.Sagas {
		r := doc.Value
		if r.Kind != WorkDeploy {
			continue
		}
		rev := p.snapshot.Revision(r.Subject)
		same := rev.Exists() && p.snapshot.matchesDesired(rev.Value)
		aborted := r.State == saga.Failed && d.StandingOf(r.Generation) == Aborted
		if same && (r.Open() || aborted) {
			return Work{}
		}
	}
	name := workload.RevisionName(p.snapshot.Service, p.snapshot.NextRevisionNumber(p.cluster))
	return Work{Kind: WorkDeploy, Revision: name, Reason: fmt.Sprintf("generation %d requires a new revision", d.Generation)}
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
	if latest == c.Latest && slices.Equal(parts, c.Traffic) && sameAccess || p.hasWaitingSaga(WorkTraffic) {
		return Work{}
	}
	if sameAccess && p.deployReplacesTrafficCommand() {
		return Work{}
	}
	return Work{Kind: WorkTraffic, Reason: fmt.Sprintf("generation %d changes traffic, host names or visibility", p.snapshot.Desired.Value.Generation)}
}

// deployReplacesTrafficCommand reports whether a deploy that has yet to start was requested after the last
// traffic command. It applies that command itself, whose failure would otherwise count as the deploy's.
func (p planner) deployReplacesTrafficCommand() bool {
	deployCameLater := !p.snapshot.Desired.Value.splitStanding().SameRelease()
	return deployCameLater && !p.snapshot.CurrentRollout().startedTrafficChange() && p.planDeploy().Kind == WorkDeploy
}

// ActiveRevisions returns the latest revision and those in the traffic split. If a revision is
// configured to run alone ([workload.HandoverExclusive]), the one with the most traffic wins any conflict.
func (s *Snapshot) ActiveRevisions() []Doc[Revision] {
	return filter(s.Revisions, func(r Doc[Revision]) bool {
		return s.Catalog.Value.Referenced(r.Value.Name) && !s.mustStayStopped(r.Value)
	})
}

// planScale plans a saga if an active revision needs another count, or must leave a host.
func (p planner) planScale() Work {
	if p.hasWaitingSaga(WorkScale) {
		return Work{}
	}
	for _, doc := range p.snapshot.ActiveRevisions() {
		r := doc.Value
		goal := r.ResizeGoal(p.snapshot.Scaling().InstanceCount(r), p.cluster)
		if len(goal.unwanted) > 0 {
			return Work{Kind: WorkScale, Reason: goal.unwanted[0].describe(p.cluster)}
		}
		if len(r.Slots) != goal.Count {
			return Work{Kind: WorkScale, Reason: fmt.Sprintf("%s has %d instances, but %d are desired", r.Name, len(r.Slots), goal.Count)}
		}
	}
	return Work{}
}

// PendingRestart returns the generation of the restart that has yet to finish, or 0. A finished restart
// does not apply to a revision that gets traffic later.
func (s Operations) PendingRestart() int32 {
	if requested := s.Desired.Value.RestartGeneration; requested > s.Catalog.Value.FinishedRestart {
		return requested
	}
	return 0
}

func (p planner) planRestart() Work {
	// A restart that a deploy overtook resumes only if the rollout fails. It may hang on the old revision.
	if r := p.snapshot.Catalog.Value.Rollout; r.Phase == PhaseProgressing || r.Phase == PhaseConfirming {
		if p.snapshot.Revision(r.Revision).Value.RestartGeneration >= p.snapshot.Desired.Value.RestartGeneration {
			return Work{}
		}
	}
	for _, r := range p.snapshot.ActiveRevisions() {
		pending := p.snapshot.Operations().PendingRestart()
		if (r.Value.RestartGeneration < pending || pending > 0 && p.restartInterrupted()) && !p.hasWaitingSaga(WorkRestart) {
			return Work{Kind: WorkRestart, Reason: "a restart was requested"}
		}
	}
	return Work{}
}

// restartInterrupted reports whether the last restart gave way to a change that leaves it requested, such as scaling.
// It reads the sagas, because an exclusive revision is marked as restarted before its new instances are ready.
func (p planner) restartInterrupted() bool {
	last, _ := p.snapshot.Operations().lastSaga(func(r saga.Record) bool { return r.Kind == WorkRestart })
	return last.State == saga.Superseded && p.snapshot.Desired.Value.StandingOf(last.Generation).SameRelease()
}

// planMarkApplied plans to mark the desired state as applied once it needs no further work.
func (p planner) planMarkApplied() Work {
	c, d := p.snapshot.Catalog.Value, p.snapshot.Desired.Value
	if c.Latest == "" || d.IsApplied(&c) {
		return Work{}
	}
	latest := p.snapshot.Revision(c.Latest)
	met := latest.Exists() && p.snapshot.matchesDesired(latest.Value)
	if failure, failed := p.snapshot.Operations().standingFailure(); failed {
		met = d.StandingOf(failure.Generation) == Adjusted // later edits apply to the serving revision
	}
	if !met || p.snapshot.Operations().hasUnfinishedSaga() {
		return Work{}
	}
	return Work{Kind: WorkMarkApplied, Reason: fmt.Sprintf("generation %d is applied", d.Generation)}
}

// hasUnfinishedSaga reports whether any saga other than revision cleanup is unfinished.
func (s Operations) hasUnfinishedSaga() bool {
	return slices.ContainsFunc(s.Sagas, func(d Doc[saga.Record]) bool { return d.Value.Open() && d.Value.Kind != WorkCollect })
}

// AtRest reports whether the service runs exactly its slots and waits for nothing. If [Plan] has no work
// for such a service, the passage of time creates none, and restarts only add exits to record.
func (s *Snapshot) AtRest(cs *ClusterState) bool {
	c := &s.Catalog.Value
	isOpen := func(d Doc[saga.Record]) bool { return d.Value.Open() }
	if !s.Desired.Exists() || c.Warm != "" || c.Rollout.Active() || s.Scaling().MaySleep() || slices.ContainsFunc(s.Sagas, isOpen) {
		return false
	}
	if !s.IsPool() && !routing.SameRouting(s.Routes.Value.Current, s.Routing().AppliedRoute()) {
		return false
	}
	inSlots := 0
	for i := range s.Revisions {
		r := &s.Revisions[i].Value
		unused := len(r.Slots) == 0 && (r.State == RevisionRetired || s.Operations().IsFailedRelease(r.Name))
		if !unused && !c.Referenced(r.Name) || r.HasStoppableSlots(cs) || r.Release.MayRun() {
			return false
		}
		if len(r.AwaitingReplacement) > 0 || cs.UnevenDuration(r.Name) > 0 {
			return false
		}
		for k, slot := range slices.Concat(r.Slots, r.Leaving) {
			processes := r.Processes(slot, cs)
			if k < len(r.Slots) && (len(processes) == 0 || cs.Lost(slot.Host) || cs.DrainReason(slot.Host) != "") {
				return false
			}
			if slices.ContainsFunc(processes, func(i fleet.Instance) bool { return i.RestartGeneration != processes[0].RestartGeneration }) {
				return false // an interrupted restart is ended once the host is reachable
			}
			for p := range processes {
				if processes[p].State != fleet.InstanceLive && cs.Failures.Blames(*r, slot.Host) {
					return false // it moves as soon as another host has room
				}
				if processes[p].Host == slot.Host {
					inSlots++
				}
			}
		}
	}
	return inSlots == len(cs.InstancesOf(s.Service))
}
