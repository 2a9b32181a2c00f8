package sqlite

import (
	"cmp"
	"context"
	"errors"

	"github.com/fairlead-platform/fairlead/internal/platform/store"
	"github.com/fairlead-platform/fairlead/internal/platform/store/feed"
)

// Limits of one read of the log.
const (
	maxReadCommits = 64
	maxReadBytes   = 1 << 20
)

const queryLog = `SELECT h.sequence, h.floor, c.sequence, c.apply_id, x.kind, x.name, x.body
	FROM head h
	LEFT JOIN commits c ON c.sequence > ?1 AND c.sequence <= ?2
	LEFT JOIN changes x ON x.sequence = c.sequence
	ORDER BY c.sequence, x.position`

func (s *Store) Watch(ctx context.Context, from uint64) (store.Watcher, error) {
	return s.feed.Watch(ctx, from)
}

func (s *Store) logBounds(ctx context.Context) (newest, floor uint64, err error) {
	err = s.runRead(ctx, func(e *engine) error { return e.head.QueryRowContext(ctx).Scan(&newest, &floor) })
	return newest, floor, cmp.Or(err, s.goneError())
}

func (s *Store) readLog(ctx context.Context, from uint64) (commits []store.Commit, err error) {
	err = s.runRead(ctx, func(e *engine) error {
		rows, err := e.log.QueryContext(ctx, from, from+maxReadCommits)
		if err != nil {
			return err
		}
		commits, _, err = feed.Scan(rows, from, maxReadBytes)
		return errors.Join(err, rows.Close())
	})
	return commits, err
}
