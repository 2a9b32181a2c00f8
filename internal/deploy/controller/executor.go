package controller

import (
	"context"
	"fmt"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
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
	collect     *collectSaga
	repair      *repairer
	housekeeper *housekeeper
	metrics     *metrics
}

// newExecutor wires the components of one operation on the named service.
func (c *Control) newExecutor(t *term, name string, work service.Work) *executor {
	cfg := &c.cfg
	op := &operation{
		mirror: t.mirror, writer: t.writer, cluster: t.cluster, hosts: cfg.Hosts,
		gateways: cfg.Gateways, callers: cfg.Callers, verdicts: cfg.Verdicts, log: cfg.Logger,
		service: name, started: time.Now(),
		frees: work.Kind == service.WorkDelete || work.Kind == service.WorkCollect,
	}
	journal := &journal{op: op, lead: t.lead, store: cfg.Store}
	readiness := &readiness{op: op, verdicts: cfg.Verdicts, dwell: cfg.Dwell}
	publisher := &publisher{op: op, lead: t.lead, callers: cfg.Callers}
	stopper := &stopper{
		op: op, lead: t.lead, mirror: t.mirror, stops: &t.stops, hosts: cfg.Hosts, callers: cfg.Callers,
		metrics: c.metrics,
	}
	starter := &starter{op: op, lead: t.lead, stopper: stopper, hosts: cfg.Hosts, dwell: cfg.Dwell}
	handover := &handover{
		op: op, readiness: readiness, publisher: publisher, stopper: stopper, starter: starter,
	}
	provisioner := &provisioner{op: op, readiness: readiness, starter: starter, handover: handover}
	deploy := &deploySaga{
		op: op, readiness: readiness, publisher: publisher, stopper: stopper, starter: starter,
		handover: handover, provisioner: provisioner, dwell: cfg.Dwell, warm: cfg.Warm,
	}
	traffic := &trafficSaga{
		op: op, readiness: readiness, publisher: publisher, handover: handover,
		provisioner: provisioner, warm: cfg.Warm,
	}
	scale := &scaleSaga{
		op: op, readiness: readiness, publisher: publisher, stopper: stopper, starter: starter,
		handover: handover, dwell: cfg.Dwell,
	}
	restart := &restartSaga{
		op: op, readiness: readiness, publisher: publisher, stopper: stopper, starter: starter,
		handover: handover,
	}
	teardown := &teardownSaga{op: op, publisher: publisher, stopper: stopper, hosts: cfg.Hosts}
	collect := &collectSaga{op: op, stopper: stopper}
	repair := &repairer{
		op: op, recovery: t.recovery, publisher: publisher, stopper: stopper, starter: starter,
		handover: handover, metrics: c.metrics,
	}
	housekeeper := &housekeeper{op: op, clocks: &t.clocks}
	return &executor{
		op: op, ids: c.ids, journal: journal, deploy: deploy, traffic: traffic, scale: scale,
		restart: restart, teardown: teardown, collect: collect, repair: repair,
		housekeeper: housekeeper, metrics: c.metrics,
	}
}

// do does one piece of work.
func (e *executor) do(ctx context.Context, s *service.Snapshot, work service.Work) error {
	e.op.log.Debug("works", "service", s.Service, "work", work.Kind, "revision", work.Revision, "reason", work.Reason)
	switch work.Kind {
	case service.WorkRoutes:
		return e.repair.repairRoutes(ctx, work)
	case service.WorkSlots:
		return e.repair.repairSlots(ctx, work)
	case service.WorkObserve:
		return e.housekeeper.observe(ctx)
	case service.WorkCool:
		return e.housekeeper.cool(ctx)
	case service.WorkTrim:
		return e.housekeeper.trim(ctx)
	case service.WorkClaims:
		return e.housekeeper.freeClaims(ctx)
	case service.WorkAdopt:
		return e.housekeeper.adopt(ctx, work)
	case service.WorkRewarm:
		return e.repair.rewarm(ctx, work)
	case service.WorkNeeds:
		return e.housekeeper.noteNeeds(ctx, work)
	case service.WorkEnds:
		return e.housekeeper.tellEnds(ctx)
	case service.WorkStrays:
		return e.repair.stopStrays(ctx, work)
	case service.WorkDropRoutes:
		return e.housekeeper.dropRoutes(ctx)
	}
	return e.drive(ctx, s, work)
}

// definition returns the saga of the given kind. A zero executor suffices for inspecting it.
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

// drive mints or resumes a saga and takes it as far as it gets.
func (e *executor) drive(ctx context.Context, s *service.Snapshot, work service.Work) error {
	d, ok := e.definition(work.Kind)
	if !ok {
		return fmt.Errorf("saga %s is of kind %q, which this program does not know", work.Saga.ID, work.Kind)
	}
	rec := work.Saga
	if work.Version == 0 {
		e.op.minted = e.ids.mint()
		rec = d.New(saga.Identity{Owner: s.Service, Kind: work.Kind, Subject: work.Revision, Minted: e.op.minted}, s.Desired.Value.Generation)
	} else if rec.State == saga.Waiting && s.Desired.Value.Generation > rec.Generation && s.Superseded(rec) == "" && s.AbortedBy(rec) == "" {
		rec.Generation, rec.Backoff = s.Desired.Value.Generation, 0 // back-off belongs to a generation
	}
	engine := saga.Engine{
		Journal: e.journal, Now: time.Now, Interrupt: e.interrupt,
		Hold: func(r saga.Record) string { return e.op.snapshot().HeldAt(r) },
	}
	end, err := engine.Drive(ctx, d, rec, work.Version)
	if ctx.Err() != nil {
		return ctx.Err()
	}
	e.metrics.sagas.WithLabelValues(end.Kind, string(end.State)).Inc()
	if end.Code != "" && (end.State == saga.Waiting || end.State == saga.Failed) {
		e.metrics.failures.WithLabelValues(end.Kind, string(end.Code)).Inc()
	}
	return err
}

// interrupt says that a person has ended it, or that a later intent has won.
func (e *executor) interrupt(r saga.Record) error {
	if why := e.op.snapshot().AbortedBy(r); why != "" {
		return fmt.Errorf("%w: %s", saga.ErrAborted, why)
	}
	if why := e.op.snapshot().Superseded(r); why != "" {
		return fmt.Errorf("%w: %s", saga.ErrSuperseded, why)
	}
	return nil
}

// parked says why this program cannot drive a saga; empty when it can.
func parked(r saga.Record) string {
	d, ok := new(executor).definition(r.Kind)
	if !ok {
		return fmt.Sprintf("saga %s is of kind %q, which this program does not know: it is for a newer one", r.ID, r.Kind)
	}
	if r.State == saga.Parked {
		return fmt.Sprintf("saga %s is parked: %s", r.ID, r.Error)
	}
	if err := d.Accepts(r); err != nil {
		return err.Error() + "; run a program that knows it, or remove the record"
	}
	return ""
}
