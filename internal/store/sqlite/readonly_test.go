//go:build integration && privileged

package sqlite

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"
)

func TestReadOnlyDisk_WritesFailAndReadsContinue(t *testing.T) {
	path := filepath.Join(t.TempDir(), "store.db")
	child := command("commands", path)
	lines, stdin := startChild(t, child)
	c := &childSession{t, lines, stdin}
	c.expect("open")
	c.send("apply a", "done")

	release := injectInto(t, child.Process.Pid, "inject=pwrite64,openat,open:error=EROFS", path+"-wal", path+".probe")
	c.send("apply b", "unknown") // the disk fails during this commit
	c.send("apply c", "read-only")
	c.send("apply b", "unknown") // the result cannot be looked up yet
	c.send("get a", "done")
	c.send("get c", "not found")
	release()

	c.send("get b", "not found")
	c.send("apply c", "done")
	c.send("apply b", "done")
	c.send("get b", "done")
	if err := stdin.Close(); err != nil {
		t.Fatal(err)
	}
	if err := child.Wait(); err != nil {
		t.Fatal(err)
	}
}

// injectInto attaches strace to pid and injects faults into system calls on paths.
func injectInto(t *testing.T, pid int, inject string, paths ...string) (release func()) {
	t.Helper()
	args := []string{"-f", "-qq", "-o", "/dev/null", "-p", fmt.Sprint(pid), "-e", inject}
	for _, p := range paths {
		args = append(args, "-P", p)
	}
	c := exec.Command(strace(t), args...)
	if err := c.Start(); err != nil {
		t.Fatal(err)
	}
	awaitTracer(t, pid, true)
	ended := false
	release = func() {
		if ended {
			return
		}
		ended = true
		if err := c.Process.Signal(syscall.SIGINT); err != nil {
			t.Error(err)
		}
		_ = c.Wait() // the error only reports the signal
		awaitTracer(t, pid, false)
	}
	t.Cleanup(release)
	return release
}

// awaitTracer waits until all threads of the process are traced, or none.
func awaitTracer(t *testing.T, pid int, traced bool) {
	t.Helper()
	for end := time.Now().Add(20 * time.Second); ; {
		all := true
		statuses, err := filepath.Glob(fmt.Sprintf("/proc/%d/task/*/status", pid))
		if err != nil || len(statuses) == 0 {
			return // the process exited
		}
		for _, name := range statuses {
			b, err := os.ReadFile(name)
			if err == nil && strings.Contains(string(b), "TracerPid:\t0\n") == traced {
				all = false
			}
		}
		if all {
			return
		}
		if time.Now().After(end) {
			t.Fatalf("process %d: traced is not %t", pid, traced)
		}
	}
}
