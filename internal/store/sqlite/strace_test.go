//go:build integration

package sqlite

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/store"
)

// strace returns the path of strace, which records and injects system calls.
func strace(t *testing.T) string {
	t.Helper()
	path, err := exec.LookPath("strace")
	if err != nil {
		t.Fatal("strace is missing: install it (Debian: apt-get install strace)")
	}
	return path
}

func TestApply_ResolvesFailedCommits(t *testing.T) {
	for name, inject := range map[string]string{
		"WAL syncs":         "inject=fdatasync,fsync:error=EIO:when=5+6",
		"WAL writes":        "inject=pwrite64:error=EIO:when=31+47",
		"consecutive syncs": "inject=fdatasync,fsync:error=EIO:when=2..6",
	} {
		t.Run(name, func(t *testing.T) {
			path := filepath.Join(t.TempDir(), "store.db")
			if err := mustOpen(t, Options{Path: path}).Close(); err != nil {
				t.Fatal(err)
			}
			child := command("faulty", path, strace(t), "-f", "-qq", "-o", "/dev/null", "-P", path+"-wal", "-e", inject)
			lines, _ := startChild(t, child)
			var failed, unknown int
			if !lines.Scan() {
				t.Fatalf("no output from the child: %v", child.Wait())
			}
			if _, err := fmt.Sscanf(lines.Text(), "failed %d unknown %d", &failed, &unknown); err != nil {
				t.Fatal(err)
			}
			if err := child.Wait(); err != nil {
				t.Fatal(err)
			}
			if failed+unknown == 0 {
				t.Fatal("no commit failed: nothing was tested")
			}
			t.Logf("failed %d, unknown %d", failed, unknown)
			s := mustOpen(t, Options{Path: path})
			list, sequence, err := s.List(t.Context(), store.Query{Kind: "thing"})
			if err != nil || len(list) != 60 || sequence != 60 {
				t.Fatalf("%d documents at sequence %d, want 60 at 60: %v", len(list), sequence, err)
			}
		})
	}
}

func TestApply_TimeoutIsUnknownOnlyDuringCommit(t *testing.T) {
	path := filepath.Join(t.TempDir(), "store.db")
	if err := mustOpen(t, Options{Path: path}).Close(); err != nil {
		t.Fatal(err)
	}
	child := command("slow", path, strace(t), "-f", "-qq", "-o", "/dev/null", "-P", path+"-wal", "-e", "inject=fdatasync,fsync:delay_enter=1500000")
	if err := child.Run(); err != nil {
		t.Fatal(err)
	}
}

// The directory is removed during a slow WAL sync.
func TestLostFiles_InFlightCommitIsUnknown(t *testing.T) {
	path := filepath.Join(t.TempDir(), "data", "store.db")
	if err := mustOpen(t, Options{Path: path}).Close(); err != nil {
		t.Fatal(err)
	}
	child := command("commands", path, strace(t), "-f", "-qq", "-o", "/dev/null", "-P", path+"-wal", "-e", "inject=fdatasync,fsync:delay_enter=1500000")
	lines, stdin := startChild(t, child)
	c := &childSession{t, lines, stdin}
	c.expect("open")
	before := fileSize(t, path+"-wal")
	if _, err := fmt.Fprintln(stdin, "apply hangs"); err != nil {
		t.Fatal(err)
	}
	for end := time.Now().Add(20 * time.Second); fileSize(t, path+"-wal") == before; {
		if time.Now().After(end) {
			t.Fatal("the commit did not start")
		}
	}
	if err := os.RemoveAll(filepath.Dir(path)); err != nil {
		t.Fatal(err)
	}
	c.expect("unknown gone")
	c.send("apply other", "gone")
	c.send("apply hangs", "unknown gone")
	c.send("get other", "not found")
	if err := stdin.Close(); err != nil {
		t.Fatal(err)
	}
	if err := child.Wait(); err != nil {
		t.Fatal(err)
	}
}
