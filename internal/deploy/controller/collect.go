package controller

import (
	"cmp"
	"context"
	"fmt"

	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
)

// revisionCleanupSaga stops the instances of an unused revision, and marks it as retired.
type revisionCleanupSaga struct{ *actions }

func (c *revisionCleanupSaga) definition() saga.Definition {
	return saga.Definition{
		Kind: service.WorkCollect, Version: 1,
		Steps: []saga.StepDefinition{
			{Name: "stop", Do: c.stopUnusedInstances, NoUndoReason: "unused instances need not be restarted"},
			{Name: "retire", Do: c.retire, NoUndoReason: "single atomic commit"},
		},
	}
}

func (c *revisionCleanupSaga) stopUnusedInstances(ctx context.Context, r *saga.Run) error {
	s := c.op.snapshot()
	name := r.Record.Subject
	rev := s.Revision(name)
	if !rev.Exists() {
		r.SetText("the revision no longer exists")
		return nil
	}
	if s.Catalog.Value.KeepsRunning(name) {
		r.SetText("the revision is in use again")
		return nil
	}
	if reason, reached := s.Routing().Reachability(c.op.clusterState()).MayRouteToRevision(name); reached {
		return fmt.Errorf("cannot stop %s: %s", name, reason)
	}
	c.stopper.extensionUsed = routing.MaxGraceExtension // the planner has already waited for disconnected callers
	if err := c.stopper.stopIfUnused(ctx, r, name, "revision no longer in use"); err != nil {
		return err
	}
	left := len(c.op.snapshot().Revision(name).Value.Leaving)
	text := plural(len(rev.Value.Slots)+len(rev.Value.Leaving)-left, "instance") + " stopped"
	if left > 0 {
		text += fmt.Sprintf(", %d more will stop when their hosts reconnect", left)
	}
	r.SetText("%s", text)
	r.SetDetails(details{"collected": name})
	return nil
}

// retire marks the saga's revision as retired. It skips a revision that is still in use, or one that
// failed to deploy and awaits an operator's decision.
func (c *revisionCleanupSaga) retire(_ context.Context, r *saga.Run) error {
	s := c.op.snapshot()
	rev := s.Revision(r.Record.Subject)
	if !rev.Exists() || s.Catalog.Value.KeepsRunning(r.Record.Subject) || s.Operations().IsFailedRelease(r.Record.Subject) {
		r.SetText("nothing to retire")
		r.SetDetails(nil) // an earlier try of this step may have set them
		return nil
	}
	if rev.Value.State == service.RevisionRetired {
		return nil
	}
	rev.Value.Reason = cmp.Or(rev.Value.Reason, "no longer in use")
	rev.Value.State = service.RevisionRetired
	r.Stage(putRevision(rev), requireUnchanged(service.KindCatalog, c.op.service, s.Catalog))
	r.SetText("%s is retired", rev.Value.Name)
	r.SetDetails(details{"collected": rev.Value.Name})
	return nil
}
