package controller

import (
	"context"
	"errors"
	"fmt"

	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
)

// provisioner starts existing revisions that are about to receive traffic.
type provisioner struct {
	op        *operation
	readiness *readiness
	starter   *starter
	handover  *handover
}

// capacityFor starts what of the parts cannot take its share, and waits until
// it can.
func (pr *provisioner) capacityFor(ctx context.Context, r *saga.Run, parts []service.CatalogPart) (started int, err error) {
	for _, p := range parts {
		if pr.readiness.bears(p) {
			continue
		}
		if err := pr.startAgain(ctx, r, p.Revision); err != nil {
			return started, fmt.Errorf("no traffic is moved to %s: %w", p.Revision, err)
		}
		started++
	}
	return started, nil
}

func (pr *provisioner) startAgain(ctx context.Context, r *saga.Run, name string) error {
	s := pr.op.snapshot()
	rev, n := s.Revision(name), s.Stands().Instances
	if !rev.Exists() {
		return fmt.Errorf("revision %s is not there", name)
	}
	placed, err := leaveLost(rev.Value, pr.op.world()).Yield(n, pr.op.world()).Grow(n, pr.op.world())
	if err != nil {
		return err
	}
	// New slots start at once, whereas crashing ones would wait for their restart delay.
	placed = placed.ReplaceSlots(placed.CrashingSlots(pr.op.world()))
	if err := pr.starter.prepare(ctx, r, placed); err != nil {
		if f := (*saga.Failure)(nil); errors.As(err, &f) && r.Version() == 0 {
			return errors.Join(err, r.Checkpoint(ctx)) // the failure needs a record to end in
		}
		return err
	}
	if pr.op.exclusive(name) {
		parts, plan, err := desiredRoutes(s, s.LatestAfter())
		if err == nil {
			err = pr.handover.mayRun(name, parts)
		}
		if err != nil {
			return err
		}
		if err := pr.handover.giveWay(ctx, r, name, plan); err != nil {
			return err
		}
		rev = pr.op.snapshot().Revision(name)
	}
	placed.State, placed.Reason = service.RevisionServing, ""
	r.Stage(putRevision(service.Doc[service.Revision]{Value: placed, Version: rev.Version}))
	r.Text("%s of %s", spread(placed.Slots), name)
	if err := r.Checkpoint(ctx); err != nil {
		return err
	}
	if err := pr.starter.assign(ctx, r, placed, placed.Slots); err != nil {
		return err
	}
	return pr.readiness.awaitReady(ctx, r, placed.Slots, pr.readiness.judged(placed, 0, true), placed.Template.ReadyDeadline())
}
