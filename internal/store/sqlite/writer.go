package sqlite

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/notify"
	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/internal/store/commitlog"
)

// Apply commits txn. It returns store.ErrUnknown if cancellation, a disk failure or removal of the
// store's files leaves the commit unconfirmed. Retries may also return that error.
func (s *Store) Apply(ctx context.Context, txn store.Transaction) (store.Result, error) {
	return s.queue.Apply(ctx, txn)
}

// runWriter commits batches until the queue is closed.
func (s *Store) runWriter() {
	defer close(s.writerDone)
	idle := time.NewTicker(fileCheckInterval)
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
			s.restoreReserve()
			s.detectExternalWrites()
			s.shrink()
		}
		s.inDoubt.AddAbandoned(batch)
	}
}

// writeBatch commits the batch in one transaction. If the disk is full, it uses the disk space that
// the store reserved for this case and retries.
func (s *Store) writeBatch(batch []*commitlog.Request) {
	if s.needsReopen {
		if err := s.reopen(); err != nil {
			s.failBatch(batch, err)
			return
		}
	}
	s.restoreReserve()
	err := s.tryBatch(batch)
	if errors.Is(err, store.ErrFull) && !s.reserve.diskFull.Load() {
		s.options.Log.Error("the store's disk is full; only deletes and essential writes are accepted until space is freed", "path", s.options.Path)
		s.useReserve()
		err = s.tryBatch(batch)
	}
	if errors.Is(err, store.ErrFull) && s.checkpoint() == nil { // the log can now be overwritten
		err = s.tryBatch(batch)
	}
	if errors.Is(err, store.ErrFull) {
		s.reserve.usedUp.Store(true)
	}
	var failed *commitError
	switch {
	case errors.As(err, &failed):
		s.resolveInDoubt(batch, failed)
	case err != nil:
		s.failBatch(batch, err)
	}
}

// restoreReserve tries to reserve disk space again after the disk was full.
func (s *Store) restoreReserve() {
	if s.DiskFull() && s.reserve.allocate() == nil {
		s.options.Log.Info("the store's disk has free space again", "path", s.options.Path)
	}
}

// failBatch fails every request of a batch that wrote nothing. A retry of a request that may already
// have been committed fails with store.ErrUnknown.
func (s *Store) failBatch(batch []*commitlog.Request, cause error) {
	for _, r := range batch {
		if s.inDoubt[r.Txn.ID] {
			s.failInDoubt(r, cause)
			continue
		}
		s.failUnwritten(r, cause)
	}
}

// failUnwritten fails a request that is known to have written nothing.
func (s *Store) failUnwritten(r *commitlog.Request, cause error) {
	s.failRequest(r, fmt.Errorf("%w; nothing was written", s.withAdvice(cause)))
}

// failInDoubt fails a request that may have been committed.
func (s *Store) failInDoubt(r *commitlog.Request, cause error) {
	s.inDoubt.Add(r.Txn.ID)
	s.failRequest(r, fmt.Errorf("%w: %w", store.ErrUnknown, s.withAdvice(cause)))
}

// failRequest logs the failure and completes r with err.
func (s *Store) failRequest(r *commitlog.Request, err error) {
	s.options.Log.Debug("store write failed", "apply", r.Txn.ID, "error", err)
	r.Complete(store.Result{}, err)
}

// commitError reports a failed COMMIT, whose writes may still have reached the disk.
type commitError struct{ cause error }

func (e *commitError) Error() string { return "commit failed: " + e.cause.Error() }
func (e *commitError) Unwrap() error { return e.cause }

// tryBatch runs the batch in one transaction and completes its requests. On error no request is
// completed, and nothing was written unless the error is a commitError.
func (s *Store) tryBatch(batch []*commitlog.Request) error {
	responses, err := s.transact(batch)
	if _, ok := errors.AsType[*commitError](err); ok {
		return err
	}
	if err != nil {
		return diagnoseError(s.options.Path, err)
	}
	lost := s.filesGoneError()
	for i, r := range batch {
		if responses[i].Err == nil && lost != nil {
			s.failInDoubt(r, lost)
			continue
		}
		delete(s.inDoubt, r.Txn.ID) // the outcome is now known
		r.Complete(responses[i].Result, responses[i].Err)
	}
	return nil
}

// transact runs the batch in one SQL transaction and returns one response per request.
func (s *Store) transact(batch []*commitlog.Request) ([]commitlog.Response, error) {
	ctx := context.Background() // one caller must not cancel the whole batch
	conns := s.conns
	if err := conns.exec(ctx, "BEGIN IMMEDIATE"); err != nil {
		return nil, err
	}
	t := &batchTx{statements: &conns.writeStmts, ctx: ctx, state: s.state, nowMillis: s.options.Now().UnixMilli()}
	responses, err := s.applyAll(t, batch)
	if err == nil && len(t.commits) > 0 {
		err = t.pruneAndSaveLogState(s.options)
	}
	if err != nil || len(t.commits) == 0 {
		conns.rollback(ctx)
		return responses, err
	}
	if err := conns.exec(ctx, "COMMIT"); err != nil {
		conns.rollback(ctx)
		if err := classifyError(err); errors.Is(err, store.ErrFull) { // guarantees that nothing was written
			return nil, err
		}
		return nil, &commitError{cause: err} // the WAL may contain the whole commit
	}
	s.state = t.state
	s.reserve.usedUp.Store(false)
	s.trackWALGrowth(t.commits)
	if s.checkFiles() == nil { // never publish a commit to a removed file
		if !s.feed.Append(t.commits[0].Sequence-1, t.commits) {
			s.feed.Reset(t.state.sequence)
		}
	}
	return responses, nil
}

// applyAll applies each request within t. A conflict fails only its own request, but a database error
// fails the batch.
func (s *Store) applyAll(t *batchTx, batch []*commitlog.Request) ([]commitlog.Response, error) {
	responses := make([]commitlog.Response, len(batch))
	for i, r := range batch {
		result, err := t.apply(r, s.reserve.diskFull.Load())
		if errors.Is(err, errSpaceReserved) {
			err = fmt.Errorf("%w; nothing was written", s.withAdvice(store.ErrFull))
		} else if err != nil && store.AsConflict(err) == nil && !errors.Is(err, store.ErrInvalid) {
			return nil, err
		}
		responses[i] = commitlog.Response{Result: result, Err: err}
	}
	return responses, nil
}

var errSpaceReserved = errors.New("the remaining disk space is reserved for deletes and essential writes")

// resolveInDoubt finds out whether batch was written despite a failed COMMIT, by reopening the
// database and looking up each request's ID. If that also fails, the requests get store.ErrUnknown.
func (s *Store) resolveInDoubt(batch []*commitlog.Request, commitErr *commitError) {
	cause := diagnoseError(s.options.Path, commitErr.cause)
	s.needsReopen = true
	s.options.Log.Error("a commit failed; reopening the store to check whether it was written", "path", s.options.Path, "error", cause)
	err := s.reopen()
	if err != nil {
		for _, r := range batch {
			s.failInDoubt(r, fmt.Errorf("%w (recovery failed: %w)", cause, err))
		}
		return
	}
	t := &batchTx{statements: &s.conns.writeStmts, ctx: context.Background()}
	for _, r := range batch {
		s.resolveRequest(t, r, cause)
	}
}

// resolveRequest completes r after a failed COMMIT. r succeeds if the database contains its write.
func (s *Store) resolveRequest(t *batchTx, r *commitlog.Request, cause error) {
	result, found, err := t.findCommitted(r)
	if err == nil && found {
		err = s.checkFiles()
	}
	if err != nil && !errors.Is(err, store.ErrInvalid) {
		s.failInDoubt(r, fmt.Errorf("%w (recovery failed: %w)", cause, err))
		return
	}
	delete(s.inDoubt, r.Txn.ID)
	if !found {
		s.failUnwritten(r, cause)
		return
	}
	r.Complete(result, err)
}

// reopen replaces the database connections after a failed COMMIT. If the disk is not writable, the
// old connections keep serving reads.
func (s *Store) reopen() error {
	if err := s.checkFiles(); err != nil {
		return err
	}
	err := classifyError(probeWrite(s.options.Path))
	if errors.Is(err, store.ErrFull) {
		s.reserve.releaseMost() // reopening replaces the log, so the space cannot be given to it
	} else if err != nil {
		return err
	}
	s.connsMu.Lock()
	defer s.connsMu.Unlock()
	if s.conns != nil {
		// These connections have already failed.
		_ = s.conns.close()
		s.conns = nil
		s.files.wal = nil
	}
	conns, p, err := s.openConnections()
	if err != nil {
		return err
	}
	// This write syncs the WAL, so that readers never see a recovered commit that is not durable.
	err = conns.exec(context.Background(), "UPDATE head SET recoveries = recoveries + 1")
	if err == nil && p.incarnation != s.incarnation {
		err = fmt.Errorf("the database was replaced (new ID %s)", p.incarnation)
	}
	if err != nil {
		s.files.wal = nil
		return errors.Join(diagnoseError(s.options.Path, err), conns.close())
	}
	s.conns, s.state, s.needsReopen = conns, p, false
	s.feed.Reset(p.sequence)
	return nil
}

const (
	// SQLite checkpoints during a commit if the WAL reaches this multiple of Options.checkpointPages.
	autoCheckpointFactor = 4
	pageBytes            = 4096
	pagesPerCommit       = 8 // estimated pages of metadata and indexes that a commit writes
)

// trackWALGrowth estimates the pages that commits added to the write-ahead log, and requests a
// background checkpoint once Options.checkpointPages have accumulated.
func (s *Store) trackWALGrowth(commits []store.Commit) {
	for _, c := range commits {
		s.walPages += pagesPerCommit
		for _, ch := range c.Changes {
			s.walPages += 2 * len(ch.Body) / pageBytes // stored in both documents and changes
		}
	}
	if s.walPages < s.options.checkpointPages {
		return
	}
	s.walPages = 0
	notify.Signal(s.checkpointDue)
}

// runCheckpoints checkpoints the WAL on request until the store is closed. It runs in the background,
// because a commit that checkpoints is several times slower.
func (s *Store) runCheckpoints() {
	for {
		select {
		case <-s.checkpointDue:
		case <-s.done:
			return
		}
		if err := s.checkpoint(); err != nil && !errors.Is(err, store.ErrClosed) {
			// The data is safe in the WAL until a later checkpoint.
			s.options.Log.Warn("cannot checkpoint the SQLite write-ahead log", "path", s.options.Path, "error", err)
		}
	}
}

func (s *Store) checkpoint() error {
	return s.runRead(context.Background(), func(conns *connections) error {
		_, err := conns.checkpointer.ExecContext(context.Background(), "PRAGMA wal_checkpoint(PASSIVE)")
		return err
	})
}
