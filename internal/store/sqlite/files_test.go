package sqlite

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/fsutil"
	"github.com/fairlead-platform/fairlead/internal/store"
)

// fileLosses lists ways to remove or replace an open store's files.
var fileLosses = map[string]func(path string) error{
	"directory removed":  func(path string) error { return os.RemoveAll(filepath.Dir(path)) },
	"directory moved":    func(path string) error { return os.Rename(filepath.Dir(path), filepath.Dir(path)+".old") },
	"database removed":   func(path string) error { return os.Remove(path) },
	"database replaced":  func(path string) error { return replace(path) },
	"WAL removed":        func(path string) error { return os.Remove(path + "-wal") },
	"WAL replaced":       func(path string) error { return replace(path + "-wal") },
	"WAL index removed":  func(path string) error { return os.Remove(path + "-shm") },
	"lock file removed":  func(path string) error { return os.Remove(path + ".lock") },
	"lock file replaced": func(path string) error { return replace(path + ".lock") },
}

func replace(path string) error {
	if err := os.WriteFile(path+".new", nil, 0o600); err != nil {
		return err
	}
	return os.Rename(path+".new", path)
}

func TestLostFiles_WritesFailAndReadsContinue(t *testing.T) {
	for scenario, lose := range fileLosses {
		t.Run(scenario, func(t *testing.T) {
			t.Parallel()
			path := filepath.Join(t.TempDir(), "data", "store.db")
			s := mustOpen(t, Options{Path: path})
			if _, err := s.Apply(t.Context(), putRequest("before")); err != nil {
				t.Fatal(err)
			}
			if err := s.Health(); err != nil {
				t.Fatalf("before: %v", err)
			}
			if err := lose(path); err != nil {
				t.Fatal(err)
			}
			for _, name := range []string{"after", "before", "after"} { // "before" retries a committed write
				_, err := s.Apply(t.Context(), putRequest(name))
				if !errors.Is(err, store.ErrGone) || errors.Is(err, store.ErrUnknown) {
					t.Fatalf("%s: got %v, want %v", name, err, store.ErrGone)
				}
			}
			checkGone(t, s.Health(), path)
			if _, err := s.Watch(t.Context(), 1); !errors.Is(err, store.ErrGone) {
				t.Fatalf("watching: got %v", err)
			}
			list, _, err := s.List(t.Context(), store.Query{Kind: "thing"})
			if err != nil || len(list) != 1 || list[0].Name != "before" {
				t.Fatalf("reading: %v, %v", list, err)
			}
		})
	}
}

func TestLostFiles_ReadOnNewConnectionReportsTheLoss(t *testing.T) {
	path := filepath.Join(t.TempDir(), "data", "store.db")
	s := mustOpen(t, Options{Path: path})
	s.conns.readers.SetMaxIdleConns(0)
	if err := os.RemoveAll(filepath.Dir(path)); err != nil {
		t.Fatal(err)
	}
	_, err := s.Get(t.Context(), store.Key{Kind: "thing", Name: "a"})
	checkGone(t, err, path)
}

// checkGone checks that err is ErrGone and explains how to recover.
func checkGone(t *testing.T, err error, path string) {
	t.Helper()
	if !errors.Is(err, store.ErrGone) {
		t.Fatalf("got %v, want %v", err, store.ErrGone)
	}
	for _, want := range []string{path, "writes are disabled", "stop it", "restore a backup"} {
		if !strings.Contains(err.Error(), want) {
			t.Errorf("%q does not contain %q", err, want)
		}
	}
}

func TestLostFiles_IdleStoreStopsWatchers(t *testing.T) {
	for scenario, lose := range fileLosses {
		t.Run(scenario, func(t *testing.T) {
			t.Parallel()
			path := filepath.Join(t.TempDir(), "data", "store.db")
			s := mustOpen(t, Options{Path: path})
			w, err := s.Watch(t.Context(), 0)
			if err != nil {
				t.Fatal(err)
			}
			defer w.Close()
			if err := lose(path); err != nil {
				t.Fatal(err)
			}
			ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second)
			defer cancel()
			_, err = w.Next(ctx)
			checkGone(t, err, path)
		})
	}
}

func TestHealth_DetectsLostFilesImmediately(t *testing.T) {
	path := filepath.Join(t.TempDir(), "data", "store.db")
	s := mustOpen(t, Options{Path: path})
	if err := os.RemoveAll(filepath.Dir(path)); err != nil {
		t.Fatal(err)
	}
	checkGone(t, s.Health(), path)
	if err := s.Close(); err != nil {
		t.Fatal(err)
	}
	if err := s.Health(); !errors.Is(err, store.ErrClosed) {
		t.Fatalf("after Close: %v", err)
	}
}

func TestHealth_UnaffectedByExternalReader(t *testing.T) {
	path := filepath.Join(t.TempDir(), "store.db")
	s := mustOpen(t, Options{Path: path, checkpointPages: 4})
	for i := range 50 {
		if _, err := s.Apply(t.Context(), putRequest(fmt.Sprint("a", i))); err != nil {
			t.Fatal(err)
		}
		if i%10 == 0 { // like an operator running sqlite3
			if n := countOutside(t, path); n != i+1 {
				t.Fatalf("another process reads %d documents, want %d", n, i+1)
			}
		}
		if err := s.Health(); err != nil {
			t.Fatal(err)
		}
	}
}

// countOutside counts the documents from another process, without the store.
func countOutside(t *testing.T, path string) (n int) {
	t.Helper()
	out, err := command("count", path).Output()
	if err != nil {
		t.Fatal(err)
	}
	if _, err := fmt.Sscan(string(out), &n); err != nil {
		t.Fatal(err)
	}
	return n
}

func fileSize(t *testing.T, path string) int64 {
	t.Helper()
	st, err := os.Stat(path)
	if err != nil {
		t.Fatal(err)
	}
	return st.Size()
}

func TestOpen_RejectsSecondProcessWithoutLockFile(t *testing.T) {
	path := filepath.Join(t.TempDir(), "store.db")
	child := command("hold", path)
	lines, stdin := startChild(t, child)
	if !lines.Scan() || lines.Text() != "open" {
		t.Fatalf("child output = %q, want open", lines.Text())
	}
	stop(t, child.Process.Pid) // so that it cannot react
	if err := os.Remove(path + ".lock"); err != nil {
		t.Fatal(err)
	}
	for range 2 {
		_, err := Open(Options{Path: path})
		if !errors.Is(err, fsutil.ErrLocked) || !strings.Contains(err.Error(), "lock file was removed") {
			t.Fatalf("got %v, want %v", err, fsutil.ErrLocked)
		}
	}
	if err := child.Process.Kill(); err != nil {
		t.Fatal(err)
	}
	_ = stdin.Close()
	_ = child.Wait()
	mustOpen(t, Options{Path: path})
}

// A second process may create a new store at the same path. Closing the first must not touch its
// files.
func TestLostFiles_CloseLeavesNewStoreIntact(t *testing.T) {
	path := filepath.Join(t.TempDir(), "data", "store.db")
	child := command("commands", path)
	lines, stdin := startChild(t, child)
	c := &childSession{t, lines, stdin}
	c.expect("open")
	c.send("apply old", "done")
	if err := os.RemoveAll(filepath.Dir(path)); err != nil {
		t.Fatal(err)
	}
	s := mustOpen(t, Options{Path: path})
	if _, err := s.Apply(t.Context(), putRequest("new")); err != nil {
		t.Fatal(err)
	}
	c.send("apply more", "gone")
	if err := stdin.Close(); err != nil {
		t.Fatal(err)
	}
	if err := child.Wait(); err != nil {
		t.Fatal(err)
	}
	if _, err := s.Apply(t.Context(), putRequest("newer")); err != nil {
		t.Fatal(err)
	}
	if err := s.Health(); err != nil {
		t.Fatal(err)
	}
	if err := s.Close(); err != nil {
		t.Fatal(err)
	}
	s = mustOpen(t, Options{Path: path})
	list, _, err := s.List(t.Context(), store.Query{Kind: "thing"})
	if err != nil || len(list) != 2 {
		t.Fatalf("List = %v, %v; want 2 documents", list, err)
	}
}
