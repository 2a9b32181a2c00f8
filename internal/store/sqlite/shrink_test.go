package sqlite

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/store"
)

func TestShrink_ReturnsTheSpaceOfDeletedDocuments(t *testing.T) {
	t.Parallel()
	const documents, documentBytes, wantBytes = 40, 512 << 10, 12 << 20
	path := filepath.Join(t.TempDir(), "store.db")
	s := mustOpen(t, Options{Path: path, MaxLogBytes: 1})
	write := func(i int, deleted bool) {
		w := store.Write{Key: store.Key{Kind: "task", Name: fmt.Sprint(i)}, Unconditional: true, Delete: deleted}
		if !deleted {
			w.Body = fmt.Appendf(nil, "%q", strings.Repeat("x", documentBytes))
		}
		if _, err := s.Apply(t.Context(), store.Transaction{ID: fmt.Sprint(i, deleted), Writes: []store.Write{w}}); err != nil {
			t.Fatal(err)
		}
	}
	size := func() int64 {
		file, err := os.Stat(path)
		if err != nil {
			t.Fatal(err)
		}
		return file.Size()
	}
	for i := range documents + 1 {
		write(i, false)
	}
	if err := s.checkpoint(); err != nil || size() <= wantBytes {
		t.Fatalf("the full database has %d bytes: %v", size(), err)
	}
	for i := range documents {
		write(i, true)
	}
	for end := time.Now().Add(time.Minute); size() > wantBytes; time.Sleep(10 * time.Millisecond) {
		if time.Now().After(end) {
			t.Fatalf("the database still has %d bytes", size())
		}
	}
	last, err := s.Get(t.Context(), store.Key{Kind: "task", Name: fmt.Sprint(documents)})
	if err != nil || len(last.Body) != documentBytes+len(`""`) {
		t.Errorf("the remaining document has %d bytes: %v", len(last.Body), err)
	}
}
