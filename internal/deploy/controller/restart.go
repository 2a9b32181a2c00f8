package controller

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
)

// restartSaga replaces the processes of the serving revisions one at a time, least healthy first, and
// rebalances them across hosts. Revisions that forbid overlap are stopped completely first.
type restartSaga struct{ *actions }

func (rs *restartSaga) definition() saga.Definition {
	return saga.Definition{
		Kind: service.WorkRestart, Version: 1,
		Steps: []saga.StepDefinition{
			{Name: "replace", Do: rs.replaceAllProcesses, NoUndoReason: "the new processes run the same revision"},
			{Name: "record", Do: rs.markRestartComplete, NoUndoReason: "single atomic commit"},
		},
	}
}

func (rs *restartSaga) replaceAllProcesses(ctx context.Context, r *saga.Run) error {
	if r.Version() == 0 { // save the saga first, so that status shows this long step
		if err := r.Checkpoint(ctx); err != nil {
			return err
		}
	}
	s := rs.op.snapshot()
	restartGen, n, note := s.Desired.Value.RestartGeneration, 0, ""
	// The largest share goes first, so that a dead revision with little or no traffic does not hold it up.
	revisions, traffic := s.ActiveRevisions(), s.Catalog.Value.Traffic
	slices.SortStableFunc(revisions, func(a, b service.Doc[service.Revision]) int {
		return service.PercentOf(traffic, b.Value.Name) - service.PercentOf(traffic, a.Value.Name)
	})
	for _, rev := range revisions {
		if rev.Value.Exclusive() {
			if err := rs.restartExclusive(ctx, r, rev, restartGen); err != nil {
				return err
			}
			n += len(rev.Value.Slots)
			continue
		}
		if err := rs.rebalance(ctx, r, rev.Value.Name, restartGen); errors.Is(err, errNotMoved) {
			note = "; " + err.Error()
		} else if err != nil {
			return fmt.Errorf("cannot rebalance %s across hosts: %w", rev.Value.Name, err)
		}
		rev = rs.op.snapshot().Revision(rev.Value.Name)
		rev.Value.RestartGeneration = restartGen
		for left := rev.Value.Slots; len(left) > 0; n++ {
			left = rev.Value.In(rs.op.clusterState()).WorstFirst(left)
			if err := rs.replaceOrMoveSlot(ctx, r, rev.Value, left[0]); err != nil {
				return fmt.Errorf("cannot restart instance %s: %w", left[0].ID, err)
			}
			left = left[1:]
		}
	}
	r.SetText("%s replaced%s", plural(n, "instance"), note)
	return nil
}

// rebalance spreads a revision's instances evenly over the hosts, moving one at a time. restartGen
// identifies the restart request that the new instances belong to.
func (rs *restartSaga) rebalance(ctx context.Context, r *saga.Run, revision string, restartGen int32) error {
	for range rs.op.snapshot().Revision(revision).Value.Slots {
		rev, w := rs.op.snapshot().Revision(revision), rs.op.clusterState()
		slot, _, ok := rev.Value.NextMove(w)
		if !ok {
			return nil
		}
		if err := rs.moveSlot(ctx, r, rev, slot, restartGen); err != nil {
			return err
		}
	}
	return nil
}

// errNotMoved means that an instance stays on its host because its replacement failed on another.
var errNotMoved = errors.New("the instances were not spread evenly")

// moveSlot starts a replacement for oldSlot on a newly chosen host, and stops oldSlot once the
// replacement is ready. If the replacement fails, it stops that instead and returns errNotMoved.
// restartGen identifies the restart request.
func (rs *restartSaga) moveSlot(ctx context.Context, r *saga.Run, rev service.Doc[service.Revision], oldSlot service.Slot, restartGen int32) error {
	shrunk := rev.Value
	shrunk.Slots = withoutSlot(shrunk.Slots, oldSlot)
	placed, err := shrunk.Grow(len(rev.Value.Slots), rs.op.clusterState())
	if err != nil {
		return err
	}
	added := placed.Slots[len(placed.Slots)-1]
	placed.Slots = append(placed.Slots, oldSlot)
	if err := r.Checkpoint(ctx, putRevision(service.Doc[service.Revision]{Value: placed, Version: rev.Version})); err != nil {
		return err
	}
	placed.RestartGeneration = restartGen
	failure := rs.startSlot(ctx, r, placed, added)
	if failure == nil {
		return rs.removeSlot(ctx, r, placed.Name, oldSlot, "moved to host "+added.Host)
	}
	if ctx.Err() != nil || r.Interrupted() != nil {
		return failure
	}
	if err := rs.removeSlot(ctx, r, placed.Name, added, "failed to start"); err != nil {
		return err
	}
	return fmt.Errorf("%w: %w", errNotMoved, failure)
}

// startSlot starts one new slot of rev and waits until it is ready.
func (rs *restartSaga) startSlot(ctx context.Context, r *saga.Run, rev service.Revision, slot service.Slot) error {
	rev.Slots = []service.Slot{slot}
	if err := rs.starter.prepare(ctx, r, rev); err != nil {
		return err
	}
	if err := rs.starter.assign(ctx, r, rev, rev.Slots); err != nil {
		return err
	}
	tracker := rs.readiness.newHealthTracker(rev, rev.RestartGeneration, true)
	return rs.readiness.awaitReady(ctx, r, rev.Slots, tracker, rev.Template.EffectiveReadyTimeout())
}

// removeSlot takes a slot out of the named revision, and stops its instance.
func (rs *restartSaga) removeSlot(ctx context.Context, r *saga.Run, revision string, slot service.Slot, reason string) (err error) {
	rev := rs.op.snapshot().Revision(revision)
	rev.Value = rev.Value.Evict([]service.Slot{slot})
	if err := r.Checkpoint(ctx, putRevision(rev)); err != nil {
		return err
	}
	rev = rs.op.snapshot().Revision(revision)
	if rev.Value, err = rs.stopper.withdrawAndStop(ctx, r, rev.Value, reason); err != nil {
		return err
	}
	return r.Checkpoint(ctx, putRevision(rev))
}

func withoutSlot(slots []service.Slot, slot service.Slot) []service.Slot {
	return slices.DeleteFunc(slices.Clone(slots), func(s service.Slot) bool { return s.ID == slot.ID })
}

// replaceOrMoveSlot is like replaceSlot, but tries another host if the slot's accepts no new instances,
// or if the new process fails there.
func (rs *restartSaga) replaceOrMoveSlot(ctx context.Context, r *saga.Run, rev service.Revision, slot service.Slot) error {
	if cs := rs.op.clusterState(); cs.UnschedulableReason(slot.Host) != "" && len(rev.OtherHosts(1, cs)) > 0 {
		if err := rs.moveSlot(ctx, r, rs.op.snapshot().Revision(rev.Name), slot, rev.RestartGeneration); !errors.Is(err, errNotMoved) {
			return err
		}
	}
	err := rs.replaceSlot(ctx, r, rev, slot)
	if failed, ok := errors.AsType[*slotsFailedError](err); ok {
		doc := rs.op.snapshot().Revision(rev.Name)
		if _, moved := doc.Value.MoveFailed(failed.slots, rs.op.clusterState()); len(moved) > 0 {
			if moveErr := rs.moveSlot(ctx, r, doc, slot, rev.RestartGeneration); !errors.Is(moveErr, errNotMoved) {
				return moveErr
			}
		}
	}
	return err
}

// replaceSlot starts a new process in the slot, and stops the old one once the new one is ready.
func (rs *restartSaga) replaceSlot(ctx context.Context, r *saga.Run, rev service.Revision, slot service.Slot) error {
	one := []service.Slot{slot}
	w := rs.readiness.newHealthTracker(rev, rev.RestartGeneration, true)
	if n, _ := w.countReady(one, rs.op.clusterState()); n == 1 && rs.atMostOneLive(rev, slot) {
		return nil
	}
	if _, next, ok := rev.In(rs.op.clusterState()).RestartingProcesses(slot); ok && next.RestartGeneration < rev.RestartGeneration {
		if err := rs.keepOneProcess(ctx, rev, slot); err != nil {
			return err
		}
	}
	// The host cannot know which callers still use the old process, so make it run both until the
	// second assignment below.
	if err := rs.starter.sendAssignments(ctx, r, rev, one, func(a *service.Assignment) { a.MinReady = infiniteMinReady }); err != nil {
		return err
	}
	if err := rs.readiness.awaitReady(ctx, r, one, w, rev.Template.EffectiveReadyTimeout()); err != nil {
		return err
	}
	if _, next, ok := rev.In(rs.op.clusterState()).RestartingProcesses(slot); ok && next.AwaitsReadiness {
		return rs.keepOneProcess(ctx, rev, slot) // the host would wait for the standby to become live
	}
	outdated := outdatedProcesses(rev, slot, rs.op.clusterState())
	if err := rs.stopper.withdraw(ctx, r, outdated, "restart requested"); err != nil {
		for _, i := range outdated { // the host has not been told to stop them
			rs.op.callers.Reinstate(rev.Service, i.ID)
		}
		return err
	}
	if err := rs.starter.assign(ctx, r, rev, one); err != nil {
		return err
	}
	err := rs.op.await(ctx, r, rev.Template.EffectiveReadyTimeout(), func() (bool, time.Duration, error) { return rs.atMostOneLive(rev, slot), 0, nil })
	return ignoreError(err, errWaitTimeout) // the host stops the old process once it has drained
}

// endInterrupted leaves one process in each of the revision's slots that a restart did not finish.
func (rs *restartSaga) endInterrupted(ctx context.Context, revision string) (err error) {
	rev := rs.op.snapshot().Revision(revision).Value
	for _, slot := range rev.Slots {
		err = errors.Join(err, rs.keepOneProcess(ctx, rev, slot))
	}
	return err
}

// keepOneProcess ends an interrupted restart of the slot, if any. It keeps the process that
// [service.Revision.ProcessToKeep] chooses.
// It must run to its end: a second call could keep the process that the first has already withdrawn.
func (rs *restartSaga) keepOneProcess(ctx context.Context, rev service.Revision, slot service.Slot) error {
	one, w := []service.Slot{slot}, rs.op.clusterState()
	keep, next, ok := rev.In(w).RestartingProcesses(slot)
	if !ok {
		return nil
	}
	rev.RestartGeneration = next.RestartGeneration // the host ignores a lower one
	ready, _ := rs.readiness.newHealthTracker(rev, rev.RestartGeneration, true).countReady(one, w)
	keep = rs.op.snapshot().Revision(rev.Name).Value.ProcessToKeep(keep, next, ready == 1)
	others := slices.DeleteFunc(slices.Clone(rev.Processes(slot, w)), func(i fleet.Instance) bool {
		return i.ID == keep.ID || i.Host != slot.Host || i.State == fleet.InstanceDraining
	})
	if err := rs.stopper.withdraw(ctx, nil, others, "the restart was interrupted"); err != nil {
		return err
	}
	if err := rs.starter.sendAssignments(ctx, nil, rev, one, func(a *service.Assignment) { a.KeepInstance = keep.ID }); err != nil {
		return err
	}
	err := rs.op.await(ctx, nil, reportTimeout, func() (bool, time.Duration, error) {
		_, _, restarting := rev.In(rs.op.clusterState()).RestartingProcesses(slot)
		return !restarting, 0, nil
	})
	// The restart may have withdrawn the kept process and told the host to stop it. Only the host's report
	// shows which command came first.
	stays := func(i fleet.Instance) bool { return i.ID == keep.ID && i.State != fleet.InstanceDraining }
	if err == nil && slices.ContainsFunc(rev.Processes(slot, rs.op.clusterState()), stays) {
		rs.op.callers.Reinstate(rev.Service, keep.ID)
	}
	return ignoreError(err, errWaitTimeout)
}

// atMostOneLive reports whether the slot's old and new processes no longer overlap.
func (rs *restartSaga) atMostOneLive(rev service.Revision, slot service.Slot) bool {
	return count(rev.Processes(slot, rs.op.clusterState()), func(i fleet.Instance) bool { return i.State == fleet.InstanceLive }) <= 1
}

// replaceAllSlots returns rev with a new slot for each of its own, which serve until they are stopped. A new slot is on the
// same host, unless that accepts no new instances and another does.
func replaceAllSlots(rev service.Revision, cs *service.ClusterState) service.Revision {
	old := rev.Slots
	for _, slot := range old {
		one := []service.Slot{slot}
		if cs.UnschedulableReason(slot.Host) != "" && len(rev.OtherHosts(1, cs)) > 0 {
			if moved, err := rev.Evict(one).Grow(len(old), cs); err == nil {
				rev = moved
				continue
			}
		}
		rev = rev.ReplaceSlots(one)
	}
	return rev.ServeUntilStopped(old)
}

// restartExclusive stops all of rev's processes, then starts new ones. It first stores the restart's
// number, restartGen, so that an interrupted restart can be finished later.
func (rs *restartSaga) restartExclusive(ctx context.Context, r *saga.Run, rev service.Doc[service.Revision], restartGen int32) error {
	if rev.Value.RestartGeneration < restartGen {
		noOverrides, err := rs.handover.requireNoOverrides(ctx, r, rev.Value.Slots)
		if err != nil {
			return err
		}
		catalog := rs.op.snapshot().Catalog
		rev.Value = replaceAllSlots(rev.Value, rs.op.clusterState())
		rev.Value.RestartGeneration, catalog.Value.RestartGeneration = restartGen, restartGen
		if err := rs.handover.beginReplacement(ctx, r, rev, putCatalog(catalog), noOverrides); err != nil {
			return err
		}
	}
	next := rev.Value
	if err := rs.starter.assign(ctx, r, next, next.Slots); err != nil {
		return err
	}
	err := rs.starter.retryElsewhere(ctx, r, next.Name, func(next service.Revision) error {
		return rs.readiness.awaitReady(ctx, r, next.Slots, rs.readiness.newHealthTracker(next, restartGen, true), next.Template.EffectiveReadyTimeout())
	})
	if err != nil {
		return err
	}
	return rs.publisher.stopQueueing(ctx, r)
}

func (rs *restartSaga) markRestartComplete(_ context.Context, r *saga.Run) error {
	s := rs.op.snapshot()
	c := s.Catalog
	for _, rev := range s.ActiveRevisions() {
		if rev.Value.RestartGeneration < s.Desired.Value.RestartGeneration {
			rev.Value.RestartGeneration = s.Desired.Value.RestartGeneration
			r.Stage(putRevision(rev))
		}
	}
	c.Value.RestartGeneration, c.Value.FinishedRestart = s.Desired.Value.RestartGeneration, s.Desired.Value.RestartGeneration
	r.Stage(putCatalog(c), requireUnchanged(service.KindDesired, rs.op.service, s.Desired))
	r.SetText("restart complete")
	return nil
}

// infiniteMinReady is an Assignment.MinReady that never elapses. The host then keeps the old process
// running next to its replacement.
const infiniteMinReady = forever

// outdatedProcesses returns the slot's processes that predate rev's latest requested restart.
func outdatedProcesses(rev service.Revision, slot service.Slot, w *service.ClusterState) []fleet.Instance {
	return slices.DeleteFunc(slices.Clone(rev.Processes(slot, w)), func(i fleet.Instance) bool {
		return i.RestartGeneration >= rev.RestartGeneration || i.Host != slot.Host
	})
}
