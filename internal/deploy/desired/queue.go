package desired

import (
	"context"
	"maps"
	"slices"

	"github.com/fairlead-platform/fairlead/internal/deploy/workload/service"
	"github.com/fairlead-platform/fairlead/internal/platform/audit"
	"github.com/fairlead-platform/fairlead/internal/platform/errcode"
)

// commitWithQueue is like commit, but first claims the volumes and creates the queue that the workload
// begins to use.
func (w *Writer) commitWithQueue(ctx context.Context, c *change) error {
	var before service.Template
	if c.oldState != nil && !c.oldState.Deleted {
		before = c.oldState.Template
	}
	if err := w.claimVolumes(ctx, &c.Tx, c.newState.Service, before, c.newState.Template); err != nil {
		return err
	}
	queue := c.newState.Template.Queue
	if queue == "" || before.Queue == queue {
		return w.commit(ctx, c)
	}
	w.queueUse.RLock()
	defer w.queueUse.RUnlock()
	if err := w.EnsureQueue(audit.Detach(ctx), queue); err != nil {
		return err
	}
	return w.commit(ctx, c)
}

// IfQueueUnused calls remove unless a pool uses the queue. No pool can begin to use it meanwhile.
func (w *Writer) IfQueueUnused(ctx context.Context, queue string, remove func() error) error {
	w.queueUse.Lock()
	defer w.queueUse.Unlock()
	all, err := w.State.Services(ctx)
	if err != nil {
		return err
	}
	for _, name := range slices.Sorted(maps.Keys(all)) {
		if all[name].UsesQueue(queue) {
			return errcode.New(errcode.Conflict, "first run `fairlead pool delete "+name+"`, or deploy it with another --queue",
				"cannot delete queue %s: pool %s uses it", queue, name)
		}
	}
	return remove()
}
