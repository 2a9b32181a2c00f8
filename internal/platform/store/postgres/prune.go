package postgres

import (
	"context"
	"time"

	"github.com/jackc/pgx/v5"
)

const (
	// pruneLimit is the maximum number of commits or changes selected for pruning per transaction.
	pruneLimit = 4096
	// The commit log is pruned once every Retention/pruneFraction.
	pruneFraction = 64
)

func (w *writer) now() time.Time {
	if w.db.options.Now != nil {
		return w.db.options.Now()
	}
	return time.Now()
}

// pruneIfDue deletes a batch of old commits if it is time to, and reports whether more remain.
func (w *writer) pruneIfDue() bool {
	now := w.now()
	if w.conn == nil || w.db.isClosed() || now.Sub(w.prunedAt) < w.db.options.Retention/pruneFraction {
		return false
	}
	ctx, cancel := context.WithTimeout(w.db.alive, w.db.options.timeouts.commit)
	defer cancel()
	more, err := w.prune(ctx)
	if err != nil {
		w.abort(!isRejected(err))
		if !w.db.isClosed() && sqlState(err) != codeReadOnly {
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
	var at *time.Time
	if w.db.options.Now != nil {
		now := w.db.options.Now()
		at = &now
	}
	var locked bool
	var expired, expiredCount, excess int64
	var b pgx.Batch
	b.Queue(q.begin)
	b.Queue(q.tryLock, q.pruneKey).QueryRow(func(row pgx.Row) error { return row.Scan(&locked) })
	b.Queue(q.expired, at, w.db.options.Retention, pruneLimit).QueryRow(func(row pgx.Row) error { return row.Scan(&expired, &expiredCount) })
	b.Queue(q.excess, w.db.options.LogRows, pruneLimit).QueryRow(func(row pgx.Row) error { return row.Scan(&excess) })
	if err := conn.SendBatch(ctx, &b).Close(); err != nil {
		return false, err
	}
	upto := max(expired, excess)
	if !locked || upto == 0 {
		w.abort(false)
		return false, nil
	}
	return expiredCount == pruneLimit || excess > expired, w.deleteLog(ctx, expired, upto)
}

// deleteLog deletes rows of the commits and changes tables up to the given sequences, and commits.
func (w *writer) deleteLog(ctx context.Context, commitsUpTo, changesUpTo int64) error {
	q, conn := &w.db.queries, w.conn
	if _, err := conn.Exec(ctx, q.pruneCommits, commitsUpTo); err != nil {
		return err
	}
	tag, err := conn.Exec(ctx, q.pruneChanges, changesUpTo)
	if err != nil {
		return err
	}
	var b pgx.Batch
	b.Queue(q.raiseFloor, changesUpTo, tag.RowsAffected())
	b.Queue("COMMIT").Exec(checkCommitted)
	return conn.SendBatch(ctx, &b).Close()
}
