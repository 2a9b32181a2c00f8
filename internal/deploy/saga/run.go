package saga

import (
	"context"
	"fmt"
)

// Run is a saga in execution. It is not safe for concurrent use.
type Run struct {
	// Record is the current progress. Steps update it through the methods of Run.
	Record  Record
	version uint64 // of Record in the journal; zero before the first save
	staged  []any  // writes to commit with the next save
	step    int    // index of the current step
	engine  *Engine
}

// SetText sets the human-readable result of the current step. It is persisted by the next save.
func (r *Run) SetText(format string, args ...any) {
	r.Record.Steps[r.step].Text = fmt.Sprintf(format, args...)
}

// SetDetails replaces the machine-readable results of the current step.
func (r *Run) SetDetails(details map[string]string) { r.Record.Steps[r.step].Details = details }

// Stage queues store writes, which are committed atomically with the saga's record at its next save.
func (r *Run) Stage(writes ...any) { r.staged = append(r.staged, writes...) }

// SetEffect notes a side effect of this attempt in Record.Effects. The next save persists it.
func (r *Run) SetEffect(name, value string) {
	if r.Record.Effects == nil {
		r.Record.Effects = map[string]string{}
	}
	r.Record.Effects[name] = value
}

// Checkpoint commits the record and the staged writes in the middle of a step.
func (r *Run) Checkpoint(ctx context.Context) error { return r.engine.save(ctx, r) }

// Interrupted returns an error wrapping ErrSuperseded or ErrAborted if the run must stop.
func (r *Run) Interrupted() error {
	if r.engine.Interrupt == nil {
		return nil
	}
	return r.engine.Interrupt(r.Record)
}

// Version returns the record's version in the journal, or zero before the first save.
func (r *Run) Version() uint64 { return r.version }
