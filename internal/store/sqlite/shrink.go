package sqlite

import (
	"context"
	"fmt"
	"os"

	"github.com/fairlead-platform/fairlead/internal/base/notify"
)

const (
	// sparePages is how many unused pages the file keeps, so that it does not shrink and grow by turns.
	sparePages = 8 << 20 / pageBytes
	// pagesPerShrink limits how long writes wait for a step of shrinking.
	pagesPerShrink = 4 << 20 / pageBytes
)

// shrinkPragmas returns what makes a database able to shrink. That can be chosen only before its first page is written.
func shrinkPragmas(path string) []string {
	if file, err := os.Stat(path); err == nil && file.Size() == 0 {
		return []string{"auto_vacuum(INCREMENTAL)"}
	}
	return nil
}

// shrink returns some of the space of deleted documents to the file system. Only the writer goroutine may call it.
func (s *Store) shrink() {
	if s.needsReopen || s.DiskFull() { // moving pages needs room in the log
		return
	}
	ctx := context.Background()
	var unused int
	const query = "SELECT iif(auto_vacuum, freelist_count, 0) FROM pragma_auto_vacuum, pragma_freelist_count"
	if s.conns.writer.QueryRowContext(ctx, query).Scan(&unused) != nil || unused <= sparePages {
		return // the next write reports any error
	}
	if err := s.conns.exec(ctx, fmt.Sprintf("PRAGMA incremental_vacuum(%d)", min(unused-sparePages, pagesPerShrink))); err != nil {
		s.options.Log.Warn("cannot shrink the store's file", "path", s.options.Path, "error", err)
		s.needsReopen = true
		return
	}
	notify.Signal(s.checkpointDue)
}
