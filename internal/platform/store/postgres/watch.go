package postgres

import (
	"context"
	"errors"
	"math"

	"github.com/fairlead-platform/fairlead/internal/platform/dataformat"
	"github.com/fairlead-platform/fairlead/internal/platform/store"
	"github.com/fairlead-platform/fairlead/internal/platform/store/feed"
)

// maxReadCommits limits the number of commits in one read of the log.
const maxReadCommits = 64

// Watch returns a watcher for the commits newer than afterSequence. The watcher waits while the
// server is unreachable, and fails with store.ErrFuture if the server has lost commits.
func (s *Store) Watch(ctx context.Context, afterSequence uint64) (store.Watcher, error) {
	return s.feed.Watch(ctx, afterSequence)
}

// logBounds returns the sequence numbers of the newest commit and of the last pruned commit.
func (s *Store) logBounds(ctx context.Context) (newest, prunedThrough uint64, err error) {
	err = s.runRead(ctx, func(ctx context.Context) error {
		return s.pool.QueryRow(ctx, s.db.queries.getLogBounds).Scan(&newest, &prunedThrough)
	})
	return newest, prunedThrough, err
}

// readLogWithRetry reads commits newer than afterSequence, retrying until it gets at least one.
func (s *Store) readLogWithRetry(ctx context.Context, afterSequence uint64) (commits []store.Commit, err error) {
	backoff := newBackoff()
	for {
		err = s.runRead(ctx, func(ctx context.Context) (err error) {
			commits, _, err = s.readLog(ctx, s.pool, afterSequence)
			return err
		})
		switch {
		case err == nil && len(commits) > 0:
			return commits, nil
		case errors.Is(err, store.ErrTooOld), errors.Is(err, store.ErrClosed), errors.Is(err, dataformat.ErrIncompatible):
			return nil, err
		case !backoff.Sleep(ctx): // tailLog cancels ctx if the server has lost the commits
			return nil, ctx.Err()
		}
	}
}

// readLog returns a page of commits newer than afterSequence, and the log's newest sequence number.
func (s *Store) readLog(ctx context.Context, db querier, afterSequence uint64) ([]store.Commit, uint64, error) {
	rows, err := db.Query(ctx, s.db.queries.readLog, int64(afterSequence), maxReadCommits)
	if err != nil {
		return nil, 0, err
	}
	defer rows.Close()
	commits, newest, err := feed.ScanCommits(rows, afterSequence, math.MaxInt)
	for i := range commits {
		commits[i].TransactionID = unescapeTxnID(commits[i].TransactionID)
	}
	return commits, newest, err
}
