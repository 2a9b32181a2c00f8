package sqlite

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/fairlead-platform/fairlead/internal/platform/store"
	"github.com/fairlead-platform/fairlead/internal/platform/store/queue"
)

// Apply commits the transaction a. It returns store.ErrUnknown only if one of these interrupts the
// commit: ctx is done; the disk fails and the database cannot be reopened; or the files are removed
// (also store.ErrGone). Retries may return it too, until the outcome can be looked up.
func (s *Store) Apply(ctx context.Context, a store.Apply) (store.Result, error) {
	return s.queue.Apply(ctx, a)
}

// runWriter commits batches until the queue is closed.
func (s *Store) runWriter() {
	defer close(s.writerDone)
	idle := time.NewTicker(checkInterval)
	defer idle.Stop()
	for {
		batch, closed := s.queue.NextBatch(idle.C)
		if closed {
			return
		}
		if err := s.checkFiles(); err != nil {
			s.failBatch(batch, err)
		} else if len(batch) > 0 {
			s.writeBatch(batch)
		} else {
			s.detectExternalWrites()
		}
		s.inDoubt.AddAbandoned(batch)
	}
}

// writeBatch commits the batch in one transaction. If the disk is full, it frees the disk space that
// the store reserved for this case and retries once.
func (s *Store) writeBatch(batch []*queue.Request) {
	if s.needsReopen {
		if err := s.reopen(); err != nil {
			s.failBatch(batch, err)
			return
		}
	}
	if s.ballast.restore() {
		s.options.Log.Info("the store's disk has free space again", "path", s.options.Path)
	}
	err := s.tryBatch(batch)
	if errors.Is(err, store.ErrFull) && !s.ballast.full.Load() {
		s.options.Log.Error("the store's disk is full; only deletes and essential writes are accepted until space is freed", "path", s.options.Path, "ballast_freed", s.ballast.release())
		err = s.tryBatch(batch)
	}
	var failed *commitError
	switch {
	case errors.As(err, &failed):
		s.resolveInDoubt(batch, failed)
	case err != nil:
		s.failBatch(batch, err)
	}
}

// failBatch fails every request of a batch that wrote nothing. A request whose earlier attempt may
// have been committed gets store.ErrUnknown again.
func (s *Store) failBatch(batch []*queue.Request, cause error) {
	for _, r := range batch {
		if s.inDoubt[r.Apply.ID] {
			s.failInDoubt(r, cause)
			continue
		}
		s.failUnwritten(r, cause)
	}
}

// failUnwritten fails a request that is known to have written nothing.
func (s *Store) failUnwritten(r *queue.Request, cause error) {
	s.failRequest(r, fmt.Errorf("%w; nothing was written", s.withAdvice(cause)))
}

// failInDoubt fails a request that may have been committed.
func (s *Store) failInDoubt(r *queue.Request, cause error) {
	s.inDoubt.Add(r.Apply.ID)
	s.failRequest(r, fmt.Errorf("%w: %w", store.ErrUnknown, s.withAdvice(cause)))
}

// failRequest completes r with err. It logs the request's ID instead of adding it to the error.
func (s *Store) failRequest(r *queue.Request, err error) {
	s.options.Log.Debug("store write failed", "apply", r.Apply.ID, "error", err)
	r.Complete(store.Result{}, err)
}

// commitError reports a failed COMMIT, whose writes may still have reached the disk.
type commitError struct{ cause error }

func (e *commitError) Error() string { return "commit failed: " + e.cause.Error() }
func (e *commitError) Unwrap() error { return e.cause }

// tryBatch runs the batch in one transaction and completes its requests. On error no request is
// completed, and nothing was written unless the error is a commitError.
func (s *Store) tryBatch(batch []*queue.Request) error {
	responses, err := s.transact(batch)
	if _, ok := errors.AsType[*commitError](err); ok {
		return err
	}
	if err != nil {
		return diagnoseError(s.options.Path, err)
	}
	lost := s.goneError()
	for i, r := range batch {
		if responses[i].err == nil && lost != nil {
			s.failInDoubt(r, lost)
			continue
		}
		delete(s.inDoubt, r.Apply.ID) // the outcome is now known
		r.Complete(responses[i].result, responses[i].err)
	}
	return nil
}

// transact runs the batch in one SQL transaction and returns one response per request.
func (s *Store) transact(batch []*queue.Request) ([]applyResponse, error) {
	ctx := context.Background() // one caller must not cancel the whole batch
	e := s.engine
	if err := e.exec(ctx, "BEGIN IMMEDIATE"); err != nil {
		return nil, err
	}
	t := &transaction{statements: &e.apply, ctx: ctx, state: s.state, now: s.options.Now().UnixMilli()}
	responses, err := s.applyAll(t, batch)
	if err == nil && len(t.commits) > 0 {
		err = t.finish(s.options)
	}
	if err != nil || len(t.commits) == 0 {
		e.rollback(ctx)
		return responses, err
	}
	if err := s.commit(ctx, e); err != nil {
		return nil, err
	}
	s.state = t.state
	s.trackWALGrowth(t.commits)
	if s.checkFiles() == nil { // never publish a commit to a removed file
		if !s.feed.Append(t.commits[0].Sequence-1, t.commits) {
			s.feed.Reset(t.state.sequence)
		}
	}
	return responses, nil
}

// commit executes COMMIT. A full disk guarantees that nothing was written. Any other failure is a
// commitError, because the WAL may contain the whole commit.
func (s *Store) commit(ctx context.Context, e *engine) error {
	err := e.exec(ctx, "COMMIT")
	if err == nil {
		return nil
	}
	e.rollback(ctx)
	if err := classifyError(err); errors.Is(err, store.ErrFull) {
		return err
	}
	return &commitError{cause: err}
}

type applyResponse struct {
	result store.Result
	err    error
}

// applyAll applies each request within t. A conflict fails only its own request, but a database error
// fails the batch.
func (s *Store) applyAll(t *transaction, batch []*queue.Request) ([]applyResponse, error) {
	responses := make([]applyResponse, len(batch))
	for i, r := range batch {
		result, err := t.apply(r, s.ballast.full.Load())
		if errors.Is(err, errSpaceReserved) {
			err = fmt.Errorf("%w; nothing was written", s.withAdvice(store.ErrFull))
		} else if err != nil && store.AsConflict(err) == nil && !errors.Is(err, store.ErrInvalid) {
			return nil, err
		}
		responses[i] = applyResponse{result: result, err: err}
	}
	return responses, nil
}

var errSpaceReserved = errors.New("the remaining disk space is reserved for deletes and essential writes")

// resolveInDoubt finds out whether batch was written despite a failed COMMIT, by reopening the
// database and looking up each request's ID. If that also fails, the requests get store.ErrUnknown.
func (s *Store) resolveInDoubt(batch []*queue.Request, failed *commitError) {
	cause := diagnoseError(s.options.Path, failed.cause)
	s.needsReopen = true
	s.options.Log.Error("a commit failed; reopening the store to check whether it was written", "path", s.options.Path, "error", cause)
	err := s.reopen()
	if err != nil {
		for _, r := range batch {
			s.failInDoubt(r, fmt.Errorf("%w (recovery failed: %w)", cause, err))
		}
		return
	}
	t := &transaction{statements: &s.engine.apply, ctx: context.Background()}
	for _, r := range batch {
		s.resolveRequest(t, r, cause)
	}
}

// resolveRequest handles r after a COMMIT failed with cause. It looks r up through t, and reports
// success to r's caller if the write nevertheless reached the disk, or an error otherwise.
func (s *Store) resolveRequest(t *transaction, r *queue.Request, cause error) {
	result, found, err := t.findApplied(r)
	if err == nil && found {
		err = s.checkFiles()
	}
	if err != nil && !errors.Is(err, store.ErrInvalid) {
		s.failInDoubt(r, fmt.Errorf("%w (recovery failed: %w)", cause, err))
		return
	}
	delete(s.inDoubt, r.Apply.ID)
	if !found {
		s.failUnwritten(r, cause)
		return
	}
	r.Complete(result, err)
}

// reopen replaces the database connections. It commits a write before allowing reads, so that all
// visible data is durable. If the disk is not writable, the old connections keep serving reads.
func (s *Store) reopen() error {
	if err := s.checkFiles(); err != nil {
		return err
	}
	err := classifyError(probeWrite(s.options.Path))
	if errors.Is(err, store.ErrFull) {
		s.ballast.release()
	} else if err != nil {
		return err
	}
	s.engineMu.Lock()
	defer s.engineMu.Unlock()
	if s.engine != nil {
		// This engine has already failed.
		_ = s.engine.close()
		s.engine = nil
		s.files.wal = nil
	}
	e, p, err := s.openEngine()
	if err != nil {
		return err
	}
	err = e.exec(context.Background(), "UPDATE head SET recoveries = recoveries + 1")
	if err == nil && p.incarnation != s.incarnation {
		err = fmt.Errorf("the database was replaced (new ID %s)", p.incarnation)
	}
	if err != nil {
		s.files.wal = nil
		return errors.Join(diagnoseError(s.options.Path, err), e.close())
	}
	s.engine, s.state, s.needsReopen = e, p, false
	s.feed.Reset(p.sequence)
	return nil
}
