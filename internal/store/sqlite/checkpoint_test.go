package sqlite

import (
	"fmt"
	"os"
	"path/filepath"
	"testing"
	"time"
)

func TestCheckpoint_RunsInBackground(t *testing.T) {
	path := filepath.Join(t.TempDir(), "store.db")
	// These writes stay below the threshold at which a commit checkpoints inline.
	s := mustOpen(t, Options{Path: path, checkpointPages: 200})
	size := func() int64 {
		st, err := os.Stat(path)
		if err != nil {
			t.Fatal(err)
		}
		return st.Size()
	}
	before := size()
	// The last write requests the checkpoint. A later one could make that leave the same pages in the log.
	for i := range 200 / pagesPerCommit {
		if _, err := s.Apply(t.Context(), putRequest(fmt.Sprint("a", i))); err != nil {
			t.Fatal(err)
		}
	}
	for end := time.Now().Add(time.Minute); size() == before; time.Sleep(time.Millisecond) {
		if time.Now().After(end) {
			t.Fatalf("no checkpoint: the database still has %d bytes", before)
		}
	}
	log, err := os.Stat(path + "-wal")
	if err != nil || log.Size() > 200*autoCheckpointFactor*pageBytes {
		t.Errorf("WAL = %v, %v; want it below the inline checkpoint threshold", log, err)
	}
}
