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

// Watch returns a watcher for the commits after sequence number from. The watcher waits while the
// server is unreachable, and fails with store.ErrFuture if the server has lost commits.
func (s *Store) Watch(ctx context.Context, from uint64) (store.Watcher, error) {
	return s.feed.Watch(ctx, from)
}

// logBounds returns the sequence numbers of the newest commit and of the last pruned one (floor).
func (s *Store) logBounds(ctx context.Context) (newest, floor uint64, err error) {
	err = s.runRead(ctx, func(ctx context.Context) error {
		return s.pool.QueryRow(ctx, s.db.queries.bounds).Scan(&newest, &floor)
	})
	return newest, floor, err
}

// awaitLog reads the commits after sequence number from, retrying until it gets some. If the server
// has lost those commits, tailLog ends the wait by causing ctx to be canceled.
func (s *Store) awaitLog(ctx context.Context, from uint64) (commits []store.Commit, err error) {
	backoff := newBackoff()
	for {
		err = s.runRead(ctx, func(ctx context.Context) (err error) {
			commits, _, err = s.readLog(ctx, s.pool, from)
			return err
		})
		switch {
		case err == nil && len(commits) > 0:
			return commits, nil
		case errors.Is(err, store.ErrTooOld), errors.Is(err, store.ErrClosed), errors.Is(err, dataformat.ErrIncompatible):
			return nil, err
		case !backoff.Sleep(ctx):
			return nil, ctx.Err()
		}
	}
}

// readLog returns up to maxReadCommits commits after from, and the log's newest sequence.
func (s *Store) readLog(ctx context.Context, db querier, from uint64) ([]store.Commit, uint64, error) {
	rows, err := db.Query(ctx, s.db.queries.log, int64(from), maxReadCommits)
	if err != nil {
		return nil, 0, err
	}
	defer rows.Close()
	commits, newest, err := feed.Scan(rows, from, math.MaxInt)
	for i := range commits {
		commits[i].ApplyID = unescapeApplyID(commits[i].ApplyID)
	}
	return commits, newest, err
}
