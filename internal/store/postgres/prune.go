package postgres

import (
	"cmp"
	"context"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/fairlead-platform/fairlead/internal/store"
)

const (
	// pruneLimit is the maximum number of commits or changes selected for pruning per transaction.
	pruneLimit = 4096
	// pruneInterval is how often the commit log is pruned.
	pruneInterval = store.Retention / 64
)

// customTime returns the time of Options.Now, or nil if the server's clock applies.
func (w *writer) customTime() *time.Time {
	if w.db.options.Now == nil {
		return nil
	}
	return new(w.db.options.Now())
}

// pruneIfDue deletes a batch of old commits if it is time to, and reports whether more remain.
func (w *writer) pruneIfDue() bool {
	now := *cmp.Or(w.customTime(), new(time.Now()))
	if w.conn == nil || w.db.isClosed() || now.Sub(w.prunedAt) < pruneInterval {
		return false
	}
	ctx, cancel := context.WithTimeout(w.db.storeCtx, w.db.options.timeouts.commit)
	defer cancel()
	more, err := w.prune(ctx)
	if err != nil {
		w.abandon(err)
		if !w.db.isClosed() && !isReadOnly(err) {
			w.db.options.Log.Warn("cannot prune the store's commit log", "store", w.db.location(), "error", err)
		}
	}
	more = more && err == nil
	if !more {
		w.prunedAt = now
	}
	return more
}

// prune deletes expired and excess log entries, unless another process is doing so. It reports
// whether more remain.
func (w *writer) prune(ctx context.Context) (more bool, _ error) {
	q, conn := &w.db.queries, w.conn
	var locked bool
	var expired, expiredCount, excess int64
	var b pgx.Batch
	b.Queue(q.begin)
	b.Queue(q.tryLock, q.pruneLockKey).QueryRow(func(row pgx.Row) error { return row.Scan(&locked) })
	b.Queue(q.findPrunableByAge, w.customTime(), store.Retention, pruneLimit).
		QueryRow(func(row pgx.Row) error { return row.Scan(&expired, &expiredCount) })
	b.Queue(q.findPrunableBySize, w.db.options.MaxLogRows, pruneLimit).QueryRow(func(row pgx.Row) error { return row.Scan(&excess) })
	if err := conn.SendBatch(ctx, &b).Close(); err != nil {
		return false, err
	}
	upto := max(expired, excess)
	if !locked || upto == 0 {
		w.rollback()
		return false, nil
	}
	return expiredCount == pruneLimit || excess > expired, w.deleteLogAndCommit(ctx, expired, upto)
}

// deleteLogAndCommit deletes log rows up to the given sequence numbers and commits the transaction.
func (w *writer) deleteLogAndCommit(ctx context.Context, commitsUpTo, changesUpTo int64) error {
	q, conn := &w.db.queries, w.conn
	if _, err := conn.Exec(ctx, q.pruneCommits, commitsUpTo); err != nil {
		return err
	}
	tag, err := conn.Exec(ctx, q.pruneChanges, changesUpTo)
	if err != nil {
		return err
	}
	var b pgx.Batch
	b.Queue(q.setPrunedThrough, changesUpTo, tag.RowsAffected())
	b.Queue("COMMIT").Exec(checkCommitted)
	return conn.SendBatch(ctx, &b).Close()
}
