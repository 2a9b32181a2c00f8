//go:build integration

package sqlite

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/platform/store"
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

func TestAFailedCommitIsLookedUpAndItsAnswerIsTrue(t *testing.T) {
	for name, inject := range map[string]string{
		"syncs of the log":      "inject=fdatasync,fsync:error=EIO:when=5+6",
		"writes of the log":     "inject=pwrite64:error=EIO:when=31+47",
		"every sync for a time": "inject=fdatasync,fsync:error=EIO:when=2..6",
	} {
		t.Run(name, func(t *testing.T) {
			path := filepath.Join(t.TempDir(), "store.db")
			if err := mustOpen(t, Options{Path: path}).Close(); err != nil {
				t.Fatal(err)
			}
			child := command("faulty", path, strace(t), "-f", "-qq", "-o", "/dev/null", "-P", path+"-wal", "-e", inject)
			lines, _ := startChild(t, child)
			var refused, unknown int
			if !lines.Scan() {
				t.Fatalf("the child said nothing: %v", child.Wait())
			}
			if _, err := fmt.Sscanf(lines.Text(), "refused %d unknown %d", &refused, &unknown); err != nil {
				t.Fatal(err)
			}
			if err := child.Wait(); err != nil {
				t.Fatal(err)
			}
			if refused+unknown == 0 {
				t.Fatal("no commit failed: nothing was tested")
			}
			t.Logf("refused %d, unknown %d", refused, unknown)
			s := mustOpen(t, Options{Path: path})
			list, sequence, err := s.List(t.Context(), store.Query{Kind: "thing"})
			if err != nil || len(list) != 60 || sequence != 60 {
				t.Fatalf("%d documents at %d, want each done once: %v", len(list), sequence, err)
			}
		})
	}
}

func TestOnlyACommitThatHangsInTheDiskIsUnknown(t *testing.T) {
	path := filepath.Join(t.TempDir(), "store.db")
	if err := mustOpen(t, Options{Path: path}).Close(); err != nil {
		t.Fatal(err)
	}
	child := command("slow", path, strace(t), "-f", "-qq", "-o", "/dev/null", "-P", path+"-wal", "-e", "inject=fdatasync,fsync:delay_enter=1500000")
	if err := child.Run(); err != nil {
		t.Fatal(err)
	}
}

// TestAFolderLostWithinACommitLeavesThatCommitUnknown has the sync of the log
// take long, and the folder removed while it lasts.
func TestAFolderLostWithinACommitLeavesThatCommitUnknown(t *testing.T) {
	path := filepath.Join(t.TempDir(), "data", "store.db")
	if err := mustOpen(t, Options{Path: path}).Close(); err != nil {
		t.Fatal(err)
	}
	child := command("obey", path, strace(t), "-f", "-qq", "-o", "/dev/null", "-P", path+"-wal", "-e", "inject=fdatasync,fsync:delay_enter=1500000")
	lines, stdin := startChild(t, child)
	c := &obedient{t, lines, stdin}
	c.expect("open")
	before := length(t, path+"-wal")
	if _, err := fmt.Fprintln(stdin, "apply hangs"); err != nil {
		t.Fatal(err)
	}
	for end := time.Now().Add(20 * time.Second); length(t, path+"-wal") == before; {
		if time.Now().After(end) {
			t.Fatal("the commit does not begin")
		}
	}
	if err := os.RemoveAll(filepath.Dir(path)); err != nil {
		t.Fatal(err)
	}
	c.expect("unknown gone")
	c.say("apply other", "gone")
	c.say("apply hangs", "unknown gone")
	c.say("get other", "not found")
	if err := stdin.Close(); err != nil {
		t.Fatal(err)
	}
	if err := child.Wait(); err != nil {
		t.Fatal(err)
	}
}
