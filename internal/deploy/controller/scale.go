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

// scaleSaga brings each serving revision to the desired size and off lost or draining hosts. New
// instances are ready before old ones stop, unless the service is exclusive.
type scaleSaga struct {
	op        *operation
	readiness *readiness
	publisher *publisher
	stopper   *stopper
	starter   *starter
	handover  *handover
	dwell     time.Duration
}

func (sc *scaleSaga) definition() saga.Definition {
	return saga.Definition{
		Kind: service.WorkScale, Version: 1,
		Steps: []saga.StepDefinition{
			{Name: "place", Do: sc.place, Stands: sc.placeStands, NoUndo: "more instances of a serving revision do no harm"},
			{Name: "ready", Do: sc.placedReady, Stands: sc.placedStillReady, NoUndo: "it only waits"},
			{Name: "record", Do: sc.recordMet, NoUndo: "it is one commit"},
			{Name: "stop", Do: sc.stopSurplus, NoUndo: "what is too much is not started again"},
		},
	}
}

func (sc *scaleSaga) place(ctx context.Context, r *saga.Run) error {
	s, w := sc.op.snapshot(), sc.op.world()
	n := s.Stands().Instances
	added, left := 0, 0
	gone, drains := map[string]bool{}, map[string]bool{} // :: host
	for _, rev := range s.Serving() {
		for _, slot := range rev.Value.OnGone(w) {
			gone[slot.Host] = true
		}
		for _, slot := range rev.Value.OnDraining(w) {
			drains[slot.Host] = true
		}
		placed, err := rev.Value.Resize(n, w)
		if err != nil {
			return sc.cannotPlace(ctx, r, err)
		}
		for _, slot := range placed.Leaving[len(rev.Value.Leaving):] {
			placed.AwaitingReplacement = append(slices.Clip(placed.AwaitingReplacement), slot.ID)
		}
		before := len(rev.Value.LeaveGone(w).Staying(w))
		added += max(n-before, 0)
		left += max(before-n, 0) + len(rev.Value.OnDraining(w))
		next := service.Doc[service.Revision]{Value: placed, Version: rev.Version}
		switch {
		case rev.Value.Exclusive() && len(rev.Value.OnDraining(w)) > 0:
			next.Value = placed.Shed(n, w)
			if err := sc.handover.swapSlots(ctx, r, next); err != nil {
				return err
			}
		case !slices.Equal(placed.Slots, rev.Value.Slots) || len(placed.Leaving) != len(rev.Value.Leaving):
			r.Stage(putRevision(next))
		}
	}
	r.Stage(checkDoc(service.KindCatalog, sc.op.service, s.Catalog), checkDoc(service.KindDesired, sc.op.service, s.Desired))
	text := fmt.Sprintf("%d wanted: %d added, %d to stop", n, added, left)
	if len(gone) > 0 {
		text += "; lost is host " + strings.Join(slices.Sorted(maps.Keys(gone)), ", ")
	}
	for _, host := range slices.Sorted(maps.Keys(drains)) {
		text += fmt.Sprintf("; host %s: %s", host, w.Drains(host))
	}
	r.Text("%s", text)
	r.SetDetails(details{
		"lost_hosts":     strings.Join(slices.Sorted(maps.Keys(gone)), ", "),
		"draining_hosts": strings.Join(slices.Sorted(maps.Keys(drains)), ", "),
	})
	return nil
}

// cannotPlace has a saga that somebody waits for exist, so that it says why it
// failed. Without one it is tried again at each pass.
func (sc *scaleSaga) cannotPlace(ctx context.Context, r *saga.Run, why error) error {
	asked := sc.op.snapshot().Catalog.Value.ObservedGeneration < r.Record.Generation
	if r.Version() > 0 || !asked || !errors.Is(why, service.ErrNoRoom) {
		return why
	}
	return errors.Join(r.Checkpoint(ctx), why)
}

// placeStands says that what was placed is still what is to be.
func (sc *scaleSaga) placeStands(context.Context, *saga.Run) (bool, error) {
	s, w := sc.op.snapshot(), sc.op.world()
	for _, rev := range s.Serving() {
		if len(rev.Value.OnGone(w)) > 0 || len(rev.Value.Staying(w)) != s.Stands().Instances {
			return false, nil
		}
	}
	return true, nil
}

// toBeReady are the slots that are to stay. What runs on a host that only
// gateways hear answers, and nothing more can be learnt of it.
func toBeReady(rev service.Revision, w *service.World) []service.Slot {
	cutOff := rev.OnCutOff(w)
	return slices.DeleteFunc(slices.Clone(rev.Staying(w)), func(s service.Slot) bool { return slices.Contains(cutOff, s) })
}

func (sc *scaleSaga) placedReady(ctx context.Context, r *saga.Run) error {
	for _, rev := range sc.op.snapshot().Serving() {
		if err := sc.op.awaitFirstReports(ctx, r, rev.Value.Slots); err != nil {
			return err
		}
		w := sc.op.world()
		if err := sc.starter.assign(ctx, r, rev.Value, rev.Value.Lost(w)); err != nil {
			return err
		}
		if err := sc.readiness.awaitReady(ctx, r, toBeReady(rev.Value, w), sc.readiness.judged(rev.Value, 0, true), rev.Value.Template.ReadyDeadline()); err != nil {
			return err
		}
	}
	r.Text("all live for %s", sc.dwell)
	return nil
}

func (sc *scaleSaga) placedStillReady(context.Context, *saga.Run) (bool, error) {
	w := sc.op.world()
	for _, rev := range sc.op.snapshot().Serving() {
		slots := toBeReady(rev.Value, w)
		if n, _ := sc.readiness.judged(rev.Value, 0, true).ready(slots, w); n < len(slots) {
			return false, nil
		}
	}
	return true, nil
}

// recordMet notes the number that is ready, and that what drains is to leave.
func (sc *scaleSaga) recordMet(ctx context.Context, r *saga.Run) error {
	if err := sc.publisher.endHold(ctx, r); err != nil {
		return err
	}
	s, w := sc.op.snapshot(), sc.op.world()
	n := s.Stands().Instances
	for _, rev := range s.Serving() {
		shed := rev.Value.Shed(n, w)
		if len(shed.Leaving) != len(rev.Value.Leaving) || len(shed.AwaitingReplacement) > 0 {
			shed.AwaitingReplacement = nil
			r.Stage(putRevision(service.Doc[service.Revision]{Value: shed, Version: rev.Version}))
		}
	}
	c := s.Catalog
	c.Value.Instances = n
	r.Text("generation %d", r.Record.Generation)
	r.Stage(putCatalog(c), checkDoc(service.KindDesired, sc.op.service, s.Desired))
	return nil
}

func (sc *scaleSaga) stopSurplus(ctx context.Context, r *saga.Run) error {
	stopped := 0
	for _, rev := range sc.op.snapshot().Serving() {
		if len(rev.Value.Leaving) == 0 {
			continue
		}
		left, err := sc.stopper.stopWithdrawn(ctx, r, rev.Value, "it is not wanted there any more")
		if err != nil {
			return err
		}
		stopped += len(rev.Value.Leaving) - len(left.Leaving)
		r.Stage(putRevision(service.Doc[service.Revision]{Value: left, Version: rev.Version}))
	}
	r.Text("%s stopped", plural(stopped, "instance"))
	return nil
}
