package sqlite

import (
	"context"
	"errors"

	"github.com/fairlead-platform/fairlead/internal/platform/notify"
	"github.com/fairlead-platform/fairlead/internal/platform/store"
)

const (
	// SQLite checkpoints during a commit if the WAL reaches this multiple of Options.checkpointPages.
	autoCheckpointFactor = 4
	pageBytes            = 4096
	pagesPerCommit       = 8 // estimated pages of metadata and indexes that a commit writes
)

// trackWALGrowth estimates the pages that commits added to the write-ahead log, and requests a
// background checkpoint once Options.checkpointPages have accumulated.
func (s *Store) trackWALGrowth(commits []store.Commit) {
	for _, c := range commits {
		s.walPages += pagesPerCommit
		for _, ch := range c.Changes {
			s.walPages += 2 * len(ch.Body) / pageBytes // stored in both documents and changes
		}
	}
	if s.walPages < s.options.checkpointPages {
		return
	}
	s.walPages = 0
	notify.Signal(s.checkpointDue)
}

// runCheckpoints checkpoints the WAL on request until the store is closed. It runs in the background,
// because a commit that checkpoints is several times slower.
func (s *Store) runCheckpoints() {
	for {
		select {
		case <-s.checkpointDue:
		case <-s.done:
			return
		}
		if err := s.checkpoint(); err != nil && !errors.Is(err, store.ErrClosed) {
			// The data is safe in the WAL until a later checkpoint.
			s.options.Log.Warn("cannot checkpoint the SQLite write-ahead log", "path", s.options.Path, "error", err)
		}
	}
}

func (s *Store) checkpoint() error {
	return s.runRead(context.Background(), func(conns *connections) error {
		_, err := conns.checkpointer.ExecContext(context.Background(), "PRAGMA wal_checkpoint(PASSIVE)")
		return err
	})
}
