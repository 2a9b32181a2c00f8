package controller

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/model/workload"
)

// restartSaga replaces the processes of the serving revisions one at a time, least healthy first,
// and rebalances them across hosts. Exclusive revisions use restartExclusive instead.
type restartSaga struct {
	op        *operation
	readiness *readiness
	publisher *publisher
	stopper   *stopper
	starter   *starter
	handover  *handover
}

func (rs *restartSaga) definition() saga.Definition {
	return saga.Definition{
		Kind: service.WorkRestart, Version: 1,
		Steps: []saga.StepDefinition{
			{Name: "replace", Do: rs.replace, NoUndo: "a new process of the same revision is as good as the old"},
			{Name: "record", Do: rs.recordRound, NoUndo: "it is one commit"},
		},
	}
}

func (rs *restartSaga) replace(ctx context.Context, r *saga.Run) error {
	if r.Version() == 0 { // it is long, and who looks must see what is in progress
		if err := r.Checkpoint(ctx); err != nil {
			return err
		}
	}
	s := rs.op.snapshot()
	round, n := s.Desired.Value.Round, 0
	for _, rev := range s.Serving() {
		if rev.Value.Exclusive() {
			if err := rs.restartExclusive(ctx, r, rev, round); err != nil {
				return err
			}
			n += len(rev.Value.Slots)
			continue
		}
		if err := rs.spreadOut(ctx, r, rev.Value.Name, round); err != nil {
			return fmt.Errorf("%s was not spread over the hosts: %w", rev.Value.Name, err)
		}
		rev = rs.op.snapshot().Revision(rev.Value.Name)
		rev.Value.Round = round
		for left := rev.Value.Slots; len(left) > 0; n++ {
			left = rev.Value.WorstFirst(left, rs.op.world())
			if err := rs.replaceSlot(ctx, r, rev.Value, left[0]); err != nil {
				return fmt.Errorf("slot %s was not replaced: %w", left[0].ID, err)
			}
			left = left[1:]
		}
	}
	r.Text("%s replaced, round %d", plural(n, "instance"), round)
	return nil
}

// spreadOut has slots that gathered on a host move to where the spreading rule
// places them, one after the other, each new one ready before the old is withdrawn.
func (rs *restartSaga) spreadOut(ctx context.Context, r *saga.Run, name string, round int32) error {
	for range rs.op.snapshot().Revision(name).Value.Slots {
		rev, w := rs.op.snapshot().Revision(name), rs.op.world()
		moves := rev.Value.Gathered(w)
		if len(moves) == 0 {
			return nil
		}
		if err := rs.moveSlot(ctx, r, rev, moves[0], round); err != nil {
			return err
		}
	}
	return nil
}

func (rs *restartSaga) moveSlot(ctx context.Context, r *saga.Run, rev service.Doc[service.Revision], old service.Slot, round int32) error {
	is := func(s service.Slot) bool { return s.ID == old.ID }
	less := rev.Value
	less.Slots = slices.DeleteFunc(slices.Clone(less.Slots), is)
	placed, err := less.Grow(len(rev.Value.Slots), rs.op.world())
	if err != nil {
		return err
	}
	taken := placed.Slots[len(placed.Slots)-1]
	placed.Slots = append(placed.Slots, old)
	r.Stage(putRevision(service.Doc[service.Revision]{Value: placed, Version: rev.Version}))
	if err := r.Checkpoint(ctx); err != nil {
		return err
	}
	placed.Round = round
	if err := rs.starter.assign(ctx, r, placed, []service.Slot{taken}); err != nil {
		return err
	}
	if err := rs.readiness.awaitReady(ctx, r, []service.Slot{taken}, rs.readiness.judged(placed, round, true), placed.Template.ReadyDeadline()); err != nil {
		return err
	}
	rev = rs.op.snapshot().Revision(placed.Name)
	rev.Value.Slots = slices.DeleteFunc(slices.Clone(rev.Value.Slots), is)
	rev.Value.Leaving = append(slices.Clone(rev.Value.Leaving), old)
	r.Stage(putRevision(rev))
	if err := r.Checkpoint(ctx); err != nil {
		return err
	}
	rev = rs.op.snapshot().Revision(placed.Name)
	left, err := rs.stopper.stopWithdrawn(ctx, r, rev.Value, "it moves to host "+taken.Host)
	if err != nil {
		return err
	}
	rev.Value = left
	r.Stage(putRevision(rev))
	return r.Checkpoint(ctx)
}

func (rs *restartSaga) replaceSlot(ctx context.Context, r *saga.Run, rev service.Revision, slot service.Slot) error {
	one := []service.Slot{slot}
	w := rs.readiness.judged(rev, rev.Round, true)
	if n, _ := w.ready(one, rs.op.world()); n == 1 && rs.alone(rev, slot) {
		return nil
	}
	// Its host has the old process beside the new one until it is told otherwise:
	// it knows not who picks it still, however long nobody is heard who does.
	if err := rs.starter.assignFor(ctx, r, rev, one, untilTold); err != nil {
		return err
	}
	if err := rs.readiness.awaitReady(ctx, r, one, w, rev.Template.ReadyDeadline()); err != nil {
		return err
	}
	if err := rs.stopper.leaveCallers(ctx, r, earlier(rev, slot, rs.op.world()), "its slot is restarted"); err != nil {
		return err
	}
	if err := rs.starter.assign(ctx, r, rev, one); err != nil {
		return err
	}
	err := rs.op.await(ctx, r, rev.Template.ReadyDeadline(), func() (bool, time.Duration, error) { return rs.alone(rev, slot), 0, nil })
	return other(err, errDeadline) // the old one drains on; its host ends it
}

// alone says that only one process of the slot takes requests.
func (rs *restartSaga) alone(rev service.Revision, slot service.Slot) bool {
	n := 0
	for _, i := range rev.Processes(slot.ID, rs.op.world()) {
		if i.State == workload.InstanceLive {
			n++
		}
	}
	return n <= 1
}

// restartExclusive stops all processes of the revision, then starts new ones on the same hosts.
// The restart generation is recorded with the new slots, so repair completes an interrupted restart.
func (rs *restartSaga) restartExclusive(ctx context.Context, r *saga.Run, rev service.Doc[service.Revision], round int32) error {
	if rev.Value.Round < round {
		catalog := rs.op.snapshot().Catalog
		rev.Value = rev.Value.ReplaceSlots(rev.Value.Slots)
		rev.Value.Round, catalog.Value.Round = round, round
		if err := rs.handover.swapSlots(ctx, r, rev, putCatalog(catalog)); err != nil {
			return err
		}
	}
	next := rev.Value
	if err := rs.starter.assign(ctx, r, next, next.Slots); err != nil {
		return err
	}
	if err := rs.readiness.awaitReady(ctx, r, next.Slots, rs.readiness.judged(next, round, true), next.Template.ReadyDeadline()); err != nil {
		return err
	}
	return rs.publisher.endHold(ctx, r)
}

func (rs *restartSaga) recordRound(_ context.Context, r *saga.Run) error {
	s := rs.op.snapshot()
	c := s.Catalog
	for _, rev := range s.Serving() {
		if rev.Value.Round < s.Desired.Value.Round {
			rev.Value.Round = s.Desired.Value.Round
			r.Stage(putRevision(rev))
		}
	}
	c.Value.Round = s.Desired.Value.Round
	r.Stage(putCatalog(c), checkDoc(service.KindDesired, rs.op.service, s.Desired))
	r.Text("round %d", c.Value.Round)
	return nil
}

// untilTold is a dwell that no process reaches.
const untilTold = 100 * 365 * 24 * time.Hour

// earlier are the processes of a slot that are of a round before its revision's.
func earlier(rev service.Revision, slot service.Slot, w *service.World) []workload.Instance {
	return slices.DeleteFunc(slices.Clone(rev.Processes(slot.ID, w)), func(i workload.Instance) bool {
		return i.Round >= rev.Round || i.Host != slot.Host
	})
}
