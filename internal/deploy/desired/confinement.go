package desired

import (
	"context"

	"github.com/fairlead-platform/fairlead/internal/deploy/placement"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

// changesTemplate reports whether c creates the service, or gives it another template.
func (c *change) changesTemplate() bool {
	return c.oldState == nil || c.oldState.Deleted || !c.oldState.Template.Equal(c.newState.Template)
}

// checkConfinement refuses a new template that would wait forever for a host that isolates it or enforces its limits.
func (w *Writer) checkConfinement(ctx context.Context, t workload.Template, user workload.UserNumber) error {
	if !user.NeedsIsolation && !t.Limited() {
		return nil
	}
	cs, err := w.State.ClusterState(ctx)
	if err != nil {
		return err
	}
	if user.NeedsIsolation {
		if err := placement.CheckIsolation(cs, t); err != nil {
			return err
		}
	}
	return placement.CheckLimits(cs, t)
}
