package controller

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/retry"
	"github.com/fairlead-platform/fairlead/internal/deploy/placement"
	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/policy"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/internal/store/records"
)

// handover replaces the instances of an exclusive service, whose old and new instances must never run
// together. Every gateway first confirms that it queues requests, then the old instances stop, and
// then the new ones start. A gateway that loses the leader meanwhile uses whichever are running.
type handover struct{ *actions }

// checkConflicts fails if the named revision must run alone, but the traffic split in shares also
// routes to another revision.
func (h *handover) checkConflicts(name string, shares []service.TrafficShare) error {
	primary := service.Primary(h.op.snapshot().Catalog.Value.Traffic)
	if primary == "" || primary == name || !h.op.isExclusive(name) {
		return nil
	}
	for _, p := range shares {
		if p.Revision != name && (p.Percent > 0 || p.Tag != "") {
			return newFailure(service.FailureTrafficConflict,
				"%s and %s cannot run at the same time because the handover is exclusive. Run `%s`, or `fairlead abort %s`",
				name, p.Revision, h.op.snapshot().Desired.Value.UnpinCommand(), h.op.service)
		}
	}
	return nil
}

// evictOldRevisions marks all revisions except newRevision to stop when that is assigned. It first makes
// gateways queue the requests for route, so that they can wait while nothing is running.
func (h *handover) evictOldRevisions(ctx context.Context, r *saga.Run, newRevision string, route routing.Route) error {
	if err := h.op.checkVolumeMove(newRevision); err != nil {
		return reportFailure(ctx, r, err)
	}
	if len(h.stopper.otherRevisions(newRevision)) == 0 {
		return nil
	}
	r.SetEffect(service.EffectQueueUntil, time.Now().Add(h.stopper.stopTimeout(newRevision)).UTC().Format(time.RFC3339))
	for _, old := range h.stopper.otherRevisions(newRevision) {
		if err := h.op.snapshot().Routing().CheckRoutesSaved(old, h.op.clusterState()); err != nil {
			return reportFailure(ctx, r, fmt.Errorf("cannot start the exclusive handover: %w", err))
		}
	}
	if err := h.queueRequests(ctx, r, newRevision, route); err != nil {
		return reportFailure(ctx, r, err)
	}
	return h.stopper.evictOtherRevisions(ctx, r, newRevision)
}

// reportFailure returns err after saving the saga if it is new, because only a saved saga shows in status.
func reportFailure(ctx context.Context, r *saga.Run, err error) error {
	if r.Version() > 0 {
		return err
	}
	return errors.Join(err, r.Checkpoint(ctx))
}

// queueRequests makes every gateway queue the requests for route instead of forwarding them. It first
// checks that all revisions except keepRevision can be stopped.
func (h *handover) queueRequests(ctx context.Context, r *saga.Run, keepRevision string, route routing.Route) error {
	if err := h.stopper.awaitAllReports(ctx, r); err != nil {
		return err
	}
	for _, rev := range h.op.snapshot().Revisions { // a paused runtime would prolong the outage
		if len(rev.Value.Slots)+len(rev.Value.Leaving) > 0 {
			if err := h.op.awaitRuntime(ctx, r, rev.Value); err != nil {
				return err
			}
		}
	}
	if stale := h.publisher.unreachableGateways(); len(stale) > 0 {
		return fmt.Errorf("cannot start the exclusive handover: gateway %s is unreachable and may still route to the old instances", strings.Join(stale, ", "))
	}
	if err := h.stopper.checkStoppable(keepRevision); err != nil {
		return err
	}
	if err := h.publisher.publish(ctx, r, h.op.snapshot().Routing().HandoverRoute(route)); err != nil {
		return err
	}
	acks, err := h.publisher.awaitAcks(ctx, r)
	if err != nil {
		return err
	}
	if len(acks.Stale) > 0 {
		return fmt.Errorf("cannot continue the exclusive handover: "+
			"gateway %s is unreachable and may still route to the old instances", strings.Join(acks.Stale, ", "))
	}
	return nil
}

// slotsAtStake returns all of the service's slots if the serving revision has been told to stop for newRevision.
// Their hosts may then have started newRevision, which may have changed data that the old one cannot read.
func (h *handover) slotsAtStake(newRevision string) (slots []service.Slot) {
	s := h.op.snapshot()
	primary := s.Revision(service.Primary(s.Catalog.Value.Traffic))
	if !primary.Exists() || primary.Value.Name == newRevision || len(primary.Value.Slots) > 0 || !h.op.isExclusive(newRevision) {
		return nil
	}
	for _, rev := range s.Revisions {
		slots = slices.Concat(slots, rev.Value.Slots, rev.Value.Leaving)
	}
	return slots
}

// awaitHosts waits until the hosts of a resumed handover have said what they run, or are retired. It fails if one is lost.
func (h *handover) awaitHosts(ctx context.Context, r *saga.Run, newRevision string) error {
	slots := h.slotsAtStake(newRevision)
	return h.op.await(ctx, r, forever, func() (bool, time.Duration, error) {
		cs, reported := h.op.clusterState(), true
		for _, s := range slots {
			if host := cs.Hosts[s.Host]; host.Reachable() && host.Reported || cs.IsRetired(s.Host) {
				continue
			}
			if reported = false; cs.Lost(s.Host) {
				return false, 0, unconfirmedStopError(s.Host, s.ID)
			}
		}
		return reported, time.Second, nil
	})
}

// canContinue reports whether a failed handover to newRevision has all of its hosts, so that it need not be undone.
// It returns an error while one of them is silent.
func (h *handover) canContinue(ctx context.Context, newRevision string) (bool, error) {
	if len(h.slotsAtStake(newRevision)) == 0 {
		return false, nil
	}
	if err := cmp.Or(h.stopper.awaitAllReports(ctx, nil), h.stopper.checkStoppable("")); err != nil {
		return false, err
	}
	cs, slots := h.op.clusterState(), h.op.snapshot().Revision(newRevision).Value.Slots
	if len(slots) == 0 { // a traffic change stores them only after it has marked the old ones to stop
		s := h.op.snapshot()
		return len(s.Revision(newRevision).Value.Leaving) == 0 && (s.HandingOver() || s.IsPool()), nil
	}
	return !slices.ContainsFunc(slots, func(s service.Slot) bool { return cs.IsRetired(s.Host) }), nil
}

// revert undoes a failed handover by restoring the previous routes. If the old revision was already
// stopped, revert first stops the new one and restarts the old one. Requests stay queued at the
// gateways if that restart fails.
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
	changed := s.IsPool() || !routing.SameRouting(s.Routes.Value.Current, s.Routing().AppliedRoute())
	if changed && !h.readiness.hasCapacity(service.TrafficShare{Revision: primary, Percent: 100}) {
		placed, err := h.restartPrimary(ctx, r, primary, reason)
		if f, ok := errors.AsType[*saga.Failure](err); ok && f.Code == service.FailureVolumeMoved {
			return nil // requests stay queued until the deploy of a fix
		}
		if errors.Is(err, placement.ErrNoCapacity) {
			// For example, its volume was on a retired host. The compensation ends here, because its retries would
			// block the deploy of a fix. Scaling starts the revision as soon as a host can take it.
			h.op.log.Warn("no host can run the previous revision; requests stay queued", "revision", primary, "error", err)
			return nil
		}
		if err != nil {
			return err
		}
		err = h.awaitRestartedPrimary(ctx, r.Record, placed)
		if err != nil && ctx.Err() == nil && h.hasSuccessor(r.Record) {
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
		s = h.op.snapshot()
	}
	// The write that marks the previous revision's slots to stop may have succeeded despite an error, and
	// not be in the cache yet.
	return h.publisher.revert(ctx, reason, requireUnchanged(service.KindRevision, primary, s.Revision(primary)))
}

// hasSuccessor reports whether a newer deploy, rollback or deletion is waiting for the saga to end.
func (h *handover) hasSuccessor(r saga.Record) bool {
	s := h.op.snapshot()
	return s.Operations().AbortReason(r) == "" && s.Operations().SupersededReason(r) != ""
}

// awaitRestartedPrimary waits until the previous revision, which saga r has restarted, is ready. If r has a
// successor, which may be the fix, it gives up after revertHealthTimeout.
func (h *handover) awaitRestartedPrimary(ctx context.Context, r saga.Record, rev service.Revision) error {
	ctx, cancel := context.WithCancel(ctx)
	var watcher sync.WaitGroup
	defer watcher.Wait()
	defer cancel()
	watcher.Go(func() {
		defer cancel()
		if retry.Sleep(ctx, revertHealthTimeout) {
			_ = h.op.await(ctx, nil, forever, func() (bool, time.Duration, error) { return h.hasSuccessor(r), 0, nil })
		}
	})
	tracker := h.readiness.newHealthTracker(rev, 0, false)
	tracker.healthTimeout = revertHealthTimeout
	return h.readiness.awaitReady(ctx, nil, rev.Slots, tracker, rev.Template.EffectiveReadyTimeout()+revertHealthTimeout)
}

// restartPrimary makes gateways queue requests, stops all other revisions and starts primaryRevision
// again, unless its host has done so. It returns that revision with its new placement. r may be nil.
func (h *handover) restartPrimary(ctx context.Context, r *saga.Run, primaryRevision, reason string) (service.Revision, error) {
	var none service.Revision
	s := h.op.snapshot()
	if queued := s.Routing().HandoverRoute(s.Routing().AppliedRoute()); !s.Routing().Publishes(queued) {
		if err := h.op.commit(ctx, h.publisher.routesWrite(s, queued, "", reason), requireUnchanged(service.KindCatalog, h.op.service, s.Catalog)); err != nil {
			return none, fmt.Errorf("cannot make gateways queue requests: %w", err)
		}
	}
	if err := h.publisher.awaitReachableAcks(ctx); err != nil {
		return none, err
	}
	// Nothing changes before the hosts have said what they did while they had no leader.
	if err := cmp.Or(h.stopper.awaitAllReports(ctx, nil), h.stopper.checkStoppable(primaryRevision)); err != nil {
		return none, err
	}
	restored, isRestored := h.op.snapshot().RestoredInstance(h.op.clusterState)
	restoredSlot := service.Slot{ID: restored.Slot, Host: restored.Host}
	if err := h.stopper.evictOtherRevisions(ctx, nil, primaryRevision); err != nil {
		return none, err
	}
	s = h.op.snapshot()
	rev := s.Revision(primaryRevision)
	wasStopped := len(rev.Value.Slots) == 0
	if isRestored {
		rev.Value = placement.TakeBack(rev.Value, restoredSlot)
	}
	p := h.slots.placeIncoming(rev.Value, s.Scaling().InstanceCount(rev.Value), func(g placement.Goal) placement.Goal {
		return g.Beside(s, primaryRevision) // even if only the other revision is exclusive
	})
	if p.Shortage != nil {
		return none, p.Shortage
	}
	commit := h.op.commit
	if r != nil && r.Record.Code != "" && (isRestored || wasStopped && !service.IsReleaseFailure(r.Record.Code)) {
		// The saga must end, because a retry would repeat the outage.
		f := newFailure(service.FailureHandoverUndone, "%s; the handover was undone, and another attempt would interrupt %s again",
			r.Record.Error, primaryRevision)
		if isRestored {
			f = undoneHandoverError(restored)
		}
		r.Record.Code, r.Record.Error, commit = f.Code, f.Reason, r.Checkpoint
	}
	if err := commit(ctx, putPlacement(s, p)); err != nil {
		return none, err
	}
	missing := service.SlotsExcept(p.Revision.Slots, []service.Slot{restoredSlot})
	return p.Revision, h.starter.handOver(ctx, nil, p.Revision, missing)
}

// takeOverAgain starts the serving revision while another one runs, which must stop first.
func (h *handover) takeOverAgain(ctx context.Context, revision, reason string) error {
	if err := h.stopper.checkStoppable(revision); err != nil {
		return err
	}
	_, err := h.restartPrimary(ctx, nil, revision, reason)
	return err
}

// undoneHandoverError returns the failure of a handover that the host of the restored instance has undone.
func undoneHandoverError(restored fleet.Instance) *saga.Failure {
	return newFailure(service.FailureNotReady, "instance %s did not become ready while the control plane was unreachable, so host %s started %s again",
		restored.RestoredFrom, restored.Host, restored.Revision)
}

// beginReplacement stores a placement that [service.Placement.Interrupts] the service, together with the other writes. It first
// makes gateways queue requests. It does not stop or start any instance.
//
// It fails while an operator has overridden an instance that would otherwise stay, unless a host is shutting down and so
// cannot wait.
func (h *handover) beginReplacement(ctx context.Context, r *saga.Run, s *service.Snapshot, p placement.Result, writes ...any) error {
	hosts := h.op.clusterState().Hosts
	drained := p.RemovedFor(placement.CauseDraining)
	if !slices.ContainsFunc(drained, func(slot service.Slot) bool { return hosts[slot.Host].Leaving }) {
		noOverrides, err := h.requireNoOverrides(ctx, r, service.SlotsExcept(s.Revision(p.Revision.Name).Value.Slots, drained))
		if err != nil {
			return err
		}
		writes = append(writes, noOverrides)
	}
	if err := h.starter.prepare(ctx, r, p.Revision); err != nil {
		return err
	}
	if err := h.queueRequests(ctx, r, "", h.op.snapshot().Routing().AppliedRoute()); err != nil {
		return err
	}
	return h.slots.store(ctx, r, s, p, writes...)
}

// requireNoOverrides fails if one of the slots is overridden. Otherwise it returns a precondition that
// this is still so. Replacing exclusive instances interrupts the whole service, and so needs its whole
// disruption budget. Other drains and restarts need none, because they start the replacement first.
func (h *handover) requireNoOverrides(ctx context.Context, r *saga.Run, slots []service.Slot) (store.Check, error) {
	record, version, _, err := records.Get(ctx, h.op.leadership.Reader(), policy.KindOverride, h.op.service)
	if err != nil {
		return store.Check{}, err
	}
	active := record.Active(time.Now())
	for _, slot := range slots {
		if o, found := active[slot.ID]; found {
			failure := newFailure(service.FailureOverridden,
				"the handover is exclusive and %s is overridden until %s; wait, or run `fairlead discovery override remove %s/%[1]s`",
				slot.ID, o.ExpiresAt.UTC().Format(time.RFC3339), h.op.service)
			return store.Check{}, cmp.Or[error](r.Checkpoint(ctx), failure) // only a saved saga shows in status
		}
	}
	return store.Check{Key: records.Key(policy.KindOverride, h.op.service), Version: version}, nil
}
