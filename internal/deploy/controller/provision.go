package controller

import (
	"context"
	"errors"
	"fmt"

	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
	"github.com/fairlead-platform/fairlead/internal/deploy/workload/service"
)

// provisioner starts existing revisions that are about to receive traffic.
type provisioner struct {
	op        *operation
	readiness *readiness
	starter   *starter
	handover  *handover
}

// ensureCapacity starts each revision in shares that has too few instances to take its traffic, and
// waits until it is ready. It returns the number of revisions started.
func (pr *provisioner) ensureCapacity(ctx context.Context, r *saga.Run, shares []service.TrafficShare) (started int, err error) {
	for _, p := range shares {
		if pr.readiness.hasCapacity(p) {
			continue
		}
		if err := pr.restartRevision(ctx, r, p.Revision); err != nil {
			return started, fmt.Errorf("cannot move traffic to %s: %w", p.Revision, err)
		}
		started++
	}
	return started, nil
}

// restartRevision starts instances of an existing revision and waits until they are ready.
func (pr *provisioner) restartRevision(ctx context.Context, r *saga.Run, name string) error {
	s := pr.op.snapshot()
	rev, n := s.Revision(name), s.EffectiveDesired().Instances
	if !rev.Exists() {
		return fmt.Errorf("revision %s does not exist", name)
	}
	placed, err := evictDisconnected(rev.Value, pr.op.world()).ShrinkEjectedFirst(n, pr.op.world()).Grow(n, pr.op.world())
	if err != nil {
		return err
	}
	// New slots start at once, whereas crashing ones would wait for their restart delay.
	placed = placed.ReplaceSlots(placed.CrashingSlots(pr.op.world()))
	if err := pr.starter.prepare(ctx, r, placed); err != nil {
		if f := (*saga.Failure)(nil); errors.As(err, &f) && r.Version() == 0 {
			return errors.Join(err, r.Checkpoint(ctx)) // save the saga, so that the failure can be recorded
		}
		return err
	}
	if pr.op.exclusive(name) {
		parts, plan, err := desiredRoutes(s, s.TargetLatest())
		if err == nil {
			err = pr.handover.checkConflicts(name, parts)
		}
		if err != nil {
			return err
		}
		if err := pr.handover.stopOldRevisions(ctx, r, name, plan); err != nil {
			return err
		}
		rev = pr.op.snapshot().Revision(name)
	}
	placed.State, placed.Reason = service.RevisionServing, ""
	r.Stage(putRevision(service.Doc[service.Revision]{Value: placed, Version: rev.Version}))
	r.SetText("starting %s for %s", placementText(placed.Slots), name)
	if err := r.Checkpoint(ctx); err != nil {
		return err
	}
	if err := pr.starter.assign(ctx, r, placed, placed.Slots); err != nil {
		return err
	}
	return pr.readiness.awaitReady(ctx, r, placed.Slots, pr.readiness.tracker(placed, 0, true), placed.Template.ReadyDeadline())
}
