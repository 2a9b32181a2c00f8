package postgres

import (
	"context"
	"errors"
	"fmt"
	"math"

	"github.com/jackc/pgx/v5"

	"github.com/fairlead-platform/fairlead/internal/base/dataformat"
	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/internal/store/commitlog"
)

// querier is a connection, or the pool.
type querier interface {
	Query(ctx context.Context, sql string, args ...any) (pgx.Rows, error)
}

// runRead calls read with a timeout. It retries once after a connection error, because broken idle
// connections are detected only when used.
func (s *Store) runRead(ctx context.Context, read func(context.Context) error) error {
	if err := ctx.Err(); err != nil {
		return err
	}
	if s.db.isClosed() {
		return store.ErrClosed
	}
	bounded, cancel := context.WithTimeout(ctx, s.db.options.timeouts.read)
	defer cancel()
	defer context.AfterFunc(s.db.storeCtx, cancel)()
	err := read(bounded)
	if err != nil && isConnError(err) && bounded.Err() == nil {
		s.pool.Reset()
		err = read(bounded)
	}
	switch {
	case err == nil:
		return nil
	case s.db.isClosed():
		return store.ErrClosed
	case ctx.Err() != nil:
		return ctx.Err()
	case s.db.pooled && bounded.Err() != nil:
		return fmt.Errorf("%w: %w; %w", store.ErrUnavailable, err, errPoolFull)
	case isUnavailable(err), isReadOnly(err):
		return fmt.Errorf("%w: %w", store.ErrUnavailable, err)
	}
	return err
}

func (s *Store) Get(ctx context.Context, key store.Key) (store.Document, error) {
	d := store.Document{Key: key}
	if key.Validate() != nil { // the key may contain NUL, which PostgreSQL rejects
		return store.Document{}, fmt.Errorf("%s: %w", key, store.ErrNotFound)
	}
	err := s.runRead(ctx, func(ctx context.Context) error {
		return s.pool.QueryRow(ctx, s.db.queries.getDocument, key.Kind, key.Name).Scan(&d.Version, &d.Body)
	})
	if errors.Is(err, pgx.ErrNoRows) {
		return store.Document{}, fmt.Errorf("%s: %w", key, store.ErrNotFound)
	}
	if err != nil {
		return store.Document{}, fmt.Errorf("cannot get %s: %w", key, err)
	}
	return d, nil
}

func (s *Store) List(ctx context.Context, q store.Query) (list []store.Document, commitSequence uint64, _ error) {
	if err := q.Validate(); err != nil {
		return nil, 0, err
	}
	kind, from, to := q.Range()
	query, args := s.db.queries.list, []any{kind, from, to, q.Limit}
	if q.Kind == "" {
		query, args = s.db.queries.listAll, nil
	}
	err := s.runRead(ctx, func(ctx context.Context) error {
		rows, err := s.pool.Query(ctx, query, args...)
		if err != nil {
			return err
		}
		defer rows.Close()
		list, commitSequence, err = commitlog.ScanDocuments(rows)
		return err
	})
	if err != nil {
		return nil, 0, fmt.Errorf("cannot list %q: %w", q.Kind, err)
	}
	return list, commitSequence, nil
}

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
	commits, newest, err := commitlog.ScanCommits(rows, afterSequence, math.MaxInt)
	for i := range commits {
		commits[i].TransactionID = unescapeTxnID(commits[i].TransactionID)
	}
	return commits, newest, err
}
