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

// resolveInDoubt finds out whether batch was committed after the reply to its COMMIT was lost, and
// answers its requests. It reconnects, takes the write lock to wait for the old transaction, and
// looks up the requests' IDs. It then commits a write to ensure that the rows it read are durable and
// replicated. If any step fails, the requests get store.ErrUnknown.
func (w *writer) resolveInDoubt(batch []*queue.Request, lost *inDoubtError) {
	w.db.options.Log.Warn("a commit was not acknowledged; checking whether it succeeded", "store", w.db.location(), "applies", len(batch), "error", lost.cause)
	ctx, cancel := context.WithTimeout(context.Background(), w.db.options.timeouts.resolve)
	defer cancel()
	found, err := w.lookupWithRetry(ctx, batch)
	if err != nil {
		w.db.options.Log.Error("cannot determine whether a commit succeeded", "store", w.db.location(), "error", err)
	}
	committed := lost.committed(found)
	for i, r := range batch {
		switch d, applied := found[r.Apply.ID]; {
		case err != nil:
			w.inDoubt.Add(r.Apply.ID)
			r.Complete(store.Result{}, fmt.Errorf("cannot apply %s: %w: %w (recovery failed: %w)", r.Apply.ID, store.ErrUnknown, lost.cause, err))
		case committed:
			r.Complete(lost.responses[i].result, lost.responses[i].err)
		case applied:
			r.Complete(d.replay(r))
		default:
			r.Complete(store.Result{}, fmt.Errorf("cannot apply %s: %w: %w", r.Apply.ID, errNothingWritten, classifyError(lost.cause)))
		}
	}
}

// committed reports whether the unacknowledged COMMIT took effect. found holds the committed requests
// that were read back from the database, by apply ID.
func (e *inDoubtError) committed(found map[string]applyRecord) bool {
	for _, c := range e.commits {
		if found[c.ApplyID].sequence == c.Sequence {
			return true
		}
	}
	return false
}

// lookupWithRetry asks the database which requests of the batch were committed. It retries until it
// succeeds, ctx is done or the store is closed.
func (w *writer) lookupWithRetry(ctx context.Context, batch []*queue.Request) (map[string]applyRecord, error) {
	backoff := newBackoff()
	for {
		found, err := w.lookup(ctx, batch)
		if err == nil {
			return found, nil
		}
		w.dropConnection()
		if w.db.isClosed() || !backoff.Sleep(ctx) {
			return nil, err
		}
	}
}

// lookup reconnects and returns the requests in batch that the database has committed, by ID.
func (w *writer) lookup(ctx context.Context, batch []*queue.Request) (map[string]applyRecord, error) {
	conn, err := w.db.connect(ctx)
	if err != nil {
		return nil, err
	}
	w.conn = conn
	q, t := &w.db.queries, newTransaction(batch)
	var b pgx.Batch
	b.Queue(q.begin)
	b.Queue(q.lock, q.lockKey)
	b.Queue(q.applied, t.encodedApplyIDs()).Query(t.scanApplyRecords)
	b.Queue(q.countRecovery)
	b.Queue("COMMIT").Exec(checkCommitted)
	w.db.warned.Store(false)
	if err := conn.SendBatch(ctx, &b).Close(); err != nil {
		return nil, err
	}
	if w.db.warned.Swap(false) {
		return nil, errUnreplicated
	}
	return t.applied, nil
}

func newBackoff() retry.Backoff {
	return retry.Backoff{Initial: 20 * time.Millisecond, Max: time.Second}
}
