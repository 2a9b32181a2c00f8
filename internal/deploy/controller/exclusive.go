package controller

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/model/routetable"
)

// handover replaces the instances of an exclusive service without overlap. Every gateway first
// acknowledges that it queues requests, then the old instances stop, and then the new ones start.
type handover struct {
	op        *operation
	readiness *readiness
	publisher *publisher
	stopper   *stopper
	starter   *starter
}

// mayRun refuses a revision that was to run beside another, where that cannot be.
func (h *handover) mayRun(name string, parts []service.CatalogPart) error {
	lead := service.Lead(h.op.snapshot().Catalog.Value.Traffic)
	if lead == "" || lead == name || !h.op.exclusive(name) {
		return nil
	}
	for _, p := range parts {
		if p.Revision != name && (p.Percent > 0 || p.Tag != "") {
			return failure(service.FailureTrafficConflict,
				"%s cannot run beside %s, as the handover is exclusive. Run `%s`, or `fairlead abort %s`",
				name, p.Revision, h.op.snapshot().Desired.Value.UnpinCommand(), h.op.service)
		}
	}
	return nil
}

// giveWay stops whatever runs beside the named revision, under a hold of the
// plan that leads to it.
func (h *handover) giveWay(ctx context.Context, r *saga.Run, name string, plan routetable.Route) error {
	if len(h.stopper.others(name)) == 0 {
		return nil
	}
	r.Effect(service.EffectHold, time.Now().Add(h.stopper.stopWithin(name)).UTC().Format(time.RFC3339))
	if err := h.queueRequests(ctx, r, name, plan); err != nil {
		return err
	}
	return h.stopper.stopOthers(ctx, r, name)
}

// queueRequests publishes plan with requests queued and waits for every gateway to acknowledge it.
// It first checks that all revisions except keep can be stopped.
func (h *handover) queueRequests(ctx context.Context, r *saga.Run, keep string, plan routetable.Route) error {
	if err := h.stopper.awaitAllReports(ctx, r); err != nil {
		return err
	}
	if behind := h.publisher.behind(); len(behind) > 0 {
		return fmt.Errorf("the exclusive handover does not begin while gateway %s is behind: it may still route to what has to stop", strings.Join(behind, ", "))
	}
	if err := h.stopper.stoppable(keep); err != nil {
		return err
	}
	if err := h.publisher.publish(ctx, r, service.Held(plan)); err != nil {
		return err
	}
	settlement, err := h.publisher.settle(ctx, r)
	if err != nil {
		return err
	}
	if len(settlement.Behind) > 0 {
		return fmt.Errorf("the exclusive handover does not go on while gateway %s is behind: it may still route to what has to stop", strings.Join(settlement.Behind, ", "))
	}
	return nil
}

// giveBack undoes an exclusive handover by looking: where what the catalog
// names does not run any more, requests are held, what was started beside is
// stopped, and what the catalog names is started again, ready and allowed. Where
// that does not answer any more and a later intent asks for something else,
// requests stay held for what that brings.
func (h *handover) giveBack(ctx context.Context, r *saga.Run, reason string) error {
	s := h.op.snapshot()
	lead := service.Lead(s.Catalog.Value.Traffic)
	if s.Desired.Value.Deleted {
		return nil // the deletion withdraws the routes and stops everything
	}
	if lead == "" {
		return h.publisher.putBack(ctx, reason)
	}
	// Nothing was stopped if the routes are unchanged or the serving revision still runs.
	changed := !routetable.SamePlan(s.Routes.Value.Plan, s.CatalogRoutes())
	if changed && !h.readiness.bears(service.CatalogPart{Revision: lead, Percent: 100}) {
		placed, err := h.startLead(ctx, lead, reason)
		if err != nil {
			return err
		}
		err = h.readiness.awaitReady(ctx, nil, placed.Slots, h.readiness.puttingBack(placed), placed.Template.ReadyDeadline()+putBackPatience)
		if s := h.op.snapshot(); err != nil && ctx.Err() == nil && s.AbortedBy(r.Record) == "" && s.Superseded(r.Record) != "" {
			h.op.log.Warn("what served before does not answer; requests wait for what is asked for now", "revision", lead, "why", err)
			return nil
		}
		if f, ok := errors.AsType[*saga.Failure](err); ok && service.IsReleaseFailure(f.Code) {
			// Retrying the compensation would only block a fix. The hosts keep restarting the
			// revision, and route repair releases the queued requests once it is live.
			note := fmt.Sprintf("; the previous revision %s failed to restart (%s)", lead, f.Code)
			r.Record.Error = strings.TrimSuffix(r.Record.Error, note) + note
			return nil
		}
		if err != nil {
			return err
		}
	}
	return h.publisher.putBack(ctx, reason)
}

// startLead has the revision started again, alone, with requests held.
func (h *handover) startLead(ctx context.Context, lead, reason string) (service.Revision, error) {
	var none service.Revision
	s := h.op.snapshot()
	if hold := service.Held(s.CatalogRoutes()); !routetable.SamePlan(s.Routes.Value.Plan, hold) {
		if _, err := h.op.apply(ctx, essential{}, h.publisher.routesWrite(s, hold, "", reason), checkDoc(service.KindCatalog, h.op.service, s.Catalog)); err != nil {
			return none, fmt.Errorf("cannot hold requests: %w", err)
		}
	}
	if err := h.publisher.confirm(ctx); err != nil {
		return none, err
	}
	if err := h.stopper.stopOthers(ctx, nil, lead); err != nil {
		return none, err
	}
	s = h.op.snapshot()
	rev, n := s.Revision(lead), s.Stands().Instances
	placed, err := leaveLost(rev.Value, h.op.world()).Yield(n, h.op.world()).Grow(n, h.op.world())
	if err != nil {
		return none, err
	}
	if _, err := h.op.apply(ctx, essential{}, putRevision(service.Doc[service.Revision]{Value: placed, Version: rev.Version})); err != nil {
		return none, err
	}
	return placed, h.starter.assign(ctx, nil, placed, placed.Slots)
}

// swapSlots queues requests, then records next, in which new slots replace running ones.
// Assigning the new slots stops the old ones first.
func (h *handover) swapSlots(ctx context.Context, r *saga.Run, next service.Doc[service.Revision], staged ...any) error {
	if err := h.starter.prepare(ctx, r, next.Value); err != nil {
		return err
	}
	if err := h.queueRequests(ctx, r, "", h.op.snapshot().CatalogRoutes()); err != nil {
		return err
	}
	r.Stage(append(staged, putRevision(next))...)
	return r.Checkpoint(ctx)
}
