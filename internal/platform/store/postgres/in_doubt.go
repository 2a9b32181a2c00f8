package postgres

import (
	"context"
	"fmt"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/fairlead-platform/fairlead/internal/platform/retry"
	"github.com/fairlead-platform/fairlead/internal/platform/store"
	"github.com/fairlead-platform/fairlead/internal/platform/store/queue"
)

// resolveInDoubt finds out whether an unacknowledged COMMIT succeeded, and completes the batch's
// requests accordingly. If it cannot find out, the requests fail with store.ErrUnknown.
func (w *writer) resolveInDoubt(batch []*queue.Request, commitErr *inDoubtError) {
	w.db.options.Log.Warn("a commit was not acknowledged; checking whether it succeeded", "store", w.db.location(), "applies", len(batch), "error", commitErr.cause)
	ctx, cancel := context.WithTimeout(context.Background(), w.db.options.timeouts.resolve)
	defer cancel()
	found, err := w.findCommittedWithRetry(ctx, batch)
	if err != nil {
		w.db.options.Log.Error("cannot determine whether a commit succeeded", "store", w.db.location(), "error", err)
	}
	committed := commitErr.wasCommitted(found)
	for i, r := range batch {
		switch d, applied := found[r.Txn.ID]; {
		case err != nil:
			w.inDoubt.Add(r.Txn.ID)
			r.Complete(store.Result{}, fmt.Errorf("cannot apply %s: %w: %w (recovery failed: %w)", r.Txn.ID, store.ErrUnknown, commitErr.cause, err))
		case committed:
			r.Complete(commitErr.responses[i].result, commitErr.responses[i].err)
		case applied:
			r.Complete(d.resultForRetry(r))
		default:
			r.Complete(store.Result{}, fmt.Errorf("cannot apply %s: %w: %w", r.Txn.ID, errNothingWritten, classifyError(commitErr.cause)))
		}
	}
}

// wasCommitted reports whether the COMMIT took effect, given the transactions in the database.
func (e *inDoubtError) wasCommitted(storedByID map[string]committedTxn) bool {
	for _, c := range e.commits {
		if storedByID[c.TransactionID].sequence == c.Sequence {
			return true
		}
	}
	return false
}

// findCommittedWithRetry calls findCommitted until it succeeds, ctx is done or the store is closed.
func (w *writer) findCommittedWithRetry(ctx context.Context, batch []*queue.Request) (map[string]committedTxn, error) {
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
func (w *writer) findCommitted(ctx context.Context, batch []*queue.Request) (map[string]committedTxn, error) {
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
