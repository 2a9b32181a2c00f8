package desired

import (
	"context"
	"slices"

	"github.com/fairlead-platform/fairlead/internal/schema/preview"
	"github.com/fairlead-platform/fairlead/internal/store/records"
)

// checkPreviews applies [preview.Check]. Every change of a template passes through it, whichever command makes it.
func (w *Writer) checkPreviews(ctx context.Context, requested preview.Workload) error {
	all, err := records.List(ctx, w.Store, preview.Kind, "")
	if err != nil {
		return err
	}
	return preview.Check(all, requested)
}

// checkPreviewsOf is checkPreviews for a change of a service or pool.
func (w *Writer) checkPreviewsOf(ctx context.Context, c *change) error {
	d := c.newState
	keepsItsReach := !c.changesTemplate() && slices.Equal(c.oldState.HostNames, d.HostNames)
	if d.Deleted || keepsItsReach {
		return nil
	}
	return w.checkPreviews(ctx, preview.Workload{Name: d.Service, Template: d.Template, HostNames: d.HostNames})
}
