package saga

import (
	"context"
	"errors"
	"fmt"
	"time"
)

// Journal stores saga records. Its methods are called by one goroutine per saga.
type Journal interface {
	// Save atomically commits r and the staged writes if the stored record has the given version, and
	// returns the new version. Version zero requires that the record does not exist.
	Save(ctx context.Context, r Record, version uint64, staged []any) (uint64, error)
	// Load returns the stored record and its version, which is zero if the record does not exist.
	Load(ctx context.Context, id string) (Record, uint64, error)
}

// Engine runs sagas. Its fields must not change after first use.
type Engine struct {
	Journal Journal
	// Now supplies the time for timestamps and step durations.
	Now func() time.Time
	// Interrupt, if set, is polled while a saga runs. It cancels the saga by returning an error.
	Interrupt func(Record) error
	// PauseReason, if set, returns a non-empty reason to pause the run before its current step. The
	// first step of a new saga is never paused.
	PauseReason func(Record) string
}

// Drive runs a saga until it finishes, pauses or fails an attempt, and returns the updated record.
// version is rec's version in the journal, or zero for a new saga. The error is:
//
//   - nil if the saga finished or awaits a retry (see State), is paused (see PauseReason) or is Suspended;
//   - ErrParked, wrapped, if this build cannot run the saga;
//   - ctx's error if ctx is done; nothing is undone, and a later call resumes the saga;
//   - another error if the result could not be saved or the undo failed (State is Compensating).
func (e *Engine) Drive(ctx context.Context, d Definition, rec Record, version uint64) (Record, error) {
	if err := d.CheckCompatible(rec); err != nil {
		return rec, err
	}
	// Clone the record, because the caller's copy may be shared.
	r := &Run{Record: rec.clone(), version: version, engine: e}
	if d = d.forRecord(rec); rec.Suspended {
		r.Record.Suspended, r.suspendedVersion = false, version
	}
	switch rec.State {
	case Running, Waiting:
		return e.runAttempt(ctx, d, r)
	case Compensating:
		ok, err := r.canContinue(ctx, d)
		if ok {
			return e.continueAttempt(ctx, d, r)
		}
		return e.compensate(ctx, d, r, errors.New(rec.Error), err, nil)
	case Parked:
		return rec, fmt.Errorf("%w: operation %s: %s", ErrParked, rec.ID, rec.Error)
	}
	return rec, nil
}

// runAttempt runs the remaining steps and returns the updated record. A failure undoes all steps.
func (e *Engine) runAttempt(ctx context.Context, d Definition, r *Run) (Record, error) {
	// An interrupted saga is undone without being resumed.
	if err := r.Interrupted(); err != nil {
		return e.failAttempt(ctx, d, r, err)
	}
	if r.version > 0 {
		if err := e.resume(ctx, d, r); errors.Is(err, ErrStale) {
			return r.Record, err // nothing failed, so the caller may resume the stored record again
		} else if err != nil {
			return e.failAttempt(ctx, d, r, err)
		}
	} else {
		r.Record.Started = e.Now()
	}
	for r.step = range d.Steps {
		if r.Record.Steps[r.step].State == stepDone {
			continue
		}
		if paused, err := e.checkPaused(ctx, r); paused || err != nil {
			return r.Record, err
		}
		if err := r.repeatIfStale(func() error { return e.runStep(ctx, d, r) }); errors.Is(err, ErrSuspended) {
			return r.Record, nil
		} else if err != nil {
			return e.failAttempt(ctx, d, r, err)
		}
	}
	return r.Record, nil
}

// checkPaused reports whether the run must pause before the current step, and saves the reason.
func (e *Engine) checkPaused(ctx context.Context, r *Run) (bool, error) {
	if e.PauseReason == nil || r.version == 0 || r.Interrupted() != nil {
		return false, nil
	}
	reason := e.PauseReason(r.Record)
	recorded := r.Record.PauseReason
	r.Record.PauseReason = reason
	if reason == "" || reason == recorded {
		return reason != "", nil
	}
	if err := e.save(ctx, r); err != nil {
		return true, fmt.Errorf("cannot record that operation %s is paused: %w", r.Record.ID, err)
	}
	return true, nil
}

// maxStaleAttempts is how many times an action is tried if its writes keep conflicting (ErrStale).
const maxStaleAttempts = 10

// repeatIfStale calls action again, without the writes that it staged, while it loses to another writer.
func (r *Run) repeatIfStale(action func() error) error {
	var err error
	for range maxStaleAttempts {
		if err = action(); !errors.Is(err, ErrStale) {
			return err
		}
		r.staged = nil
	}
	return err
}

// runStep runs the current step, then records its completion and the start of the next step in one
// commit.
func (e *Engine) runStep(ctx context.Context, d Definition, r *Run) error {
	if err := r.Interrupted(); err != nil {
		return err
	}
	e.markStepRunning(&r.Record.Steps[r.step])
	if err := d.Steps[r.step].Do(ctx, r); err != nil {
		return err
	}
	if err := ctx.Err(); err != nil {
		return err
	}
	before := r.Record.clone()
	r.completeStep(e)
	if d.Steps[r.step].DeferSave && len(r.staged) == 0 && r.Record.State == Running {
		return nil
	}
	if err := e.save(ctx, r); err != nil {
		r.Record = before
		return fmt.Errorf("cannot record step %s: %w", before.Steps[r.step].Name, err)
	}
	return nil
}

// completeStep marks the current step as done, then starts the next step or finishes the saga.
func (r *Run) completeStep(e *Engine) {
	rec, now := &r.Record, e.Now()
	s := &rec.Steps[r.step]
	s.State, s.Took, s.Waiting = stepDone, now.Sub(s.Started), ""
	if r.step+1 < len(rec.Steps) {
		e.markStepRunning(&rec.Steps[r.step+1])
		return
	}
	rec.State, rec.Ended = Done, now
	rec.Error, rec.Code, rec.FailedStep, rec.LastLines = "", "", "", nil
	rec.RetryAt, rec.Backoff = time.Time{}, 0
}

func (e *Engine) markStepRunning(s *Step) {
	if s.State != stepRunning || s.Started.IsZero() {
		*s = Step{Name: s.Name, State: stepRunning, Started: e.Now()}
	}
}

// resume prepares a saga loaded from the store to run again. If it was waiting to retry, it starts a
// new attempt. If the effect of a completed step has been lost, the saga goes back to that step.
func (e *Engine) resume(ctx context.Context, d Definition, r *Run) error {
	newAttempt := r.Record.State == Waiting
	if newAttempt {
		r.Record.State = Running
		r.Record.Attempt++
		r.Record.RetryAt = time.Time{}
		r.Record.Effects = nil
	}
	if d.Resume != nil {
		if err := d.Resume(ctx, r); err != nil {
			return err
		}
	}
	rewound, err := e.rewind(ctx, d, r)
	if err != nil {
		return err
	}
	if !newAttempt && !rewound {
		return nil
	}
	if i := r.nextStep(); i < len(r.Record.Steps) {
		e.markStepRunning(&r.Record.Steps[i])
	}
	return e.save(ctx, r)
}

// rewind finds the first completed step whose effect is no longer in place, and marks it and all
// later steps to run again. It reports whether there was such a step.
func (e *Engine) rewind(ctx context.Context, d Definition, r *Run) (bool, error) {
	n := r.nextStep()
	for i := range n {
		verify := d.Steps[i].Verify
		if verify == nil {
			continue
		}
		r.step = i
		ok, err := verify(ctx, r)
		if err != nil {
			return false, fmt.Errorf("cannot verify step %s: %w", d.Steps[i].Name, err)
		}
		if !ok {
			for j := i; j < len(r.Record.Steps); j++ {
				r.Record.Steps[j] = Step{Name: d.Steps[j].Name}
			}
			return true, nil
		}
	}
	// Reset the step that failed in the previous attempt.
	for j := n; j < len(r.Record.Steps); j++ {
		if r.Record.Steps[j].State == stepFailed {
			r.Record.Steps[j] = Step{Name: d.Steps[j].Name}
		}
	}
	return false, nil
}

// nextStep returns the index of the first step that is not done.
func (r *Run) nextStep() int {
	for i, s := range r.Record.Steps {
		if s.State != stepDone {
			return i
		}
	}
	return len(r.Record.Steps)
}

// save commits the record together with the staged writes.
func (e *Engine) save(ctx context.Context, r *Run) error {
	v, err := e.Journal.Save(ctx, r.Record.clone(), r.version, r.staged)
	if err != nil {
		return err
	}
	r.version, r.staged = v, nil
	return nil
}

// Run is a saga in execution. It is not safe for concurrent use.
type Run struct {
	// Record is the current progress. Steps update it through the methods of Run.
	Record  Record
	version uint64 // of Record in the journal; zero before the first save
	staged  []any  // writes to commit with the next save
	step    int    // index of the current step
	engine  *Engine
	// suspendedVersion is the version from which the run was resumed, if that record was suspended.
	suspendedVersion uint64
	continued        int // see maxContinued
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

// Checkpoint commits the record, the staged writes and the given ones in the middle of a step.
func (r *Run) Checkpoint(ctx context.Context, writes ...any) error {
	r.Stage(writes...)
	return r.engine.save(ctx, r)
}

// Suspend records that the current step waits for what text describes. The step must return the result, which
// ends the run without undoing anything. The step runs again when the saga is next driven.
func (r *Run) Suspend(ctx context.Context, text string) error { return r.suspend(ctx, text, "") }

// SuspendWaiting is like Suspend, but sets [Step.Waiting].
func (r *Run) SuspendWaiting(ctx context.Context, text string) error {
	r.Record.Backoff = 0 // a new leader would let it pass first
	return r.suspend(ctx, r.Record.Steps[r.step].Text, text)
}

// SetWaiting saves [Step.Waiting], if it has changed.
func (r *Run) SetWaiting(ctx context.Context, text string) error {
	if r.Record.Steps[r.step].Waiting == text {
		return nil
	}
	r.Record.Steps[r.step].Waiting = text
	return r.Checkpoint(ctx)
}

func (r *Run) suspend(ctx context.Context, text, waiting string) error {
	s := &r.Record.Steps[r.step]
	unchanged := r.version > 0 && r.version == r.suspendedVersion && s.Text == text && s.Waiting == waiting && len(r.staged) == 0
	r.Record.Suspended, s.Text, s.Waiting = true, text, waiting
	if !unchanged {
		if err := r.Checkpoint(ctx); err != nil {
			r.Record.Suspended = false
			return err
		}
	}
	return ErrSuspended
}

// Interrupted returns an error wrapping ErrSuperseded or ErrAborted if the run must stop.
func (r *Run) Interrupted() error {
	if r.engine.Interrupt == nil {
		return nil
	}
	return r.engine.Interrupt(r.Record)
}

// Version returns the record's version in the journal, or zero before the first save.
func (r *Run) Version() uint64 { return r.version }
