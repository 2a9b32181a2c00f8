package controller

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
	"github.com/fairlead-platform/fairlead/internal/deploy/workload/service"
	"github.com/fairlead-platform/fairlead/internal/model/routetable"
)

// handover replaces the instances of an exclusive service, whose old and new instances must never run
// together. Every gateway first confirms that it queues requests, then the old instances stop, and
// then the new ones start.
type handover struct {
	op        *operation
	readiness *readiness
	publisher *publisher
	stopper   *stopper
	starter   *starter
}

// checkConflicts fails if the named revision must run alone, but the traffic split in shares also
// routes to another revision.
func (h *handover) checkConflicts(name string, shares []service.TrafficShare) error {
	primary := service.Primary(h.op.snapshot().Catalog.Value.Traffic)
	if primary == "" || primary == name || !h.op.exclusive(name) {
		return nil
	}
	for _, p := range shares {
		if p.Revision != name && (p.Percent > 0 || p.Tag != "") {
			return failure(service.FailureTrafficConflict,
				"%s and %s cannot run at the same time because the handover is exclusive. Run `%s`, or `fairlead abort %s`",
				name, p.Revision, h.op.snapshot().Desired.Value.UnpinCommand(), h.op.service)
		}
	}
	return nil
}

// stopOldRevisions stops all revisions except the named one. It first publishes the route plan with
// queueing enabled, so that gateways hold requests while nothing is running.
func (h *handover) stopOldRevisions(ctx context.Context, r *saga.Run, name string, plan routetable.Route) error {
	if len(h.stopper.otherRevisions(name)) == 0 {
		return nil
	}
	r.SetEffect(service.EffectQueueUntil, time.Now().Add(h.stopper.stopTimeout(name)).UTC().Format(time.RFC3339))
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
	if stale := h.publisher.staleGateways(); len(stale) > 0 {
		return fmt.Errorf("cannot start the exclusive handover: gateway %s is unreachable and may still route to the old instances", strings.Join(stale, ", "))
	}
	if err := h.stopper.checkStoppable(keep); err != nil {
		return err
	}
	if err := h.publisher.publish(ctx, r, service.WithQueueing(plan)); err != nil {
		return err
	}
	acks, err := h.publisher.awaitAcks(ctx, r)
	if err != nil {
		return err
	}
	if len(acks.Stale) > 0 {
		return fmt.Errorf("cannot continue the exclusive handover: gateway %s is unreachable and may still route to the old instances", strings.Join(acks.Stale, ", "))
	}
	return nil
}

// revert undoes a failed handover. If the previously serving revision was stopped, it queues
// requests, stops the new revision, restarts the old one and restores its routes. If the old one does
// not become ready and a newer rollout is waiting, requests stay queued for that rollout.
func (h *handover) revert(ctx context.Context, r *saga.Run, reason string) error {
	s := h.op.snapshot()
	primary := service.Primary(s.Catalog.Value.Traffic)
	if s.Desired.Value.Deleted {
		return nil // the deletion withdraws the routes and stops everything
	}
	if primary == "" {
		return h.publisher.revert(ctx, reason)
	}
	// Nothing was stopped if the routes are unchanged or the serving revision still runs.
	changed := !routetable.SamePlan(s.Routes.Value.Plan, s.CatalogRoutes())
	if changed && !h.readiness.hasCapacity(service.TrafficShare{Revision: primary, Percent: 100}) {
		placed, err := h.restartPrimary(ctx, primary, reason)
		if err != nil {
			return err
		}
		err = h.readiness.awaitReady(ctx, nil, placed.Slots, h.readiness.revertTracker(placed), placed.Template.ReadyDeadline()+revertVerdictTimeout)
		if s := h.op.snapshot(); err != nil && ctx.Err() == nil && s.AbortReason(r.Record) == "" && s.SupersededReason(r.Record) != "" {
			h.op.log.Warn("previous revision did not become ready; requests stay queued for the next rollout", "revision", primary, "error", err)
			return nil
		}
		if f, ok := errors.AsType[*saga.Failure](err); ok && service.IsReleaseFailure(f.Code) {
			// Retrying the compensation would only block a fix. The hosts keep restarting the
			// revision, and route repair releases the queued requests once it is live.
			note := fmt.Sprintf("; the previous revision %s failed to restart (%s)", primary, f.Code)
			r.Record.Error = strings.TrimSuffix(r.Record.Error, note) + note
			return nil
		}
		if err != nil {
			return err
		}
	}
	return h.publisher.revert(ctx, reason)
}

// restartPrimary brings back the revision that had the most traffic before a failed handover. It
// makes gateways queue requests, and stops all other revisions first.
func (h *handover) restartPrimary(ctx context.Context, primary, reason string) (service.Revision, error) {
	var none service.Revision
	s := h.op.snapshot()
	if queued := service.WithQueueing(s.CatalogRoutes()); !routetable.SamePlan(s.Routes.Value.Plan, queued) {
		if _, err := h.op.apply(ctx, essential{}, h.publisher.routesWrite(s, queued, "", reason), checkDoc(service.KindCatalog, h.op.service, s.Catalog)); err != nil {
			return none, fmt.Errorf("cannot make gateways queue requests: %w", err)
		}
	}
	if err := h.publisher.awaitReachableAcks(ctx); err != nil {
		return none, err
	}
	if err := h.stopper.stopOthers(ctx, nil, primary); err != nil {
		return none, err
	}
	s = h.op.snapshot()
	rev, n := s.Revision(primary), s.EffectiveDesired().Instances
	placed, err := evictDisconnected(rev.Value, h.op.world()).ShrinkEjectedFirst(n, h.op.world()).Grow(n, h.op.world())
	if err != nil {
		return none, err
	}
	if _, err := h.op.apply(ctx, essential{}, putRevision(service.Doc[service.Revision]{Value: placed, Version: rev.Version})); err != nil {
		return none, err
	}
	return placed, h.starter.assign(ctx, nil, placed, placed.Slots)
}

// swapSlots begins replacing instances that must not overlap with their successors. It makes gateways
// queue requests, then commits the staged writes and next, the revision with its new slots. The old
// instances stop later, just before the new slots are assigned to hosts.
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
