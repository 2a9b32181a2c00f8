package controller

import (
	"cmp"
	"context"
	"fmt"

	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/model/routing"
)

// collectSaga stops and retires an unreferenced revision. For a revision that is still in use, it
// stops only the leaving slots.
type collectSaga struct {
	op      *operation
	stopper *stopper
}

func (c *collectSaga) definition() saga.Definition {
	return saga.Definition{
		Kind: service.WorkCollect, Version: 1,
		Steps: []saga.StepDefinition{
			{Name: "stop", Do: c.stopCollected, NoUndo: "what nothing may route to is not started again"},
			{Name: "retire", Do: c.retire, NoUndo: "it is one commit"},
		},
	}
}

func (c *collectSaga) stopCollected(ctx context.Context, r *saga.Run) error {
	s := c.op.snapshot()
	name := r.Record.Subject
	rev := s.Revision(name)
	if !rev.Exists() {
		r.Text("it is gone")
		return nil
	}
	if !s.Catalog.Value.KeepsRunning(name) {
		if why, reached := s.MayRoute(c.op.world()).Revision(name); reached {
			return fmt.Errorf("%s is not stopped: %s", name, why)
		}
		c.stopper.extended = routing.MaxExtension // the planner has already waited for disconnected callers
		if err := c.stopper.stopUnrouted(ctx, r, name, "nothing refers to it"); err != nil {
			return err
		}
		left := len(c.op.snapshot().Revision(name).Value.Leaving)
		text := plural(len(rev.Value.Slots)+len(rev.Value.Leaving)-left, "instance") + " stopped"
		if left > 0 {
			text += fmt.Sprintf(", %d more when their host is back", left)
		}
		r.Text("%s", text)
		r.SetDetails(details{"collected": name})
		return nil
	}
	left, err := c.stopper.stopWithdrawn(ctx, r, rev.Value, "it left the revision")
	if err != nil {
		return err
	}
	rev.Value = left
	r.Stage(putRevision(rev))
	r.Text("what had left it is stopped")
	return nil
}

func (c *collectSaga) retire(_ context.Context, r *saga.Run) error {
	s := c.op.snapshot()
	rev := s.Revision(r.Record.Subject)
	if !rev.Exists() || s.Catalog.Value.KeepsRunning(r.Record.Subject) || s.IsFailedRelease(r.Record.Subject) {
		r.Text("nothing to retire")
		r.SetDetails(nil) // an earlier try of this step may have set them
		return nil
	}
	if rev.Value.State == service.RevisionRetired {
		return nil
	}
	rev.Value.Reason = cmp.Or(rev.Value.Reason, "nothing referred to it")
	rev.Value.State = service.RevisionRetired
	r.Stage(putRevision(rev), checkDoc(service.KindCatalog, c.op.service, s.Catalog))
	r.Text("%s is retired", rev.Value.Name)
	r.SetDetails(details{"collected": rev.Value.Name})
	return nil
}
