package fsutil

import (
	"errors"
	"os"
	"path/filepath"
	"testing"
)

func TestWrite_ReplacesAtomicallyAndCleansUp(t *testing.T) {
	dir := t.TempDir()
	path := filepath.Join(dir, "file")
	check := func(err, wantErr error, want string) {
		t.Helper()
		got, _ := os.ReadFile(path)
		entries, _ := os.ReadDir(dir)
		if !errors.Is(err, wantErr) || string(got) != want || len(entries) != 1 {
			t.Fatalf("got %v, %q, %v; want %v, %q and one file", err, got, entries, wantErr, want)
		}
		if info, err := os.Stat(path); err != nil || info.Mode() != 0o600 {
			t.Fatalf("Stat = %v, %v; want mode 0600", info, err)
		}
	}
	check(WriteFile(path, []byte("one")), nil, "one")

	interrupted := errors.New("interrupted")
	check(Write(path, func(f *os.File) error {
		f.WriteString("partial")
		return interrupted
	}), interrupted, "one")

	if err := os.WriteFile(path+".tmp", []byte("left by a crash"), 0o600); err != nil {
		t.Fatal(err)
	}
	check(RewriteFile(path, []byte("two")), nil, "two")
}
