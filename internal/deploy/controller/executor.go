package controller

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
	"github.com/fairlead-platform/fairlead/internal/deploy/saga/sagatrace"
	"github.com/fairlead-platform/fairlead/internal/deploy/workload/service"
)

// executor dispatches one operation to the type that implements its kind of work.
type executor struct {
	op          *operation
	ids         *idGenerator
	journal     *journal
	deploy      *deploySaga
	traffic     *trafficSaga
	scale       *scaleSaga
	restart     *restartSaga
	teardown    *teardownSaga
	collect     *revisionCleanupSaga
	repair      *repairer
	housekeeper *housekeeper
	sleeper     *sleeper
	resizer     *resizer
	metrics     *metrics
	tracer      *sagatrace.Tracer
}

func (c *Controller) newExecutor(t *leaderTerm, serviceName string, work service.Work) *executor {
	cfg := &c.cfg
	op := &operation{
		cache: t.cache, writer: t.writer, cluster: t.cluster, hosts: cfg.Hosts,
		gateways: cfg.Gateways, callers: cfg.Callers, verdicts: cfg.Verdicts, log: cfg.Logger,
		service: serviceName, started: time.Now(),
	}
	journal := &journal{op: op, leadership: t.leadership, store: cfg.Store}
	readiness := &readiness{op: op, verdicts: cfg.Verdicts, minReady: cfg.MinReady}
	publisher := &publisher{op: op, leadership: t.leadership, callers: cfg.Callers}
	stopper := &stopper{
		op: op, leadership: t.leadership, cache: t.cache, stops: &t.stops, hosts: cfg.Hosts, callers: cfg.Callers,
		metrics: c.metrics,
	}
	starter := &starter{op: op, leadership: t.leadership, stopper: stopper, hosts: cfg.Hosts, minReady: cfg.MinReady}
	handover := &handover{
		op: op, readiness: readiness, publisher: publisher, stopper: stopper, starter: starter, store: cfg.Store,
	}
	provisioner := &provisioner{op: op, readiness: readiness, starter: starter, handover: handover}
	return &executor{
		op: op, ids: c.ids, journal: journal, metrics: c.metrics, tracer: cfg.Tracer,
		deploy: &deploySaga{
			op: op, readiness: readiness, publisher: publisher, stopper: stopper, starter: starter,
			handover: handover, provisioner: provisioner, analyzer: cfg.Analyzer, minReady: cfg.MinReady, rollbackWindow: cfg.RollbackWindow,
		},
		traffic: &trafficSaga{
			op: op, readiness: readiness, publisher: publisher, handover: handover,
			provisioner: provisioner, rollbackWindow: cfg.RollbackWindow,
		},
		scale: &scaleSaga{
			op: op, readiness: readiness, publisher: publisher, stopper: stopper, starter: starter,
			handover: handover, minReady: cfg.MinReady,
		},
		restart: &restartSaga{
			op: op, readiness: readiness, publisher: publisher, stopper: stopper, starter: starter,
			handover: handover,
		},
		teardown: &teardownSaga{op: op, publisher: publisher, stopper: stopper, store: cfg.Store},
		collect:  &revisionCleanupSaga{op: op, stopper: stopper},
		repair: &repairer{
			op: op, recovery: t.recovery, publisher: publisher, stopper: stopper, starter: starter,
			handover: handover, metrics: c.metrics,
		},
		sleeper:     &sleeper{op: op, starter: starter, metrics: c.metrics},
		resizer:     &resizer{op: op, starter: starter, stopper: stopper, metrics: c.metrics},
		housekeeper: &housekeeper{op: op, timers: &t.timers},
	}
}

// execute performs one unit of planned work.
func (e *executor) execute(ctx context.Context, s *service.Snapshot, work service.Work) error {
	e.op.log.Debug("starting work", "service", s.Service, "work", work.Kind, "revision", work.Revision, "reason", work.Reason)
	switch work.Kind {
	case service.WorkRepairRoutes:
		return e.repair.repairRoutes(ctx, work)
	case service.WorkRepairSlots:
		return e.repair.repairSlots(ctx, work)
	case service.WorkRenumberSlots:
		return e.repair.renumberSlots(ctx, work)
	case service.WorkEndRestart:
		return e.restart.endInterrupted(ctx, work.Revision)
	case service.WorkMarkApplied:
		return e.housekeeper.markGenerationApplied(ctx)
	case service.WorkExpireWarm:
		return e.housekeeper.endRollbackWindow(ctx)
	case service.WorkTrimHistory:
		return e.housekeeper.trimHistory(ctx)
	case service.WorkReleaseHostNames:
		return e.housekeeper.releaseHostNames(ctx)
	case service.WorkAdopt:
		return e.housekeeper.advanceSagaGeneration(ctx, work)
	case service.WorkReplaceLost:
		return e.repair.replaceLost(ctx, work)
	case service.WorkMoveFailing:
		return e.repair.moveFailing(ctx, work)
	case service.WorkMoveWarm:
		return e.repair.moveRollbackRevision(ctx, work)
	case service.WorkNeedsOperator:
		if s := e.op.snapshot(); s.UsesOldVolume(s.Catalog.Value.Latest, e.op.clusterState()) {
			if err := e.repair.recovery.withholdRestoredRoutes(ctx, s); err != nil {
				return err
			}
		}
		return e.housekeeper.recordNeedsOperator(ctx, work)
	case service.WorkRecordExits:
		return e.housekeeper.recordExits(ctx)
	case service.WorkStopStrays:
		return e.repair.stopStrays(ctx, work)
	case service.WorkSleep:
		return e.sleeper.sleep(ctx)
	case service.WorkWake:
		return e.sleeper.wake(ctx, work.Cause)
	case service.WorkDropRoutes:
		return e.housekeeper.deleteRoutes(ctx)
	}
	return e.runSaga(ctx, s, work)
}

// definition returns the steps of the given kind of saga. It also works on a zero executor, provided
// that the steps are not run.
func (e *executor) definition(kind string) (saga.Definition, bool) {
	switch kind {
	case service.WorkDeploy:
		return e.deploy.definition(), true
	case service.WorkScale:
		return e.scale.definition(), true
	case service.WorkRestart:
		return e.restart.definition(), true
	case service.WorkTraffic:
		return e.traffic.definition(), true
	case service.WorkDelete:
		return e.teardown.definition(), true
	case service.WorkCollect:
		return e.collect.definition(), true
	}
	return saga.Definition{}, false
}

// runSaga creates or resumes a saga and runs it until it finishes, pauses or fails.
func (e *executor) runSaga(ctx context.Context, s *service.Snapshot, work service.Work) error {
	d, ok := e.definition(work.Kind)
	if !ok {
		return fmt.Errorf("operation %s has unsupported kind %q", work.Saga.ID, work.Kind)
	}
	rec := work.Saga
	if work.SagaVersion == 0 {
		e.op.uid = e.ids.next()
		rec = d.NewRecord(saga.Identity{Owner: s.Service, Kind: work.Kind, Subject: work.Revision, UID: e.op.uid}, s.Desired.Value.Generation)
	} else if rec.State == saga.Waiting && s.Desired.Value.Generation > rec.Generation && s.SupersededReason(rec) == "" && s.AbortReason(rec) == "" {
		rec.Generation, rec.Backoff = s.Desired.Value.Generation, 0 // a new generation resets the backoff
	}
	engine := saga.Engine{
		Journal: e.journal, Now: time.Now, Interrupt: e.checkInterrupted,
		PauseReason: func(r saga.Record) string { return e.op.snapshot().PauseReason(r) },
	}
	ctx, stop := e.op.yieldToRollout(ctx, rec)
	defer stop()
	end, err := e.tracer.Drive(ctx, &engine, d, rec, work.SagaVersion)
	if errors.Is(context.Cause(ctx), errYielded) {
		return nil
	}
	if ctx.Err() != nil {
		return ctx.Err()
	}
	if end.State == saga.Compensating {
		e.op.clusterState().RetryDue(end) // notes the unreachable hosts now, so that their return is not missed
	}
	e.metrics.sagaAttempts.WithLabelValues(end.Kind, string(end.State)).Inc()
	if end.Code != "" && (end.State == saga.Waiting || end.State == saga.Failed) {
		e.metrics.sagaFailures.WithLabelValues(end.Kind, string(end.Code)).Inc()
	}
	return err
}

// checkInterrupted returns an error if the saga was aborted, replaced by a newer request or undone by a host.
func (e *executor) checkInterrupted(r saga.Record) error {
	if reason := e.op.snapshot().AbortReason(r); reason != "" {
		return fmt.Errorf("%w: %s", saga.ErrAborted, reason)
	}
	if reason := e.op.snapshot().SupersededReason(r); reason != "" {
		return fmt.Errorf("%w: %s", saga.ErrSuperseded, reason)
	}
	if r.Kind == service.WorkDeploy || r.Kind == service.WorkTraffic {
		if i, ok := e.op.snapshot().RestoredInstance(e.op.clusterState); ok && r.State == saga.Running {
			return undoneHandoverError(i)
		}
	}
	// These sagas may wait for minutes on the very instances that a rollback removes. They are planned again.
	yields := r.Kind == service.WorkScale || r.Kind == service.WorkRestart
	if s := e.op.snapshot(); yields && s.Catalog.Value.Rollout.Active() && s.RolloutMustMoveTraffic(e.op.clusterState()) {
		return fmt.Errorf("%w: %s", saga.ErrSuperseded, s.Catalog.Value.Rollout.Message)
	}
	return nil
}

// cannotResumeReason returns why this build cannot run the saga, or "" if it can.
func cannotResumeReason(r saga.Record) string {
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
