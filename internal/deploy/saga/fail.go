package saga

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"
)

// Values of Step.State.
const (
	stepRunning = "running"
	stepDone    = "done"
	stepFailed  = "failed"
)

// Bounds of the delay between attempts, which doubles after each failure.
const (
	initialBackoff = 30 * time.Second
	maxBackoff     = 10 * time.Minute
	// initialUndoBackoff is short, because a service may be down until its attempt is undone.
	initialUndoBackoff = 2 * time.Second
)

// maxContinued is how often a run continues at once after an error without a code, which may be transient.
const maxContinued = 2

// failAttempt records a failed attempt and undoes it. The undo runs even if the record cannot be saved.
func (e *Engine) failAttempt(ctx context.Context, d Definition, r *Run, cause error) (Record, error) {
	r.staged = nil // discard the failed step's writes
	if ctx.Err() != nil {
		return r.Record, ctx.Err()
	}
	if r.version == 0 {
		return r.Record, cause
	}
	// If the stored record has changed, it takes precedence and this run must not undo anything.
	if stored, version, err := e.Journal.Load(ctx, r.Record.ID); err == nil && version != r.version {
		return stored, fmt.Errorf("operation %s was modified by another writer: %w", r.Record.ID, cause)
	}
	r.recordFailure(cause)
	r.Record.State = Compensating
	saveErr := e.save(ctx, r)
	ok, postponed := r.canContinue(ctx, d)
	switch {
	case !ok || r.Record.Code != CodePlatformError:
	case errors.Is(cause, context.DeadlineExceeded): // the undo would get no answer either
		postponed = cause
	case r.continued < maxContinued:
		r.continued++
		return e.continueAttempt(ctx, d, r)
	}
	return e.compensate(ctx, d, r, cause, postponed, saveErr)
}

// canContinue calls d.CanContinue if the failed attempt is to be retried.
func (r *Run) canContinue(ctx context.Context, d Definition) (bool, error) {
	if d.CanContinue == nil || r.Record.Code == "" || d.isPermanent(r.Record.Code) || r.Interrupted() != nil {
		return false, nil
	}
	return d.CanContinue(ctx, r)
}

func (d Definition) isPermanent(code Code) bool {
	return d.IsPermanentFailure != nil && d.IsPermanentFailure(code)
}

// continueAttempt resumes a failed attempt instead of undoing it. The backoff is kept, in case it fails again.
func (e *Engine) continueAttempt(ctx context.Context, d Definition, r *Run) (Record, error) {
	failed, rec := r.Record.clone(), &r.Record
	rec.State, rec.RetryAt = Running, time.Time{}
	rec.Error, rec.Code, rec.FailedStep, rec.LastLines = "", "", "", nil
	delete(rec.Effects, "undo")
	if err := e.save(ctx, r); err != nil {
		return failed, fmt.Errorf("cannot resume operation %s: %w", rec.ID, err)
	}
	return e.runAttempt(ctx, d, r)
}

func (r *Run) recordFailure(cause error) {
	rec := &r.Record
	rec.Error, rec.FailedStep, rec.LastLines = cause.Error(), rec.CurrentStep(), nil
	if i := r.nextStep(); i < len(rec.Steps) {
		rec.Steps[i].State, rec.Steps[i].Text, rec.Steps[i].Waiting = stepFailed, rec.Error, ""
	}
	var f *Failure
	switch {
	case errors.Is(cause, ErrSuperseded), errors.Is(cause, ErrAborted):
		rec.Code = ""
	case errors.As(cause, &f):
		rec.Code, rec.LastLines = f.Code, f.LastLines
	default:
		rec.Code = CodePlatformError
	}
}

// compensate undoes the steps in reverse order, stopping at the first error, and saves the result.
// cause is why the attempt failed. If undoErr is set, it is why nothing may be undone yet. saveErr is the
// error, if any, from recording the failure.
func (e *Engine) compensate(ctx context.Context, d Definition, r *Run, cause, undoErr, saveErr error) (Record, error) {
	if i := r.Interrupted(); i != nil {
		cause = i // superseded or aborted since the failure
		r.Record.Error = i.Error()
	}
	if undoErr == nil {
		undoErr = e.undoSteps(ctx, d, r)
	}
	if ctx.Err() != nil {
		return r.Record, ctx.Err()
	}
	r.finishAttempt(e, d, cause, undoErr)
	if err := e.save(ctx, r); err != nil {
		return r.Record, fmt.Errorf("cannot record the result of operation %s: %w", r.Record.ID, errors.Join(err, saveErr, cause))
	}
	if undoErr != nil {
		return r.Record, fmt.Errorf("cleanup of operation %s failed: %w", r.Record.ID, undoErr)
	}
	return r.Record, nil
}

func (e *Engine) undoSteps(ctx context.Context, d Definition, r *Run) error {
	for i, s := range slices.Backward(d.Steps) {
		if s.Undo == nil {
			continue
		}
		r.step = i
		if err := r.repeatIfStale(func() error { return s.Undo(ctx, r) }); err != nil {
			return fmt.Errorf("cannot undo step %s: %w", s.Name, err)
		}
	}
	return nil
}

// finishAttempt schedules a retry or finishes the saga, given why it failed and any undo error.
func (r *Run) finishAttempt(e *Engine, d Definition, cause, undoErr error) {
	rec := &r.Record
	now := e.Now()
	switch {
	case undoErr != nil:
		if rec.State = Compensating; rec.Effects["undo"] == "" {
			rec.Backoff = 0
		}
		r.SetEffect("undo", undoErr.Error())
		r.scheduleRetry(now, initialUndoBackoff)
		return
	case errors.Is(cause, ErrSuperseded):
		rec.State, rec.Ended = Superseded, now
	case errors.Is(cause, ErrAborted), d.isPermanent(rec.Code):
		rec.State, rec.Ended = Failed, now
	default:
		rec.State = Waiting
		r.scheduleRetry(now, initialBackoff)
	}
	delete(rec.Effects, "undo")
	if rec.State != Waiting {
		rec.RetryAt, rec.Backoff = time.Time{}, 0
	}
	if d.OnFailure != nil {
		d.OnFailure(r, rec.State)
	}
}

func (r *Run) scheduleRetry(now time.Time, minDelay time.Duration) {
	r.Record.Backoff = max(min(2*r.Record.Backoff, maxBackoff), minDelay)
	r.Record.RetryAt = now.Add(r.Record.Backoff)
}
