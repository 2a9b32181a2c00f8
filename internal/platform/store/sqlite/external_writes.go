package sqlite

import (
	"context"
	"fmt"
	"time"

	"github.com/fairlead-platform/fairlead/internal/platform/store"
)

// detectExternalWrites checks, once per fileCheckInterval, whether another program such as sqlite3 has
// modified the database. Such changes bypass the commit log, so watchers must list again. Only the
// writer goroutine may call it.
func (s *Store) detectExternalWrites() {
	if s.needsReopen || time.Since(s.dataVersionCheckedAt) < fileCheckInterval {
		return
	}
	s.dataVersionCheckedAt = time.Now()
	// Errors are ignored: the check repeats, and the next write reports any lasting problem.
	ctx := context.Background()
	var count int64
	if err := s.conns.writer.QueryRowContext(ctx, "PRAGMA data_version").Scan(&count); err != nil || count == s.dataVersion {
		return
	}
	p, err := s.conns.readLogState(ctx)
	if err != nil {
		return
	}
	s.state, s.dataVersion = p, count
	s.options.Log.Warn("another program modified the store; reloading its contents", "path", s.options.Path)
	s.feed.Invalidate(p.sequence, fmt.Errorf("another program modified the store: %w", store.ErrTooOld))
}

// initDataVersion saves SQLite's data_version counter, to detect later writes by other programs.
func (s *Store) initDataVersion(conns *connections) error {
	if err := conns.writer.QueryRowContext(context.Background(), "PRAGMA data_version").Scan(&s.dataVersion); err != nil {
		return fmt.Errorf("cannot read the SQLite data_version: %w", err)
	}
	return nil
}
