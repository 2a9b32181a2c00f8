package sqlite

import (
	"cmp"
	"context"
	"database/sql"
	"errors"
	"fmt"

	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/internal/store/commitlog"
)

// Each query is a single statement, so that it sees a consistent snapshot.
const (
	queryGet       = `SELECT version, body FROM documents WHERE kind = ? AND name = ?`
	queryLogBounds = `SELECT sequence, floor FROM head`
	// The rowid condition tells SQLite's planner that head has one row, so it can skip sorting.
	queryList = `SELECT h.sequence, d.kind, d.name, d.version, d.body
		FROM head h LEFT JOIN documents d ON d.kind = ? AND d.name >= ? AND d.name < ?
		WHERE h.rowid = (SELECT rowid FROM head) ORDER BY d.name LIMIT ?`
	queryListAll = `SELECT h.sequence, d.kind, d.name, d.version, d.body
		FROM head h LEFT JOIN documents d ORDER BY d.kind, d.name`
)

func (s *Store) Get(ctx context.Context, key store.Key) (store.Document, error) {
	d := store.Document{Key: key}
	err := s.runRead(ctx, func(conns *connections) error {
		// A point read takes microseconds, so cancellation is not worth its overhead.
		return conns.get.QueryRow(key.Kind, key.Name).Scan(&d.Version, &d.Body)
	})
	if errors.Is(err, sql.ErrNoRows) {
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
	err := s.runRead(ctx, func(conns *connections) error {
		rows, err := conns.queryList(ctx, q)
		if err != nil {
			return err
		}
		list, commitSequence, err = commitlog.ScanDocuments(rows)
		return errors.Join(err, rows.Close())
	})
	if err != nil {
		return nil, 0, fmt.Errorf("cannot list %q: %w", q.Kind, err)
	}
	return list, commitSequence, nil
}

func (c *connections) queryList(ctx context.Context, q store.Query) (*sql.Rows, error) {
	if q.Kind == "" {
		return c.listAll.QueryContext(ctx)
	}
	kind, from, to := q.Range()
	return c.list.QueryContext(ctx, kind, from, to, cmp.Or(q.Limit, -1))
}

// Limits on how much of the commit log one query reads for a watcher.
const (
	maxReadCommits = 64
	maxReadBytes   = 1 << 20
)

// queryCommitRange selects the document changes of the commits with sequence numbers in (?1, ?2]. Each
// row starts with the sequence numbers of the newest commit and of the last pruned commit.
const queryCommitRange = `SELECT h.sequence, h.floor, c.sequence, c.apply_id, x.kind, x.name, x.body
	FROM head h
	LEFT JOIN commits c ON c.sequence > ?1 AND c.sequence <= ?2
	LEFT JOIN changes x ON x.sequence = c.sequence
	ORDER BY c.sequence, x.position`

func (s *Store) Watch(ctx context.Context, afterSequence uint64) (store.Watcher, error) {
	return s.feed.Watch(ctx, afterSequence)
}

// logBounds returns the sequence numbers of the newest commit and of the last pruned commit.
func (s *Store) logBounds(ctx context.Context) (newest, prunedThrough uint64, err error) {
	err = s.runRead(ctx, func(conns *connections) error {
		return conns.logBounds.QueryRowContext(ctx).Scan(&newest, &prunedThrough)
	})
	return newest, prunedThrough, cmp.Or(err, s.filesGoneError())
}

func (s *Store) readLog(ctx context.Context, afterSequence uint64) (commits []store.Commit, err error) {
	err = s.runRead(ctx, func(conns *connections) error {
		rows, err := conns.readLog.QueryContext(ctx, afterSequence, afterSequence+maxReadCommits)
		if err != nil {
			return err
		}
		commits, _, err = commitlog.ScanCommits(rows, afterSequence, maxReadBytes)
		return errors.Join(err, rows.Close())
	})
	return commits, err
}
