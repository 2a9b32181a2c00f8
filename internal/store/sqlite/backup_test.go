package sqlite

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/internal/store/storetest"
)

func TestBackup_Conformance(t *testing.T) {
	path := filepath.Join(t.TempDir(), "control", "store.db")
	storetest.RunBackup(t,
		func() (store.Store, error) { return Open(Options{Path: path}) },
		func() (store.Restorer, error) { return OpenRestorer(t.Context(), path) })
}

func TestRestorer_ReplacesAndKeepsCorruptDatabase(t *testing.T) {
	path, garbage := filepath.Join(t.TempDir(), "store.db"), strings.Repeat("garbage", 1000)
	if err := os.WriteFile(path, []byte(garbage), 0o600); err != nil {
		t.Fatal(err)
	}
	r, err := OpenRestorer(t.Context(), path)
	if err != nil || r.Empty() {
		t.Fatalf("OpenRestorer = %v; a corrupt database must open, and not count as empty", err)
	}
	err = r.Replace(t.Context(), store.Snapshot{Incarnation: "restored", Sequence: 1, Documents: func(func(store.Document) error) error { return nil }})
	if closeErr := r.Close(); err != nil || closeErr != nil {
		t.Fatal(err, closeErr)
	}
	s, err := Open(Options{Path: path})
	if err != nil {
		t.Fatal(err)
	}
	defer s.Close()
	if kept, err := os.ReadFile(path + suffixReplaced); string(kept) != garbage {
		t.Errorf("the replaced database was not kept: %v", err)
	}
}
