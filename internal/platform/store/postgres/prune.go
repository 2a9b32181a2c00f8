package postgres

import (
	"context"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
)

const (
	// pruneLimit is the maximum number of commits or changes selected for pruning per transaction.
	pruneLimit = 4096
	// pruneFraction is the number of prunings per retention period.
	pruneFraction = 64
)

func (s *Store) now() time.Time {
	if s.options.Now != nil {
		return s.options.Now()
	}
	return time.Now()
}

// pruneIfDue prunes part of the log if pruning is due, and reports whether more remains.
func (s *Store) pruneIfDue() bool {
	now := s.now()
	if s.writer.conn == nil || s.isClosed() || now.Sub(s.writer.prunedAt) < s.options.Retention/pruneFraction {
		return false
	}
	ctx, cancel := context.WithTimeout(s.alive, s.options.timeouts.commit)
	defer cancel()
	more, err := s.prune(ctx)
	if err != nil {
		s.abort(!isRejected(err))
		if !s.isClosed() && sqlState(err) != codeReadOnly {
			s.options.Log.Warn("cannot prune the store's commit log", "store", s.location(), "error", err)
		}
	}
	more = more && err == nil
	if !more {
		s.writer.prunedAt = now
	}
	return more
}

// prune deletes expired and excess log entries, unless another process is doing so. It reports
// whether more remain.
func (s *Store) prune(ctx context.Context) (more bool, _ error) {
	q, conn := &s.queries, s.writer.conn
	var at *time.Time
	if s.options.Now != nil {
		now := s.options.Now()
		at = &now
	}
	var locked bool
	var expired, expiredCount, excess int64
	var b pgx.Batch
	b.Queue(q.begin)
	b.Queue(q.tryLock, q.pruneKey).QueryRow(func(row pgx.Row) error { return row.Scan(&locked) })
	b.Queue(q.expired, at, s.options.Retention, pruneLimit).QueryRow(func(row pgx.Row) error { return row.Scan(&expired, &expiredCount) })
	b.Queue(q.excess, s.options.LogRows, pruneLimit).QueryRow(func(row pgx.Row) error { return row.Scan(&excess) })
	if err := conn.SendBatch(ctx, &b).Close(); err != nil {
		return false, err
	}
	upto := max(expired, excess)
	if !locked || upto == 0 {
		s.abort(false)
		return false, nil
	}
	return expiredCount == pruneLimit || excess > expired, s.deleteLog(ctx, expired, upto)
}

// deleteLog deletes commits and changes up to the given sequences, and commits the transaction.
func (s *Store) deleteLog(ctx context.Context, commitsUpTo, changesUpTo int64) error {
	q, conn := &s.queries, s.writer.conn
	if _, err := conn.Exec(ctx, q.pruneCommits, commitsUpTo); err != nil {
		return err
	}
	tag, err := conn.Exec(ctx, q.pruneChanges, changesUpTo)
	if err != nil {
		return err
	}
	var b pgx.Batch
	b.Queue(q.raiseFloor, changesUpTo, tag.RowsAffected())
	b.Queue("COMMIT").Exec(func(tag pgconn.CommandTag) error {
		if tag.String() != "COMMIT" {
			return errRolledBack
		}
		return nil
	})
	return conn.SendBatch(ctx, &b).Close()
}
