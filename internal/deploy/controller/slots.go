package controller

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/placement"
	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/alert"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
	"github.com/fairlead-platform/fairlead/internal/store"
)

// slotExecutor applies each [placement.SlotOp]. Sagas call its methods in the order of their steps. The service's
// worker and the autoscaler call apply for whatever is due. A method's *saga.Run is nil outside a saga.
type slotExecutor struct{ *actions }

// apply applies op to the slots of the named revision that are due for it.
func (x *slotExecutor) apply(ctx context.Context, op placement.SlotOp, revision string) error {
	switch op {
	case placement.OpPlace:
		return x.keepUp(ctx, revision)
	case placement.OpStart:
		return x.startMissing(ctx, revision)
	case placement.OpEndRestart:
		return x.endRestart(ctx, revision)
	case placement.OpWithdraw:
		return x.withdraw(ctx, revision, x.due(op, revision))
	case placement.OpStop:
		reason := "instance no longer needed"
		if s := x.op.snapshot(); s.Scaling().AutoscalerPlaces(s.Revision(revision).Value) {
			reason = workload.StopScaledDown
		}
		return x.stop(ctx, nil, revision, reason)
	}
	return fmt.Errorf("unknown slot operation %q", op)
}

func (x *slotExecutor) due(op placement.SlotOp, revision string) []service.Slot {
	return placement.Due(x.op.snapshot().Revision(revision).Value.In(x.op.clusterState()), op)
}

// putSlots returns the write that replaces a stored revision by next, which has other slots. It fails if the revision has
// changed since it was read. Every change of a service's or a pool's slots is written here.
func putSlots(stored service.Doc[service.Revision], next service.Revision) store.Write {
	return putRevision(service.Doc[service.Revision]{Value: next, Version: stored.Version})
}

// putPlacement is [putSlots] for a placement that was computed from s.
func putPlacement(s *service.Snapshot, p placement.Result) store.Write {
	return putSlots(s.Revision(p.Revision.Name), p.Revision)
}

// store commits p, which was computed from s, together with the other writes.
func (x *slotExecutor) store(ctx context.Context, r *saga.Run, s *service.Snapshot, p placement.Result, writes ...any) error {
	writes = append(writes, putPlacement(s, p))
	if r != nil {
		return r.Checkpoint(ctx, writes...)
	}
	_, err := x.op.commitPlacement(ctx, s, writes...)
	return err
}

// keepUp stores the slots for a revision's [placement.UpkeepGoal].
func (x *slotExecutor) keepUp(ctx context.Context, revision string) error {
	s, cs := x.op.snapshot(), x.op.clusterState()
	rev := s.Revision(revision).Value
	p := placement.Place(rev, placement.UpkeepGoal(s.Scaling(), rev, cs), cs)
	if !p.Changed() {
		return nil
	}
	event := alert.New("SlotsMoved", "placing instances because {cause}", p.Describe(cs))
	if len(p.RemovedFor(placement.CauseFailing)) > 0 {
		event = movedEvent(p.Describe(cs))
	}
	err := x.store(ctx, nil, s, p, requireUnchanged(service.KindCatalog, s.Service, s.Catalog), x.op.serviceEventWrite("repair", event))
	if err != nil {
		return err
	}
	for _, removed := range p.Removed {
		x.op.metrics.repairs.WithLabelValues(string(removed.Cause)).Inc()
	}
	return nil
}

func movedEvent(cause string) alert.Alert {
	return alert.New("RetryingElsewhere", "trying another host, because {cause}", cause)
}

// placeIncoming returns rev with n slots for its [placement.IncomingGoal], changed by edit unless that is nil. It
// avoids the hosts that have run out of disk space during this operation.
func (x *slotExecutor) placeIncoming(rev service.Revision, n int, edit func(placement.Goal) placement.Goal) placement.Result {
	cs := x.op.clusterState()
	goal := placement.IncomingGoal(x.op.snapshot(), rev, n, cs)
	if edit != nil {
		goal = edit(goal)
	}
	x.starter.excludeFullHosts(cs, goal.DiskReserves)
	return placement.Place(rev, goal, cs)
}

// prepareIncoming chooses hosts for a revision that is about to take over, and has them fetch and check its program. If a
// host is full, unresponsive or cannot run it, it chooses again until the ready timeout expires. Nothing is stored.
// count returns the number of instances. The crashing slots are replaced, since they would wait for their restart delay.
func (x *slotExecutor) prepareIncoming(
	ctx context.Context, r *saga.Run, rev service.Revision, count func() int, crashing []service.Slot,
) (p placement.Result, err error) {
	if err := x.starter.awaitVolumes(ctx, rev.Template, ""); err != nil { // they may decide the host
		return p, err
	}
	deadline := x.op.started.Add(rev.Template.EffectiveReadyTimeout())
	var blamed []service.Slot
	for {
		p, err = x.awaitHosts(ctx, r, deadline, func() placement.Result {
			return x.placeIncoming(rev, count(), func(g placement.Goal) placement.Goal {
				return g.Without(placement.CauseFailing, blamed...).Without(placement.CauseRenewed, crashing...)
			})
		})
		if err != nil {
			return p, err
		}
		err = x.starter.prepare(ctx, r, p.Revision)
		if err == nil {
			again, err := x.starter.pinVolumes(ctx, p.Revision)
			if !again {
				return p, err
			}
			continue
		}
		if cause := r.Interrupted(); cause != nil {
			return p, cause
		}
		anotherMayWork := isRetryable(err) || x.starter.usesFullHost(p.Revision) || x.canAvoidFailedHosts(p.Revision)
		if !anotherMayWork || !time.Now().Before(deadline) {
			return p, err
		}
		blamed = placement.Blamed(rev, rev.Slots, x.op.clusterState())
	}
}

// awaitHosts calls place until a host is connected, or until the deadline. Other deploys then see the added slots as taken.
func (x *slotExecutor) awaitHosts(ctx context.Context, r *saga.Run, deadline time.Time, place func() placement.Result) (placement.Result, error) {
	var p placement.Result
	usage := x.op.cache.usage
	err := x.op.await(ctx, r, time.Until(deadline), func() (bool, time.Duration, error) {
		if x.op.cluster.hostsReconnecting() {
			return false, 0, nil // or the first hosts to report would get all instances
		}
		usage.plan(x.op.service, nil)
		p = place()
		usage.plan(x.op.service, p.Added)
		return p.Shortage == nil, 0, ignoreError(p.Shortage, placement.ErrNoHost)
	})
	switch {
	case !errors.Is(err, errWaitTimeout):
		return p, err
	case x.op.clusterState().MassOutage:
		return p, placement.ErrMassOutage
	}
	return p, placement.ErrNoHost
}

// placeElsewhere returns rev with those of the failed slots replaced whose hosts seem to be at fault, as far as better hosts
// have room.
func placeElsewhere(rev service.Revision, failed []service.Slot, cs *service.ClusterState) placement.Result {
	goal := placement.Goal{Count: len(rev.Slots)}
	return placement.Place(rev, goal.Without(placement.CauseFailing, placement.Blamed(rev, failed, cs)...), cs)
}

// canAvoidFailedHosts reports whether rev has slots on hosts that fail it, none of which is live, and all fit on other hosts.
func (x *slotExecutor) canAvoidFailedHosts(rev service.Revision) bool {
	cs := x.op.clusterState()
	p := placeElsewhere(rev, rev.Slots, cs)
	serves := func(s placement.Removal) bool {
		_, live := findLive(rev.Processes(s.Slot, cs), 0)
		return live
	}
	return p.Changed() && len(placement.Blamed(rev, p.Revision.Slots, cs)) == 0 && !slices.ContainsFunc(p.Removed, serves)
}

// startMissing starts the slots that their hosts should run but do not report, and waits briefly for them to appear.
func (x *slotExecutor) startMissing(ctx context.Context, revision string) error {
	if ok, err := (&repairer{x.actions}).mayStart(ctx, revision); !ok {
		return err
	}
	rev := x.op.snapshot().Revision(revision).Value
	missing := x.due(placement.OpStart, revision)
	if len(missing) == 0 {
		return nil
	}
	reason := placement.OpStart.Describe(missing[0])
	var err error
	if x.op.isExclusive(revision) && len(x.op.snapshot().OtherProcesses(revision, x.op.clusterState())) > 0 {
		err = x.handover.takeOverAgain(ctx, revision, reason)
	} else {
		err = x.starter.assign(ctx, nil, rev, missing)
	}
	if err != nil {
		return err
	}
	x.op.metrics.repairs.WithLabelValues("slots").Add(float64(len(missing)))
	if err := x.op.commit(ctx, x.op.serviceEventWrite("repair", alert.New("SlotsReassigned", "starting instances because {cause}", reason))); err != nil {
		return err
	}
	return x.op.awaitAtMost(ctx, nil, reportTimeout, func() (bool, time.Duration, error) {
		cs := x.op.clusterState()
		return !slices.ContainsFunc(missing, func(s service.Slot) bool { return len(rev.Processes(s, cs)) == 0 }), 0, nil
	})
}

// readyRule says which processes a wait accepts.
type readyRule struct {
	// restartGeneration excludes the processes that predate this restart.
	restartGeneration int32
	// acceptWasReady accepts a process that has passed its health checks earlier.
	acceptWasReady bool
	// needless, if set, ends the wait early by returning true.
	needless func() bool
}

// anyReadyProcess is the rule for revisions that have been deployed. Clients route around instances that fail later.
var anyReadyProcess = readyRule{acceptWasReady: true}

// awaitReadyInPlace waits until the slots of rev are ready. The release gets its full timeout, however long the platform took
// to place it.
func (x *slotExecutor) awaitReadyInPlace(ctx context.Context, r *saga.Run, rev service.Revision, slots []service.Slot, rule readyRule) error {
	tracker := x.readiness.newHealthTracker(rev, rule.restartGeneration, rule.acceptWasReady)
	tracker.needless = rule.needless
	return x.readiness.awaitReady(ctx, r, slots, tracker, rev.Template.EffectiveReadyTimeout())
}

// awaitReady is like awaitReadyInPlace. If slots fail on hosts that seem to be at fault, it replaces them on other hosts and
// waits again. The failed slots are only marked to stop.
func (x *slotExecutor) awaitReady(ctx context.Context, r *saga.Run, revision string, slots []service.Slot, rule readyRule) error {
	var tried []string
	for {
		rev := x.op.snapshot().Revision(revision).Value
		slots = service.SlotsExcept(slots, service.SlotsExcept(slots, rev.Slots))
		err := x.awaitReadyInPlace(ctx, r, rev, slots, rule)
		failed, ok := errors.AsType[*slotsFailedError](err)
		if !ok {
			return err
		}
		s := x.op.snapshot()
		p := placeElsewhere(s.Revision(revision).Value, failed.slots, x.op.clusterState())
		left := placement.HostsOf(p.RemovedFor(placement.CauseFailing))
		allMoved := p.Changed() && len(p.Removed) == len(failed.slots)
		prolongsOutage := failed.timedOut && s.Routes.Value.Queueing()
		circles := slices.ContainsFunc(left, func(host string) bool { return slices.Contains(tried, host) })
		if !allMoved || prolongsOutage || circles {
			if len(tried) > 0 {
				return fmt.Errorf("%w; it failed on host %s first", err, tried[0])
			}
			return err
		}
		tried = append(tried, left...)
		if err := x.store(ctx, r, s, p, x.op.eventWrite(r.Record, "step", movedEvent(err.Error()))); err != nil {
			return err
		}
		if err := x.starter.pullAndAssign(ctx, r, p.Revision, p.Added); err != nil {
			return err
		}
		slots = slices.Concat(slots, p.Added)
	}
}

// withdraw records that the leaving slots of the named revision may no longer receive requests.
func (x *slotExecutor) withdraw(ctx context.Context, revision string, slots []service.Slot) error {
	if len(slots) == 0 {
		return nil
	}
	doc := x.op.snapshot().Revision(revision)
	return x.op.commit(ctx, putSlots(doc, doc.Value.Withdraw(slots)))
}

// stop stops the withdrawn slots of the named revision once no client uses them, and removes them from its record.
func (x *slotExecutor) stop(ctx context.Context, r *saga.Run, revision, reason string) error {
	if err := x.op.awaitReportsAfterElection(ctx, r, x.due(placement.OpStop, revision)); err != nil {
		return err
	}
	rev := x.op.snapshot().Revision(revision).Value
	rev.Leaving = placement.Due(rev.In(x.op.clusterState()), placement.OpStop)
	if len(rev.Leaving) == 0 {
		return nil
	}
	return x.stopper.stopAndRemoveLeaving(ctx, r, rev, reason)
}
