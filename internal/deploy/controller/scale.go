package controller

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
)

// scaleSaga sets each serving revision's instance count and moves instances off lost or draining
// hosts. New instances are ready before old ones stop, unless the service forbids overlap.
type scaleSaga struct{ *actions }

func (sc *scaleSaga) definition() saga.Definition {
	return saga.Definition{
		Kind: service.WorkScale, Version: 1,
		Steps: []saga.StepDefinition{
			{Name: "place", Do: sc.place, Verify: sc.verifyPlacement, NoUndoReason: "extra instances of a serving revision are harmless"},
			{Name: "ready", Do: sc.awaitReady, Verify: sc.verifyReady, NoUndoReason: "the instances belong to a serving revision"},
			{Name: "record", Do: sc.recordCount, NoUndoReason: "single atomic commit"},
			{Name: "stop", Do: sc.stopSurplusInstances, NoUndoReason: "surplus instances need not be restarted"},
		},
	}
}

// place chooses which instances to add, move and remove, and picks hosts for the new ones.
func (sc *scaleSaga) place(ctx context.Context, r *saga.Run) error {
	s, w := sc.op.snapshot(), sc.op.clusterState()
	n, added, left := 0, 0, 0
	gone, drains := map[string]bool{}, map[string]bool{} // sets of hosts
	resized, err := s.Scaling().ResizeActive(w)
	if errors.Is(err, service.ErrNoCapacity) && s.Catalog.Value.ObservedGeneration < r.Record.Generation {
		return reportFailure(ctx, r, newFailure(service.FailureNoCapacity, "%v", err)) // to the operator who asked to scale
	} else if err != nil {
		return err // a saga that was never saved is simply retried at each reconciliation
	}
	for i, rev := range s.ActiveRevisions() {
		for _, slot := range rev.Value.SlotsOnLostHosts(w) {
			gone[slot.Host] = true
		}
		for _, slot := range rev.Value.SlotsOnDrainingHosts(w) {
			drains[slot.Host] = true
		}
		placed, count := resized[i], s.Scaling().InstanceCount(rev.Value)
		n = max(n, count)
		placed = placed.ServeUntilStopped(placed.Leaving[len(rev.Value.Leaving):])
		before := len(rev.Value.EvictLost(w).SlotsStayingInPlace(w))
		added += max(count-before, 0)
		left += max(before-count, 0) + len(rev.Value.SlotsOnDrainingHosts(w))
		next := service.Doc[service.Revision]{Value: placed, Version: rev.Version}
		switch {
		case rev.Value.Exclusive() && len(rev.Value.SlotsOnDrainingHosts(w)) > 0:
			next.Value = placed.EvictDraining(count, w).ServeUntilStopped(rev.Value.SlotsOnDrainingHosts(w))
			next.Value.DrainedFrom = distinctHosts(rev.Value.SlotsOnDrainingHosts(w))
			if err := sc.beginExclusiveDrain(ctx, r, next, w); err != nil {
				return err
			}
		case !slices.Equal(placed.Slots, rev.Value.Slots) || len(placed.Leaving) != len(rev.Value.Leaving):
			r.Stage(putRevision(next))
		}
	}
	r.Stage(requireUnchanged(service.KindCatalog, sc.op.service, s.Catalog), requireUnchanged(service.KindDesired, sc.op.service, s.Desired))
	text := fmt.Sprintf("scaling to %s: %d added, %d to stop", plural(n, "instance"), added, left)
	if len(gone) > 0 {
		text += "; lost hosts: " + strings.Join(slices.Sorted(maps.Keys(gone)), ", ")
	}
	for _, host := range slices.Sorted(maps.Keys(drains)) {
		text += fmt.Sprintf("; host %s: %s", host, w.DrainReason(host))
	}
	r.SetText("%s", text)
	r.SetDetails(details{
		"lost_hosts":     strings.Join(slices.Sorted(maps.Keys(gone)), ", "),
		"draining_hosts": strings.Join(slices.Sorted(maps.Keys(drains)), ", "),
	})
	return nil
}

// beginExclusiveDrain commits next, which has new slots in place of those on draining hosts. It fails
// while an instance that stays is overridden, unless a host is shutting down and so cannot wait.
func (sc *scaleSaga) beginExclusiveDrain(ctx context.Context, r *saga.Run, next service.Doc[service.Revision], w *service.ClusterState) error {
	if slices.ContainsFunc(next.Value.Leaving, func(s service.Slot) bool { return w.Hosts[s.Host].Leaving }) {
		return sc.handover.beginReplacement(ctx, r, next)
	}
	noOverrides, err := sc.handover.requireNoOverrides(ctx, r, next.Value.Slots)
	if err != nil {
		return err
	}
	return sc.handover.beginReplacement(ctx, r, next, noOverrides)
}

// verifyPlacement reports whether every serving revision has the desired number of instances placed
// on hosts, none of which is lost.
func (sc *scaleSaga) verifyPlacement(context.Context, *saga.Run) (bool, error) {
	s, w := sc.op.snapshot(), sc.op.clusterState()
	for _, rev := range s.ActiveRevisions() {
		if len(rev.Value.SlotsOnLostHosts(w)) > 0 || len(rev.Value.SlotsStayingInPlace(w)) != s.Scaling().InstanceCount(rev.Value) {
			return false, nil
		}
	}
	return true, nil
}

func (sc *scaleSaga) awaitReady(ctx context.Context, r *saga.Run) error {
	for _, rev := range sc.op.snapshot().ActiveRevisions() {
		if err := sc.op.awaitFirstReports(ctx, r, rev.Value.Slots); err != nil {
			return err
		}
		if len(rev.Value.Slots) > 0 { // only its runtime's report shows which are missing
			if err := sc.op.awaitRuntime(ctx, r, rev.Value); err != nil {
				return err
			}
		}
		w := sc.op.clusterState()
		if err := sc.starter.pullOrMove(ctx, r, rev.Value, rev.Value.In(w).MissingSlots()); err != nil {
			return err
		}
		slots, known := sc.op.snapshot().Scaling().SlotsToAwait(rev.Value, w), rev.Value
		err := sc.starter.retryElsewhere(ctx, r, rev.Value.Name, func(rev service.Revision) error {
			moved := service.SlotsExcept(slots, rev.Slots) // an exclusive one is no longer even in Leaving
			slots, known = slices.Concat(service.SlotsExcept(slots, moved), slotsAdded(known, rev)), rev
			return sc.readiness.awaitReady(ctx, r, slots, sc.readiness.newHealthTracker(rev, 0, true), rev.Template.EffectiveReadyTimeout())
		})
		if err != nil {
			return err
		}
	}
	r.SetText("all instances ready (live for %s)", sc.op.minReady)
	return nil
}

// verifyReady reports whether the instances that remain after scaling are still ready.
func (sc *scaleSaga) verifyReady(context.Context, *saga.Run) (bool, error) {
	w := sc.op.clusterState()
	for _, rev := range sc.op.snapshot().ActiveRevisions() {
		slots := sc.op.snapshot().Scaling().SlotsToAwait(rev.Value, w)
		if n, _ := sc.readiness.newHealthTracker(rev.Value, 0, true).countReady(slots, w); n < len(slots) {
			return false, nil
		}
	}
	return true, nil
}

// recordCount stores the new instance count and marks instances on draining hosts to be stopped.
func (sc *scaleSaga) recordCount(ctx context.Context, r *saga.Run) error {
	if err := sc.publisher.stopQueueing(ctx, r); err != nil {
		return err
	}
	s, w := sc.op.snapshot(), sc.op.clusterState()
	n := s.EffectiveDesired().Instances
	for _, rev := range s.ActiveRevisions() {
		shed := rev.Value.EvictDraining(s.Scaling().InstanceCount(rev.Value), w)
		if len(shed.Leaving) != len(rev.Value.Leaving) || len(shed.AwaitingReplacement)+len(shed.DrainedFrom) > 0 {
			shed.AwaitingReplacement, shed.DrainedFrom = nil, nil
			r.Stage(putRevision(service.Doc[service.Revision]{Value: shed, Version: rev.Version}))
		}
	}
	c := s.Catalog
	c.Value.Instances, c.Value.Autoscaling = n, s.EffectiveDesired().Autoscaling
	if s.Stopped() {
		c.Value.Warm, c.Value.WarmUntil = "", time.Time{}
	}
	r.SetText("saved the instance count")
	r.Stage(putCatalog(c), requireUnchanged(service.KindDesired, sc.op.service, s.Desired))
	return nil
}

func (sc *scaleSaga) stopSurplusInstances(ctx context.Context, r *saga.Run) error {
	stopped := 0
	for _, rev := range sc.op.snapshot().ActiveRevisions() {
		if len(rev.Value.Leaving) == 0 {
			continue
		}
		left, err := sc.stopper.withdrawAndStop(ctx, r, rev.Value, "scaled down or moved to another host")
		if err != nil {
			return err
		}
		stopped += len(rev.Value.Leaving) - len(left.Leaving)
		r.Stage(putRevision(service.Doc[service.Revision]{Value: left, Version: rev.Version}))
	}
	r.SetText("%s stopped", plural(stopped, "instance"))
	if sc.op.snapshot().Stopped() {
		return sc.finishStop(ctx, r)
	}
	return nil
}

// finishStop also stops the revisions without traffic, and waits for the processes to exit, because the operator's
// next command may need their volumes.
func (sc *scaleSaga) finishStop(ctx context.Context, r *saga.Run) error {
	limit := commandTimeout
	for _, doc := range sc.op.snapshot().Revisions {
		limit = max(limit, doc.Value.Template.StopTime()+commandTimeout)
		if doc.Value.State != service.RevisionServing {
			continue // it belongs to a deploy
		}
		if err := sc.stopper.stopIfUnused(ctx, r, doc.Value.Name, "the service is stopped"); err != nil {
			return err
		}
	}
	return sc.op.awaitAtMost(ctx, r, limit, func() (bool, time.Duration, error) {
		return !sc.op.snapshot().HasExitingProcess(sc.op.clusterState()), pollInterval, nil
	})
}
