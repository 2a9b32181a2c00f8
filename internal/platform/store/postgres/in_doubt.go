package postgres

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/fairlead-platform/fairlead/internal/platform/retry"
	"github.com/fairlead-platform/fairlead/internal/platform/store"
	"github.com/fairlead-platform/fairlead/internal/platform/store/queue"
)

// maxInDoubt limits the number of in-doubt apply IDs. If an evicted ID is retried while the server is
// unreachable, the resulting "nothing was written" error is true only of the retry.
const maxInDoubt = 4096

func (s *Store) markInDoubt(id string) {
	for other := range s.writer.inDoubt {
		if len(s.writer.inDoubt) < maxInDoubt {
			break
		}
		delete(s.writer.inDoubt, other)
	}
	s.writer.inDoubt[id] = true
}

// resolveInDoubt determines the outcome of an unacknowledged COMMIT and completes the batch. On a new
// connection it takes the write lock, which waits for the old transaction, and looks up the apply
// IDs. It then commits a write to ensure that the rows it read are durable and replicated. If this
// fails, the requests get store.ErrUnknown.
func (s *Store) resolveInDoubt(batch []*queue.Request, lost *inDoubtError) {
	s.options.Log.Warn("a commit was not acknowledged; checking whether it succeeded", "store", s.location(), "applies", len(batch), "error", lost.cause)
	ctx, cancel := context.WithTimeout(context.Background(), s.options.timeouts.resolve)
	defer cancel()
	found, err := s.lookupWithRetry(ctx, batch)
	if err != nil {
		s.options.Log.Error("cannot determine whether a commit succeeded", "store", s.location(), "error", err)
	}
	committed := lost.committed(found)
	for i, r := range batch {
		switch d, applied := found[r.Apply.ID]; {
		case err != nil:
			s.markInDoubt(r.Apply.ID)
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

// committed reports whether the apply records in found show that the commit succeeded.
func (e *inDoubtError) committed(found map[string]applyRecord) bool {
	for _, c := range e.commits {
		if found[c.ApplyID].sequence == c.Sequence {
			return true
		}
	}
	return false
}

// lookupWithRetry retries lookup until it succeeds, ctx is done or the store is closed.
func (s *Store) lookupWithRetry(ctx context.Context, batch []*queue.Request) (map[string]applyRecord, error) {
	backoff := newBackoff()
	for {
		found, err := s.lookup(ctx, batch)
		if err == nil {
			return found, nil
		}
		s.dropConnection()
		if s.isClosed() || !backoff.Sleep(ctx) {
			return nil, err
		}
	}
}

func (s *Store) lookup(ctx context.Context, batch []*queue.Request) (map[string]applyRecord, error) {
	conn, err := s.connect(ctx)
	if err != nil {
		return nil, err
	}
	s.writer.conn = conn
	q, t := &s.queries, newTransaction(batch)
	found := map[string]applyRecord{} // keyed by apply ID
	var b pgx.Batch
	b.Queue(q.begin)
	b.Queue(q.lock, q.lockKey)
	b.Queue(q.applied, t.ids()).Query(func(rows pgx.Rows) error { return scanApplied(rows, found) })
	b.Queue(q.countRecovery)
	b.Queue("COMMIT").Exec(func(tag pgconn.CommandTag) error {
		if tag.String() != "COMMIT" {
			return errRolledBack
		}
		return nil
	})
	s.warned.Store(false)
	if err := conn.SendBatch(ctx, &b).Close(); err != nil {
		return nil, err
	}
	if s.warned.Swap(false) {
		return nil, errors.New("PostgreSQL warned that the commit may not have reached the synchronous standby")
	}
	return found, nil
}

func newBackoff() retry.Backoff {
	return retry.Backoff{Initial: 20 * time.Millisecond, Max: time.Second}
}
