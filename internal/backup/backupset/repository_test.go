package backupset

import (
	"strings"
	"testing"
	"time"
)

func TestExpired(t *testing.T) {
	t.Parallel()
	const day = 24 * time.Hour
	now := time.Now()
	// Each letter is a day older than the last: a whole backup, an undo or an incomplete one. Capitals are deleted.
	for _, c := range []struct {
		keep    time.Duration
		backups string
	}{
		{5 * day, "wwwwwWW"},
		{0, "wwuwwww"},
		{day, "iIwUIwwW"},
		{3 * day, "uuuUw"},
	} {
		var entries []*entry
		for i, letter := range strings.ToLower(c.backups) {
			e := &entry{time: now.Add(-time.Duration(i)*day - time.Hour), undo: letter == 'u'}
			if letter != 'i' {
				e.record = "snapshot"
			}
			entries = append(entries, e)
		}
		got := []byte(strings.ToLower(c.backups))
		for _, e := range expired(entries, c.keep, now) {
			got[now.Sub(e.time)/day] -= 'a' - 'A'
		}
		if string(got) != c.backups {
			t.Errorf("keeping %v gives %s, want %s", c.keep, got, c.backups)
		}
	}
}
