package sqlite

import (
	"fmt"
	"os"
	"path/filepath"
	"testing"
	"time"
)

func TestALongLogIsBroughtIntoTheFileBesideTheCommits(t *testing.T) {
	path := filepath.Join(t.TempDir(), "store.db")
	// A commit would bring it in at autoCheckpointFactor times this many pages, which these do not make.
	s := mustOpen(t, Options{Path: path, checkpointPages: 200})
	size := func() int64 {
		st, err := os.Stat(path)
		if err != nil {
			t.Fatal(err)
		}
		return st.Size()
	}
	before := size()
	for i := range 30 {
		if _, err := s.Apply(t.Context(), writing(fmt.Sprint("a", i))); err != nil {
			t.Fatal(err)
		}
	}
	for end := time.Now().Add(time.Minute); size() == before; time.Sleep(time.Millisecond) {
		if time.Now().After(end) {
			t.Fatalf("the file has %d bytes still: nothing of the log is in it", before)
		}
	}
	log, err := os.Stat(path + "-wal")
	if err != nil || log.Size() > 200*autoCheckpointFactor*pageBytes {
		t.Errorf("the log is %v, %v: a commit may have brought it in", log, err)
	}
}
