package controller

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/fairlead-platform/fairlead/internal/deploy/placement"
	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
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
			if err := rs.restartExclusive(ctx, r, rev.Value.Name, restartGen); err != nil {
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
			left = placement.WorstFirst(rev.Value.In(rs.op.clusterState()), left)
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
		slot, _, ok := placement.NextMove(rs.op.snapshot().Revision(revision).Value, rs.op.clusterState())
		if !ok {
			return nil
		}
		if err := rs.move(ctx, r, revision, placement.Removal{Slot: slot, Cause: placement.CauseCrowded}, restartGen); err != nil {
			return err
		}
	}
	return nil
}

// errNotMoved means that an instance stays on its host because its replacement failed on another.
var errNotMoved = errors.New("the instances were not spread evenly")

// move replaces a slot on a better host, and stops it once the replacement is ready. If there is no such host, or
// the replacement fails, the slot stays and the error is errNotMoved.
func (rs *restartSaga) move(ctx context.Context, r *saga.Run, revision string, old placement.Removal, restartGen int32) error {
	p, err := rs.replace(ctx, r, revision, old)
	if err != nil {
		return err
	}
	if !p.Changed() {
		return errNotMoved
	}
	failure := rs.startReplacement(ctx, r, p, restartGen)
	if failure == nil {
		if err := rs.slots.withdraw(ctx, revision, []service.Slot{old.Slot}); err != nil {
			return err
		}
		return rs.slots.stop(ctx, r, revision, "moved to host "+p.Added[0].Host)
	}
	if ctx.Err() != nil || r.Interrupted() != nil {
		return failure
	}
	if _, err := rs.replace(ctx, r, revision, placement.Removal{Slot: p.Added[0], Cause: placement.CauseAbandoned}); err != nil {
		return err
	}
	if err := rs.slots.stop(ctx, r, revision, "failed to start"); err != nil {
		return err
	}
	return fmt.Errorf("%w: %w", errNotMoved, failure)
}

// replace stores the placement in which one slot of the named revision is replaced, if it can be.
func (rs *restartSaga) replace(ctx context.Context, r *saga.Run, revision string, old placement.Removal) (placement.Result, error) {
	s := rs.op.snapshot()
	rev := s.Revision(revision).Value
	p := placement.Place(rev, placement.SteadyGoal(rev).Without(old.Cause, old.Slot), rs.op.clusterState())
	if !p.Changed() {
		return p, nil
	}
	return p, rs.slots.store(ctx, r, s, p)
}

// startReplacement starts the slots that p adds, and waits until they are ready.
func (rs *restartSaga) startReplacement(ctx context.Context, r *saga.Run, p placement.Result, restartGen int32) error {
	rev := p.Revision
	rev.Slots, rev.RestartGeneration = p.Added, restartGen
	if err := rs.starter.prepare(ctx, r, rev); err != nil {
		return err
	}
	if err := rs.starter.assign(ctx, r, rev, rev.Slots); err != nil {
		return err
	}
	return rs.slots.awaitReadyInPlace(ctx, r, rev, rev.Slots, readyRule{restartGeneration: restartGen, acceptWasReady: true})
}

// replaceOrMoveSlot is like replaceProcess, but tries another host if the slot's accepts no new instances,
// or if the new process fails there.
func (rs *restartSaga) replaceOrMoveSlot(ctx context.Context, r *saga.Run, rev service.Revision, slot service.Slot) error {
	move := func(cause placement.RemovalCause) error {
		return rs.move(ctx, r, rev.Name, placement.Removal{Slot: slot, Cause: cause}, rev.RestartGeneration)
	}
	if rs.op.clusterState().UnschedulableReason(slot.Host) != "" {
		if err := move(placement.CauseUnfit); !errors.Is(err, errNotMoved) {
			return err
		}
	}
	err := rs.slots.replaceProcess(ctx, r, rev, slot)
	if failed, ok := errors.AsType[*slotsFailedError](err); ok && len(placement.Blamed(rev, failed.slots, rs.op.clusterState())) > 0 {
		if err := move(placement.CauseFailing); !errors.Is(err, errNotMoved) {
			return err
		}
	}
	return err
}

// restartExclusive stops all of rev's processes, then starts new ones. It first stores the restart's
// number, restartGen, so that an interrupted restart can be finished later.
func (rs *restartSaga) restartExclusive(ctx context.Context, r *saga.Run, revision string, restartGen int32) error {
	s, cs := rs.op.snapshot(), rs.op.clusterState()
	rev := s.Revision(revision).Value
	if rev.RestartGeneration < restartGen {
		catalog := s.Catalog
		rev.RestartGeneration, catalog.Value.RestartGeneration = restartGen, restartGen
		p := placement.Place(rev, placement.RenewalGoal(rev, cs), cs)
		if err := rs.handover.beginReplacement(ctx, r, s, p, putCatalog(catalog)); err != nil {
			return err
		}
		rev = p.Revision
	}
	if err := rs.starter.assign(ctx, r, rev, rev.Slots); err != nil {
		return err
	}
	if err := rs.slots.awaitReady(ctx, r, revision, rev.Slots, readyRule{restartGeneration: restartGen, acceptWasReady: true}); err != nil {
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
