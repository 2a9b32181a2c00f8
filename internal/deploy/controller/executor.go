package controller

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/planner"
	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
)

// actions holds the building blocks of one operation, from which each kind of work is composed.
type actions struct {
	op          *operation
	readiness   *readiness
	publisher   *publisher
	stopper     *stopper
	starter     *starter
	handover    *handover
	provisioner *provisioner
	slots       *slotExecutor
}

func newActions(sh *shared, serviceName string) *actions {
	op := &operation{shared: sh, service: serviceName, started: time.Now()}
	a := &actions{op: op, readiness: &readiness{op: op}, publisher: &publisher{op}, stopper: &stopper{op: op}}
	a.starter = &starter{op: op, stopper: a.stopper, fullHosts: map[string]string{}}
	a.readiness.starter = a.starter
	a.handover, a.provisioner, a.slots = &handover{a}, &provisioner{a}, &slotExecutor{a}
	return a
}

// executor dispatches one operation to the type that implements its kind of work.
type executor struct{ *actions }

// execute performs one unit of planned work.
func (e *executor) execute(ctx context.Context, s *service.Snapshot, work planner.Work) error {
	e.op.log.Debug("starting work", "service", s.Service, "work", work.Kind, "revision", work.Revision, "reason", work.Reason)
	repair, chores := &repairer{e.actions}, &housekeeper{e.op}
	switch work.Kind {
	case planner.WorkRepairRoutes:
		return repair.repairRoutes(ctx, work)
	case planner.WorkSlots:
		return e.slots.apply(ctx, work.Op, work.Revision)
	case planner.WorkRenumberSlots:
		return repair.renumberSlots(ctx, work)
	case planner.WorkFollowVolumes:
		return repair.followVolumes(ctx, work)
	case planner.WorkAssignBudget:
		return repair.assignBudget(ctx)
	case planner.WorkMarkApplied:
		return chores.markGenerationApplied(ctx)
	case planner.WorkExpireWarm:
		return chores.endStandby(ctx, work.Revision)
	case planner.WorkTrimHistory:
		return chores.trimHistory(ctx)
	case planner.WorkReleaseHostNames:
		return chores.releaseHostNames(ctx)
	case planner.WorkAdopt:
		return chores.advanceSagaGeneration(ctx, work)
	case planner.WorkNeedsOperator:
		if s := e.op.snapshot(); s.Restoration().UsesOldVolume(s.Catalog.Value.Latest, e.op.clusterState()) {
			if err := e.op.recovery.withholdRestoredRoutes(ctx, s); err != nil {
				return err
			}
		}
		return chores.recordNeedsOperator(ctx, work)
	case planner.WorkRecordExits:
		return chores.recordExits(ctx)
	case planner.WorkStopStrays:
		return repair.stopStrays(ctx, work)
	case planner.WorkStopRelease:
		return (&releaser{e.actions}).stop(ctx, work.Revision)
	case planner.WorkSleep:
		return (&sleeper{e.actions}).sleep(ctx)
	case planner.WorkWake:
		return (&sleeper{e.actions}).wake(ctx, work.Cause)
	case planner.WorkDropRoutes:
		return chores.deleteRoutes(ctx)
	}
	return e.runSaga(ctx, s, work)
}

// definition returns the steps of the given kind of saga. It also works on a zero executor, provided
// that the steps are not run.
func (e *executor) definition(kind string) (saga.Definition, bool) {
	switch kind {
	case service.WorkDeploy:
		return (&deploySaga{actions: e.actions}).definition(), true
	case service.WorkScale:
		return (&scaleSaga{e.actions}).definition(), true
	case service.WorkRestart:
		return (&restartSaga{e.actions}).definition(), true
	case service.WorkTraffic:
		return (&trafficSaga{e.actions}).definition(), true
	case service.WorkDelete:
		return (&teardownSaga{e.actions}).definition(), true
	case service.WorkCollect:
		return (&revisionCleanupSaga{e.actions}).definition(), true
	}
	return saga.Definition{}, false
}

// runSaga creates or resumes a saga and runs it until it finishes, pauses or fails.
func (e *executor) runSaga(ctx context.Context, s *service.Snapshot, work planner.Work) error {
	d, ok := e.definition(work.Kind)
	if !ok {
		return fmt.Errorf("operation %s has unsupported kind %q", work.Saga.ID, work.Kind)
	}
	if work.SagaVersion != 0 && work.Kind != service.WorkDelete {
		if err := (&repairer{e.actions}).keepReplacements(ctx); err != nil {
			return err
		}
	}
	newDeploy := work.SagaVersion == 0 && work.Kind == service.WorkDeploy
	if rp := (&repairer{e.actions}); newDeploy && rp.mayLearnOfLostRevisions() {
		return rp.awaitLostRevisions(ctx) // the deploy is then planned again, under a name that is free
	}
	rec := work.Saga
	if work.SagaVersion == 0 {
		e.op.uid = e.op.writer.ids.next()
		rec = d.NewRecord(saga.Identity{Owner: s.Service, Kind: work.Kind, Subject: work.Revision, UID: e.op.uid}, s.Desired.Value.Generation)
	} else if rec.State == saga.Waiting && s.Desired.Value.StandingOf(rec.Generation) != service.Current && s.Operations().CancelReason(rec) == "" {
		rec.Generation, rec.Backoff = s.Desired.Value.Generation, 0 // a new generation resets the backoff
	}
	engine := saga.Engine{
		Journal: &journal{e.op}, Now: time.Now, Interrupt: e.checkInterrupted,
		PauseReason: func(r saga.Record) string { return e.op.snapshot().Operations().PauseReason(r) },
	}
	ctx, stop := e.op.yieldToRollout(ctx, rec)
	defer stop()
	end, err := e.op.cfg.Tracer.Drive(ctx, &engine, d, rec, work.SagaVersion)
	if errors.Is(context.Cause(ctx), errYielded) {
		return nil
	}
	if ctx.Err() != nil {
		return ctx.Err()
	}
	if end.Suspended && end.WaitingFor() != "" { // polling a runtime is no attempt
		return err
	}
	if end.State == saga.Compensating {
		e.op.clusterState().RetryDue(end) // notes the unreachable hosts now, so that their return is not missed
	}
	e.op.metrics.sagaAttempts.WithLabelValues(end.Kind, string(end.State)).Inc()
	if end.Code != "" && (end.State == saga.Waiting || end.State == saga.Failed) {
		e.op.metrics.sagaFailures.WithLabelValues(end.Kind, string(end.Code)).Inc()
	}
	return err
}

// checkInterrupted returns an error if the saga was aborted, replaced by a newer request or undone by a host.
func (e *executor) checkInterrupted(r saga.Record) error {
	if reason := e.op.snapshot().Operations().AbortReason(r); reason != "" {
		return fmt.Errorf("%w: %s", saga.ErrAborted, reason)
	}
	if reason := e.op.snapshot().Operations().SupersededReason(r); reason != "" {
		return fmt.Errorf("%w: %s", saga.ErrSuperseded, reason)
	}
	if err := releaseFailure(e.op.snapshot(), r); err != nil {
		return err
	}
	if r.Kind == service.WorkDeploy || r.Kind == service.WorkTraffic {
		if i, ok := e.op.snapshot().RestoredInstance(e.op.clusterState); ok && r.State == saga.Running {
			return undoneHandoverError(i)
		}
	}
	// These sagas may wait for minutes on the very instances that a rollback removes. They are planned again.
	yields := r.Kind == service.WorkScale || r.Kind == service.WorkRestart
	if s := e.op.snapshot(); yields && s.Catalog.Value.Rollout.Active() && planner.RolloutMustMoveTraffic(s, e.op.clusterState()) {
		return fmt.Errorf("%w: %s", saga.ErrSuperseded, s.Catalog.Value.Rollout.Message)
	}
	return nil
}

// CannotResumeReason returns why this build cannot run the saga, or "" if it can.
func (*observer) CannotResumeReason(r saga.Record) string {
	d, ok := new(executor).definition(r.Kind)
	if !ok {
		return fmt.Sprintf("operation %s has unsupported kind %q; upgrade the control plane to resume it", r.ID, r.Kind)
	}
	if r.State == saga.Parked {
		return fmt.Sprintf("operation %s cannot be resumed: %s", r.ID, r.Error)
	}
	if err := d.CheckCompatible(r); err != nil {
		return err.Error() + "; run a version of Fairlead that supports it, or remove the record from the store"
	}
	return ""
}
