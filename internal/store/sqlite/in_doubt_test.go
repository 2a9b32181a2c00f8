//go:build integration && privileged

package sqlite

import (
	"path/filepath"
	"testing"
)

// The caller abandons a slow commit, which then succeeds. A retry while the disk is failing cannot
// look up the result, so it must not report that nothing was written.
func TestApply_AbandonedCommitStaysUnknownOnDiskError(t *testing.T) {
	path := filepath.Join(t.TempDir(), "store.db")
	child := command("commands", path)
	lines, stdin := startChild(t, child)
	c := &childSession{t, lines, stdin}
	c.expect("open")
	release := injectInto(t, child.Process.Pid, "inject=fdatasync,fsync:delay_enter=1500000", path+"-wal")
	c.send("abandon hangs", "unknown")
	c.send("abandon waits", "context deadline exceeded") // still queued, so canceled
	c.send("apply next", "done")                         // waits for the slow commit
	release()

	release = injectInto(t, child.Process.Pid, "inject=pwrite64,openat,open:error=EROFS", path+"-wal", path+".probe")
	c.send("apply torn", "unknown") // the disk fails during this commit
	c.send("apply hangs", "unknown")
	c.send("apply waits", "read-only")
	release()

	c.send("apply hangs", "done")
	c.send("get hangs", "done")
	c.send("get waits", "not found")
	if err := stdin.Close(); err != nil {
		t.Fatal(err)
	}
	if err := child.Wait(); err != nil {
		t.Fatal(err)
	}
}
