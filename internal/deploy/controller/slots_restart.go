package controller

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

// This file takes a slot into and out of [placement.SlotDoubled].

// infiniteMinReady is an Assignment.MinReady that never elapses. The host then keeps the old process
// running next to its replacement.
const infiniteMinReady = forever

// replaceProcess starts a new process in the slot, and stops the old one once the new one is ready.
func (x *slotExecutor) replaceProcess(ctx context.Context, r *saga.Run, rev service.Revision, slot service.Slot) error {
	one := []service.Slot{slot}
	w := x.readiness.newHealthTracker(rev, rev.RestartGeneration, true)
	if n, _ := w.countReady(one, x.op.clusterState()); n == 1 && x.atMostOneLive(rev, slot) {
		return nil
	}
	if _, next, ok := rev.In(x.op.clusterState()).RestartingProcesses(slot); ok && next.RestartGeneration < rev.RestartGeneration {
		if err := x.keepOneProcess(ctx, rev, slot); err != nil {
			return err
		}
	}
	// The host cannot know which callers still use the old process, so make it run both until the
	// second assignment below.
	if err := x.starter.sendAssignments(ctx, r, rev, one, func(a *workload.Assignment) { a.MinReady = infiniteMinReady }); err != nil {
		return err
	}
	if err := x.readiness.awaitReady(ctx, r, one, w, rev.Template.EffectiveReadyTimeout()); err != nil {
		return err
	}
	if _, next, ok := rev.In(x.op.clusterState()).RestartingProcesses(slot); ok && next.AwaitsReadiness {
		return x.keepOneProcess(ctx, rev, slot) // the host would wait for the standby to become live
	}
	outdated := outdatedProcesses(rev, slot, x.op.clusterState())
	if err := x.stopper.withdraw(ctx, r, outdated, "restart requested"); err != nil {
		for _, i := range outdated { // the host has not been told to stop them
			x.op.callers.Reinstate(rev.Service, i.ID)
		}
		return err
	}
	if err := x.starter.assign(ctx, r, rev, one); err != nil {
		return err
	}
	err := x.op.await(ctx, r, rev.Template.EffectiveReadyTimeout(), func() (bool, time.Duration, error) { return x.atMostOneLive(rev, slot), 0, nil })
	return ignoreError(err, errWaitTimeout) // the host stops the old process once it has drained
}

// endRestart leaves one process in each of the revision's slots that a restart did not finish.
func (x *slotExecutor) endRestart(ctx context.Context, revision string) (err error) {
	rev := x.op.snapshot().Revision(revision).Value
	for _, slot := range rev.Slots {
		err = errors.Join(err, x.keepOneProcess(ctx, rev, slot))
	}
	return err
}

// keepOneProcess ends an interrupted restart of the slot, if any. It keeps the process that
// [service.Revision.ProcessToKeep] chooses.
// It must run to its end: a second call could keep the process that the first has already withdrawn.
func (x *slotExecutor) keepOneProcess(ctx context.Context, rev service.Revision, slot service.Slot) error {
	one, w := []service.Slot{slot}, x.op.clusterState()
	keep, next, ok := rev.In(w).RestartingProcesses(slot)
	if !ok {
		return nil
	}
	rev.RestartGeneration = next.RestartGeneration // the host ignores a lower one
	ready, _ := x.readiness.newHealthTracker(rev, rev.RestartGeneration, true).countReady(one, w)
	keep = x.op.snapshot().Revision(rev.Name).Value.ProcessToKeep(keep, next, ready == 1)
	others := slices.DeleteFunc(slices.Clone(rev.Processes(slot, w)), func(i fleet.Instance) bool {
		return i.ID == keep.ID || i.Host != slot.Host || i.State == fleet.InstanceDraining
	})
	if err := x.stopper.withdraw(ctx, nil, others, "the restart was interrupted"); err != nil {
		return err
	}
	if err := x.starter.sendAssignments(ctx, nil, rev, one, func(a *workload.Assignment) { a.KeepInstance = keep.ID }); err != nil {
		return err
	}
	err := x.op.await(ctx, nil, reportTimeout, func() (bool, time.Duration, error) {
		_, _, restarting := rev.In(x.op.clusterState()).RestartingProcesses(slot)
		return !restarting, 0, nil
	})
	// The restart may have withdrawn the kept process and told the host to stop it. Only the host's report
	// shows which command came first.
	stays := func(i fleet.Instance) bool { return i.ID == keep.ID && i.State != fleet.InstanceDraining }
	if err == nil && slices.ContainsFunc(rev.Processes(slot, x.op.clusterState()), stays) {
		x.op.callers.Reinstate(rev.Service, keep.ID)
	}
	return ignoreError(err, errWaitTimeout)
}

// atMostOneLive reports whether the slot's old and new processes no longer overlap.
func (x *slotExecutor) atMostOneLive(rev service.Revision, slot service.Slot) bool {
	return count(rev.Processes(slot, x.op.clusterState()), func(i fleet.Instance) bool { return i.State == fleet.InstanceLive }) <= 1
}

// outdatedProcesses returns the slot's processes that predate rev's latest requested restart.
func outdatedProcesses(rev service.Revision, slot service.Slot, w *service.ClusterState) []fleet.Instance {
	return slices.DeleteFunc(slices.Clone(rev.Processes(slot, w)), func(i fleet.Instance) bool {
		return i.RestartGeneration >= rev.RestartGeneration || i.Host != slot.Host
	})
}
