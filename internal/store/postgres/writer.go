package postgres

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/fairlead-platform/fairlead/internal/base/retry"
	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/internal/store/commitlog"
)

// writer commits queued requests and prunes the log. It is used by a single goroutine.
type writer struct {
	db    *database
	pool  *pgxpool.Pool // the store's connections for reads
	queue *commitlog.Queue
	feed  *commitlog.Feed

	conn     *pgx.Conn // nil while disconnected
	inDoubt  commitlog.InDoubtSet
	prunedAt time.Time // when the commit log was last pruned
}

// run commits batches and prunes the log until the queue is closed.
func (w *writer) run() {
	defer w.dropConnection()
	idle := time.NewTicker(pruneInterval)
	defer idle.Stop()
	for {
		batch, closed := w.queue.NextBatch(idle.C)
		if closed {
			return
		}
		if len(batch) > 0 {
			w.writeBatch(batch)
		}
		for w.pruneIfDue() && w.queue.Len() == 0 {
		}
	}
}

func (w *writer) dropConnection() {
	if w.conn != nil {
		_ = closeNow(w.conn)
		w.conn = nil
	}
}

// writeBatch commits the batch in one transaction. If the server rejects its content, the requests
// are retried individually so that only the invalid ones fail.
func (w *writer) writeBatch(batch []*commitlog.Request) {
	err := w.tryBatch(batch)
	if errors.Is(err, errStaleConn) {
		err = w.tryBatch(batch)
	}
	var lost *inDoubtError
	switch {
	case err == nil:
	case errors.As(err, &lost):
		w.resolveInDoubt(batch, lost)
	case len(batch) > 1 && isDataError(err):
		for _, r := range batch {
			w.writeBatch([]*commitlog.Request{r})
		}
		return
	default:
		w.failBatch(batch, err)
	}
	w.inDoubt.AddAbandoned(batch)
}

// failBatch fails every request of a batch that wrote nothing. A retry of a request that may already
// have been committed fails with store.ErrUnknown.
func (w *writer) failBatch(batch []*commitlog.Request, cause error) {
	cause = classifyError(cause)
	for _, r := range batch {
		outcome := errNothingWritten
		if w.inDoubt[r.Txn.ID] {
			outcome = store.ErrUnknown
		}
		r.Complete(store.Result{}, fmt.Errorf("cannot apply %s: %w: %w", r.Txn.ID, outcome, cause))
	}
}

var (
	errNothingWritten = errors.New("nothing was written")
	errUnreplicated   = errors.New("PostgreSQL warned that the commit may not have reached the synchronous standby")
	// errStaleConn reports that an idle connection was already broken or read-only when it was next used.
	errStaleConn = errors.New("the connection was lost before anything was written")
)

// inDoubtError reports a COMMIT whose outcome is unknown.
type inDoubtError struct {
	cause     error
	commits   []store.Commit
	responses []commitlog.Response // valid if the commit succeeded
}

func (e *inDoubtError) Error() string { return "the commit was not acknowledged: " + e.cause.Error() }
func (e *inDoubtError) Unwrap() error { return e.cause }

// tryBatch runs the batch in one transaction and completes its requests. On error no request is
// completed, and nothing was written unless the error is an inDoubtError.
func (w *writer) tryBatch(batch []*commitlog.Request) error {
	fresh := w.conn == nil
	if fresh {
		conn, err := w.db.connect(w.db.storeCtx)
		if err != nil {
			return w.orClosed(err)
		}
		w.conn = conn
	}
	t, err := w.beginAndEvaluate(batch)
	if err != nil {
		w.abandon(err)
		wasStale := w.conn == nil && !fresh && !errors.Is(err, context.DeadlineExceeded)
		if wasStale {
			err = fmt.Errorf("%w: %w", errStaleConn, err)
		}
		return w.orClosed(err)
	}
	if len(t.commits) == 0 {
		w.rollback()
	} else if err := w.commit(t); err != nil {
		return err
	}
	for i, r := range batch {
		delete(w.inDoubt, r.Txn.ID)
		r.Complete(t.responses[i].Result, t.responses[i].Err)
	}
	return nil
}

// orClosed returns store.ErrClosed if the store has been closed, and err otherwise.
func (w *writer) orClosed(err error) error {
	if w.db.isClosed() {
		return store.ErrClosed
	}
	return err
}

// abandon ends the transaction that failed with err. It keeps the connection only if that can serve the next one.
func (w *writer) abandon(err error) {
	switch {
	case isReadOnly(err): // the server's name may pass to a new primary, which only new connections reach
		w.dropConnection()
		w.pool.Reset()
	case isStatementRejected(err):
		w.rollback()
	default:
		w.dropConnection()
	}
}

// rollback aborts the transaction. It drops the connection if that fails.
func (w *writer) rollback() {
	ctx, cancel := context.WithTimeout(w.db.storeCtx, w.db.options.timeouts.connect)
	defer cancel()
	if _, err := w.conn.Exec(ctx, "ROLLBACK"); err != nil {
		w.dropConnection()
	}
}

// beginAndEvaluate starts an SQL transaction, takes the write lock and computes each request's result
// in memory. It writes no documents.
func (w *writer) beginAndEvaluate(batch []*commitlog.Request) (*batchTx, error) {
	l := w.db.options.timeouts
	ctx, cancel := context.WithTimeout(w.db.storeCtx, l.lock+l.read)
	defer cancel()
	t, delivered := newBatchTx(batch), w.feed.NewestSequence()
	if err := w.conn.SendBatch(ctx, w.readQueries(t)).Close(); err != nil {
		return nil, err
	}
	if err := w.db.checkMetadata(t.storeMetadata); err != nil {
		return nil, err
	}
	if t.storeMetadata.sequence < delivered { // new commits could hide this from tailLog
		w.db.reportLostCommits(w.feed, delivered, t.storeMetadata.sequence)
	}
	for id := range w.inDoubt {
		if _, found := t.committed[id]; !found {
			delete(w.inDoubt, id) // with the lock held, absence is final
		}
	}
	for _, r := range batch {
		result, err := t.evaluate(r)
		t.responses = append(t.responses, commitlog.Response{Result: result, Err: err})
	}
	if err := w.loadConflictBodies(ctx, t); err != nil {
		return nil, err
	}
	if w.db.options.faults.beforeWrites != nil {
		w.db.options.faults.beforeWrites()
	}
	return t, nil
}

// readQueries returns the statements that take the write lock and read the state that t needs. The
// lock is a separate statement, so that the reads see all commits by its previous holders.
func (w *writer) readQueries(t *batchTx) *pgx.Batch {
	q, b := &w.db.queries, &pgx.Batch{}
	b.Queue(q.begin)
	if !w.db.options.faults.skipLock {
		b.Queue(q.lock, q.writeLockKey)
	}
	b.Queue(q.getMetadata).QueryRow(func(row pgx.Row) error {
		return row.Scan(&t.storeMetadata.formatVersion, &t.storeMetadata.incarnation, &t.storeMetadata.sequence)
	})
	b.Queue(q.allocateSequences, len(t.batch)).Query(t.scanAllocatedSequences)
	ids := t.escapedTxnIDs()
	for id := range w.inDoubt {
		ids = append(ids, escapeTxnID(id))
	}
	b.Queue(q.findCommitted, ids).Query(t.scanCommittedTxns)
	kinds, names := t.keys()
	b.Queue(q.getVersions, kinds, names).Query(t.scanDocumentVersions)
	return b
}

// commit sends t's writes and COMMIT in one round trip, and then passes the commits to watchers.
func (w *writer) commit(t *batchTx) error {
	conn := w.conn
	w.db.warned.Store(false)
	// Time out by closing the socket: canceling a context would make the driver cancel the COMMIT.
	timer := time.AfterFunc(w.db.options.timeouts.commit, func() { closeSocket(conn) })
	err := conn.SendBatch(context.Background(), w.writeQueries(t)).Close()
	timer.Stop()
	switch {
	case err == nil && !w.db.warned.Swap(false):
		w.feed.Append(t.storeMetadata.sequence, t.commits)
		return nil
	case err == nil:
		err = errUnreplicated
	case isStatementRejected(err) || errors.Is(err, errRolledBack):
		w.rollback()
		return err
	}
	w.dropConnection()
	return &inDoubtError{cause: err, commits: t.commits, responses: t.responses}
}

// loadConflictBodies loads the current bodies of conflicting documents. The write lock must be held, so
// that they match the versions that were checked.
func (w *writer) loadConflictBodies(ctx context.Context, t *batchTx) error {
	var b pgx.Batch
	for _, r := range t.responses {
		if c := store.AsConflict(r.Err); c != nil && c.Current.Version != 0 && c.Current.Body == nil {
			b.Queue(w.db.queries.getDocument, c.Key.Kind, c.Key.Name).
				QueryRow(func(row pgx.Row) error { return row.Scan(nil, &c.Current.Body) })
		}
	}
	if b.Len() == 0 {
		return nil
	}
	return w.conn.SendBatch(ctx, &b).Close()
}

// writeQueries returns the statements that write t's changes, notify listeners and commit.
func (w *writer) writeQueries(t *batchTx) *pgx.Batch {
	q, b := &w.db.queries, &pgx.Batch{}
	rows := t.queueLogInserts(q, b, w.customTime())
	t.queueDocuments(q, b)
	newest := t.commits[len(t.commits)-1].Sequence
	b.Queue(q.setNewestSequence, int64(newest), rows)
	if !w.db.options.faults.skipNotify {
		b.Queue(`SELECT pg_notify($1, $2)`, q.channel, fmt.Sprint(newest))
	}
	b.Queue("COMMIT").Exec(checkCommitted)
	return b
}

// resolveInDoubt finds out whether an unacknowledged COMMIT succeeded, and completes the batch's
// requests accordingly. If it cannot find out, the requests fail with store.ErrUnknown.
func (w *writer) resolveInDoubt(batch []*commitlog.Request, commitErr *inDoubtError) {
	w.db.options.Log.Warn("a commit was not acknowledged; checking whether it succeeded", "store", w.db.location(), "applies",
		len(batch), "error", commitErr.cause)
	ctx, cancel := context.WithTimeout(context.Background(), w.db.options.timeouts.resolve)
	defer cancel()
	found, err := w.findCommittedWithRetry(ctx, batch)
	if err != nil {
		w.db.options.Log.Error("cannot determine whether a commit succeeded", "store", w.db.location(), "error", err)
	}
	committed := slices.ContainsFunc(commitErr.commits, func(c store.Commit) bool {
		return found[c.TransactionID].sequence == c.Sequence
	})
	for i, r := range batch {
		switch d, applied := found[r.Txn.ID]; {
		case err != nil:
			w.inDoubt.Add(r.Txn.ID)
			r.Complete(store.Result{}, fmt.Errorf("cannot apply %s: %w: %w (recovery failed: %w)", r.Txn.ID, store.ErrUnknown, commitErr.cause, err))
		case committed:
			r.Complete(commitErr.responses[i].Result, commitErr.responses[i].Err)
		case applied:
			r.Complete(d.resultForRetry(r))
		default:
			r.Complete(store.Result{}, fmt.Errorf("cannot apply %s: %w: %w", r.Txn.ID, errNothingWritten, classifyError(commitErr.cause)))
		}
	}
}

// findCommittedWithRetry calls findCommitted until it succeeds, ctx is done or the store is closed.
func (w *writer) findCommittedWithRetry(ctx context.Context, batch []*commitlog.Request) (map[string]committedTxn, error) {
	backoff := newBackoff()
	for {
		found, err := w.findCommitted(ctx, batch)
		if err == nil {
			return found, nil
		}
		w.dropConnection()
		if w.db.isClosed() || !backoff.Sleep(ctx) {
			return nil, err
		}
	}
}

// findCommitted reconnects and returns the batch's committed transactions, keyed by ID.
func (w *writer) findCommitted(ctx context.Context, batch []*commitlog.Request) (map[string]committedTxn, error) {
	conn, err := w.db.connect(ctx)
	if err != nil {
		return nil, err
	}
	w.conn = conn
	q, t := &w.db.queries, newBatchTx(batch)
	var b pgx.Batch
	b.Queue(q.begin)
	b.Queue(q.lock, q.writeLockKey) // waits for the unacknowledged transaction to end
	b.Queue(q.findCommitted, t.escapedTxnIDs()).Query(t.scanCommittedTxns)
	b.Queue(q.incrementRecoveries) // committing a write makes the rows just read durable and replicated
	b.Queue("COMMIT").Exec(checkCommitted)
	w.db.warned.Store(false)
	if err := conn.SendBatch(ctx, &b).Close(); err != nil {
		return nil, err
	}
	if w.db.warned.Swap(false) {
		return nil, errUnreplicated
	}
	return t.committed, nil
}

func newBackoff() retry.Backoff {
	return retry.Backoff{Initial: 20 * time.Millisecond, Max: time.Second}
}
