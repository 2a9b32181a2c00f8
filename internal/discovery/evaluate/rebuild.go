package evaluate

import (
	"cmp"
	"slices"

	"github.com/fairlead-platform/fairlead/internal/discovery/eligibility"
	"github.com/fairlead-platform/fairlead/internal/discovery/evidence"
	"github.com/fairlead-platform/fairlead/internal/discovery/registry"
)

// Rebuild adds the registry's instances with their last recorded states and replays the later ticks.
// With all ticks, this reproduces the previous verdicts. If the newest were lost, the recorded
// verdicts apply until new evidence arrives.
func Rebuild(e *Evaluator, rows []registry.Instance, recorded map[uint32]*eligibility.State, ticks []evidence.Tick) {
	slices.SortFunc(ticks, func(a, b evidence.Tick) int { return cmp.Compare(a.Number, b.Number) })
	for _, row := range rows {
		e.SetInstance(row, recorded[row.Handle])
	}
	for _, t := range ticks {
		e.Advance(t)
	}
}
