package sqlite

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/internal/store/commitlog"
)

// checkErrorPrefix checks that err starts with want and omits the Apply ID, which is meaningless to
// users.
func checkErrorPrefix(t *testing.T, err error, a store.Transaction, want string) {
	t.Helper()
	if err == nil || !strings.HasPrefix(err.Error(), want) || strings.Contains(err.Error(), a.ID) {
		t.Fatalf("got %v, want prefix %q and no %q", err, want, a.ID)
	}
}

func TestErrors_StartWithCauseAndOmitApplyID(t *testing.T) {
	path := filepath.Join(t.TempDir(), "data", "store.db")
	dir := filepath.Dir(path)
	var log bytes.Buffer
	s := mustOpen(t, Options{Path: path, Log: slog.New(slog.NewTextHandler(&log, &slog.HandlerOptions{Level: slog.LevelDebug}))})
	a := putRequest("document")
	a.ID = "01M8MN0123456789ABCDEFGHJK"
	if _, err := s.Apply(t.Context(), a); err != nil {
		t.Fatal(err)
	}
	other := putRequest("another")
	other.ID = a.ID
	_, err := s.Apply(t.Context(), other)
	checkErrorPrefix(t, err, other, "invalid request: the ID was already used with different content")

	for cause, want := range map[error]string{
		fmt.Errorf("%w: database or disk is full (13)", store.ErrFull): "disk is full: free disk space in " + dir + "; until then",
		fmt.Errorf("%w: readonly (8)", store.ErrReadOnly):              "store is read-only: make " + dir + " writable",
		errors.New("disk I/O error (10)"):                              "the store's disk or database failed: check the disk that contains " + dir + " (disk I/O error (10))",
	} {
		r := commitlog.NewRequest(a)
		s.failUnwritten(r, cause)
		_, err := r.Wait()
		checkErrorPrefix(t, err, a, want)
		if !errors.Is(err, cause) || !strings.HasSuffix(err.Error(), "; nothing was written") {
			t.Errorf("got %v", err)
		}
	}
	if err := os.RemoveAll(dir); err != nil {
		t.Fatal(err)
	}
	a.ID = "01M8MN0123456789ABCDEFGHJZ"
	_, err = s.Apply(context.Background(), a)
	checkErrorPrefix(t, err, a, "the store's files were removed or replaced: "+path)
	if !strings.Contains(log.String(), a.ID) {
		t.Errorf("the log has no %s: %s", a.ID, &log)
	}
}

func TestStore_ReportsCorruptDatabase(t *testing.T) {
	path := filepath.Join(t.TempDir(), "store.db")
	wantCorrupt := func(err error) {
		t.Helper()
		if err == nil || !strings.Contains(err.Error(), "the store file "+path+" is corrupt: restore a backup") {
			t.Errorf("got %v", err)
		}
	}
	s := mustOpen(t, Options{Path: path})
	for i := range 200 {
		if _, err := s.Apply(t.Context(), putRequest(fmt.Sprint("document", i))); err != nil {
			t.Fatal(err)
		}
	}
	if err := s.Close(); err != nil {
		t.Fatal(err)
	}
	whole, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	const page = 4096
	corrupt := func(from int) { // overwrites page headers
		file := bytes.Clone(whole)
		for at := from * page; at < len(file); at += page {
			copy(file[at:], bytes.Repeat([]byte{0xff}, 64))
		}
		if err := os.WriteFile(path, file, 0o600); err != nil {
			t.Fatal(err)
		}
	}
	corrupt(len(whole) / page / 2)
	s = mustOpen(t, Options{Path: path})
	_, _, err = s.List(t.Context(), store.Query{Kind: "thing"})
	wantCorrupt(err)
	wantCorrupt(s.Health())
	if err := s.Close(); err != nil {
		t.Fatal(err)
	}
	corrupt(1)
	_, err = Open(Options{Path: path})
	wantCorrupt(err)
}

func TestOpen_RefusesATruncatedOrDeletedFile(t *testing.T) {
	o := Options{Path: filepath.Join(t.TempDir(), "store.db"), ReserveBytes: 1 << 16}
	if err := os.WriteFile(o.Path, nil, 0o600); err != nil { // as after a crash during the first start
		t.Fatal(err)
	}
	s, err := Open(o)
	if err == nil {
		err = errors.Join(s.Close(), os.Truncate(o.Path, 0))
	}
	if err != nil {
		t.Fatal(err)
	}
	if _, err := Open(o); !IsCorrupt(err) {
		t.Errorf("Open = %v, want a corrupt store", err)
	}
	if err := os.Remove(o.Path); err != nil {
		t.Fatal(err)
	}
	if _, err := Open(o); !IsCorrupt(err) {
		t.Fatalf("without the file, Open = %v, want a corrupt store", err)
	}
	others, _ := filepath.Glob(o.Path + "*") // the advice for starting with an empty store
	for _, name := range others {
		if err := os.Remove(name); err != nil {
			t.Fatal(err)
		}
	}
	mustOpen(t, o)
}
