package desired

import (
	"context"
	"fmt"

	"github.com/fairlead-platform/fairlead/internal/deploy/planner"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/alert"
)

// Limits of the description of a change, which is stored with the desired state.
const (
	maxDiffFields = 16
	maxDiffValue  = 120 // characters
)

// describe completes the record of the change that c makes.
func (w *Writer) describe(c *change) {
	record := c.newState.LastChange()
	if record == nil {
		return
	}
	record.Summary = c.action
	if w.Diff == nil || c.oldState == nil || c.oldState.Deleted {
		return
	}
	diff := w.Diff(*c.oldState, c.newState)
	if more := len(diff) - maxDiffFields; more > 0 {
		diff = append(diff[:maxDiffFields], service.FieldChange{Field: "...", After: fmt.Sprintf("%d more settings", more)})
	}
	for i := range diff {
		diff[i].Before, diff[i].After = shorten(diff[i].Before), shorten(diff[i].After)
	}
	record.Diff = diff
}

func shorten(value string) string {
	if runes := []rune(value); len(runes) > maxDiffValue {
		return string(runes[:maxDiffValue]) + "..."
	}
	return value
}

// preview lists the operations that would bring a service to the desired state d.
func (w *Writer) preview(ctx context.Context, d service.Desired) (alert.List, error) {
	s, cs, err := w.State.Snapshot(ctx, d.Service)
	if err != nil {
		return nil, err
	}
	s.Desired.Value, s.DesiredDigest = d, d.Template.Digest(w.Store.Incarnation())
	return planner.Preview(s, cs), nil
}
