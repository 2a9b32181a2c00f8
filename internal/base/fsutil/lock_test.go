package fsutil

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

func open(t *testing.T, path string) *os.File {
	t.Helper()
	f, err := os.OpenFile(path, os.O_CREATE|os.O_RDWR, 0o600)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { f.Close() })
	return f
}

// lockInChild writes pid to the lock file and has a child process hold the lock for d.
func lockInChild(t *testing.T, path string, pid int, d time.Duration) {
	t.Helper()
	f := open(t, path)
	if err := TryLock(f); err != nil {
		t.Fatal(err)
	}
	if _, err := f.WriteString(fmt.Sprintf("%d\n", pid)); err != nil {
		t.Fatal(err)
	}
	child := exec.Command("sleep", fmt.Sprint(d.Seconds()))
	child.ExtraFiles = []*os.File{f}
	if err := errors.Join(child.Start(), f.Close()); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		child.Process.Kill() // it may have exited
		child.Wait()
	})
}

func TestTryLockPID_WaitsOnlyForAnInheritedLock(t *testing.T) {
	dead := exec.Command("true")
	if err := dead.Run(); err != nil {
		t.Fatal(err)
	}
	path := filepath.Join(t.TempDir(), "lock")
	lockInChild(t, path, dead.Process.Pid, 500*time.Millisecond)
	if err := TryLockPID(open(t, path)); err != nil {
		t.Errorf("lock inherited from an exited owner: %v", err)
	}
	path = filepath.Join(t.TempDir(), "lock")
	lockInChild(t, path, os.Getpid(), 500*time.Millisecond)
	if err := TryLockPID(open(t, path)); err != nil {
		t.Errorf("lock inherited from this process: %v", err)
	}
	path = filepath.Join(t.TempDir(), "lock")
	lockInChild(t, path, os.Getppid(), time.Minute)
	synctest.Test(t, func(t *testing.T) {
		start := time.Now()
		if err := TryLockPID(open(t, path)); !errors.Is(err, ErrLocked) {
			t.Errorf("TryLockPID = %v, want ErrLocked", err)
		}
		if took := time.Since(start); took != 0 {
			t.Errorf("TryLockPID waited %s for a running owner", took)
		}
	})
}

func TestLockPIDFile_NamesHolderUntilClosed(t *testing.T) {
	path := filepath.Join(t.TempDir(), "lock")
	for range 2 {
		f, err := LockPIDFile(path)
		if err != nil {
			t.Fatal(err)
		}
		synctest.Test(t, func(*testing.T) { _, err = LockPIDFile(path) })
		if !errors.Is(err, ErrLocked) || !strings.Contains(err.Error(), fmt.Sprint(os.Getpid())) {
			t.Errorf("second lock: %v, want ErrLocked with this pid", err)
		}
		f.Close()
	}
}
