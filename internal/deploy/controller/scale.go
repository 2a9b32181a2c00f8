package controller

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/placement"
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

// place stores the slots that the active revisions should have.
func (sc *scaleSaga) place(ctx context.Context, r *saga.Run) error {
	s, cs := sc.op.snapshot(), sc.op.clusterState()
	placements, err := placement.PlaceActive(s.Scaling(), cs)
	requested := s.Catalog.Value.ObservedGeneration < r.Record.Generation
	if errors.Is(err, placement.ErrNoCapacity) && requested {
		return reportFailure(ctx, r, newFailure(service.FailureNoCapacity, "%v", err))
	}
	if err != nil {
		return err // a saga that was never saved is simply retried at each reconciliation
	}
	for _, p := range placements {
		switch {
		case p.Interrupts():
			if err := sc.handover.beginReplacement(ctx, r, s, p); err != nil {
				return err
			}
		case p.Changed():
			r.Stage(putPlacement(s, p))
		}
	}
	r.Stage(requireUnchanged(service.KindCatalog, sc.op.service, s.Catalog), requireUnchanged(service.KindDesired, sc.op.service, s.Desired))
	reportPlacements(r, placements, cs)
	return nil
}

// reportPlacements records the placements as the result of the current step.
func reportPlacements(r *saga.Run, placements []placement.Result, cs *service.ClusterState) {
	var count, added, stopping int
	var lost, draining []service.Slot
	for _, p := range placements {
		count = max(count, len(p.Revision.Slots))
		added += len(p.Added)
		stopping += len(p.RemovedFor(placement.CauseSurplus, placement.CauseDraining))
		lost = append(lost, p.RemovedFor(placement.CauseLost)...)
		draining = append(draining, p.RemovedFor(placement.CauseDraining)...)
	}
	sortedHosts := func(slots []service.Slot) []string { return slices.Sorted(slices.Values(placement.HostsOf(slots))) }
	lostHosts := strings.Join(sortedHosts(lost), ", ")
	text := fmt.Sprintf("scaling to %s: %d added, %d to stop", plural(count, "instance"), added, stopping)
	if lostHosts != "" {
		text += "; lost hosts: " + lostHosts
	}
	for _, host := range sortedHosts(draining) {
		text += fmt.Sprintf("; host %s: %s", host, cs.DrainReason(host))
	}
	r.SetText("%s", text)
	r.SetDetails(details{"lost_hosts": lostHosts, "draining_hosts": strings.Join(sortedHosts(draining), ", ")})
}

// verifyPlacement reports whether the active revisions still have the slots that they should have.
func (sc *scaleSaga) verifyPlacement(context.Context, *saga.Run) (bool, error) {
	placements, err := placement.PlaceActive(sc.op.snapshot().Scaling(), sc.op.clusterState())
	return err == nil && !slices.ContainsFunc(placements, placement.Result.Changed), nil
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
		name := rev.Value.Name
		if err := sc.starter.pullOrMove(ctx, r, rev.Value, sc.slots.due(placement.OpStart, name)); err != nil {
			return err
		}
		s := sc.op.snapshot()
		slots := placement.SlotsToAwait(s.Scaling(), s.Revision(name).Value, sc.op.clusterState())
		if err := sc.slots.awaitReady(ctx, r, name, slots, anyReadyProcess); err != nil {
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
		slots := placement.SlotsToAwait(sc.op.snapshot().Scaling(), rev.Value, w)
		if n, _ := sc.readiness.newHealthTracker(rev.Value, 0, true).countReady(slots, w); n < len(slots) {
			return false, nil
		}
	}
	return true, nil
}

// recordCount stores the new instance count and withdraws the instances that have been replaced.
func (sc *scaleSaga) recordCount(ctx context.Context, r *saga.Run) error {
	if err := sc.publisher.stopQueueing(ctx, r); err != nil {
		return err
	}
	s := sc.op.snapshot()
	for _, rev := range s.ActiveRevisions() {
		if len(rev.Value.AwaitingReplacement)+len(rev.Value.DrainedFrom) > 0 {
			next := rev.Value.Withdraw(rev.Value.Leaving)
			next.DrainedFrom = nil
			r.Stage(putSlots(rev, next))
		}
	}
	c := s.Catalog
	c.Value.Instances, c.Value.Autoscaling = s.EffectiveDesired().Instances, s.EffectiveDesired().Autoscaling
	if s.Stopped() {
		c.Value.Warm, c.Value.WarmUntil, c.Value.Former = "", time.Time{}, nil
	}
	r.SetText("saved the instance count")
	r.Stage(putCatalog(c), requireUnchanged(service.KindDesired, sc.op.service, s.Desired))
	return nil
}

func (sc *scaleSaga) stopSurplusInstances(ctx context.Context, r *saga.Run) error {
	stopped := 0
	for _, rev := range sc.op.snapshot().ActiveRevisions() {
		stopped += len(sc.slots.due(placement.OpStop, rev.Value.Name))
		if err := sc.slots.stop(ctx, r, rev.Value.Name, "scaled down or moved to another host"); err != nil {
			return err
		}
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
