package sqlite

import (
	"context"
	"errors"

	"github.com/fairlead-platform/fairlead/internal/platform/notify"
	"github.com/fairlead-platform/fairlead/internal/platform/store"
)

// SQLite's log is brought into the file beside the commits, and not within the
// one that made it long: that would take several times as long as the others.
// SQLite lets both go on at once. Where commits come faster than the log is
// brought in, so that it has grown to mostLogs times what it should be, the
// commit that made it so brings it in after all.
const (
	mostLogs       = 4
	pageBytes      = 4096
	pagesOfACommit = 8 // beside its bodies: the head, the indices and their parents
)

// grown counts what commits added to the log, and asks for a checkpoint once
// that is enough.
func (s *Store) grown(commits []store.Commit) {
	for _, c := range commits {
		s.logged += pagesOfACommit
		for _, ch := range c.Changes {
			s.logged += 2 * len(ch.Body) / pageBytes // as the document and as the change
		}
	}
	if s.logged < s.options.checkpoint {
		return
	}
	s.logged = 0
	notify.Signal(s.long)
}

// checkpoints is the goroutine that brings the log into the file, until the
// store is closed.
func (s *Store) checkpoints() {
	for {
		select {
		case <-s.long:
		case <-s.done:
			return
		}
		err := s.reading(context.Background(), func(e *engine) error {
			_, err := e.beside.ExecContext(context.Background(), "PRAGMA wal_checkpoint(PASSIVE)")
			return err
		})
		if err != nil && !errors.Is(err, store.ErrClosed) {
			// Nothing is lost: all of it is in the log, which is brought in later.
			s.options.Log.Warn("SQLite's log was not brought into the file", "path", s.options.Path, "error", err)
		}
	}
}
