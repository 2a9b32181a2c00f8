package fsutil

import (
	"errors"
	"fmt"
	"os"
	"strconv"
	"strings"
	"time"
)

// orphanTimeout limits the wait for a lock whose holder has exited. A killed process can leave a
// child between fork and exec, which keeps the lock file open until it is next scheduled.
const orphanTimeout = 5 * time.Second

// ErrLocked reports that another process holds a file lock.
var ErrLocked = errors.New("in use by another process")

// TryLock locks f exclusively until it is closed, or returns ErrLocked.
func TryLock(f *os.File) error { return flock(f, false, false) }

// TryLockShared is like TryLock, but allows other shared locks.
func TryLockShared(f *os.File) error { return flock(f, true, false) }

// Lock is like TryLock, but waits for the lock.
func Lock(f *os.File) error { return flock(f, false, true) }

// OpenLocked opens or creates the file at path and locks it with lock, for example TryLock.
func OpenLocked(path string, lock func(*os.File) error) (*os.File, error) {
	f, err := os.OpenFile(path, os.O_CREATE|os.O_RDWR, 0o600)
	if err != nil {
		return nil, err
	}
	if err := lock(f); err != nil {
		return nil, errors.Join(err, f.Close())
	}
	return f, nil
}

// LockPIDFile opens or creates path, locks it until the returned file is closed, and writes this
// process's pid to it. If a running process holds the lock, it fails immediately with an error
// that wraps ErrLocked and names the holder's pid.
func LockPIDFile(path string) (*os.File, error) {
	f, err := OpenLocked(path, TryLockPID)
	if err != nil {
		return nil, err
	}
	// Best effort: locking must also succeed on a full disk.
	if f.Truncate(0) == nil {
		_, _ = f.WriteAt(fmt.Appendf(nil, "%d\n", os.Getpid()), 0)
	}
	return f, nil
}

// TryLockPID locks f exclusively without modifying it. If f is already locked, it returns ErrLocked
// with the holder's pid, read from f. If that process has exited, it first retries briefly.
func TryLockPID(f *os.File) error {
	for deadline := time.Now().Add(orphanTimeout); ; time.Sleep(10 * time.Millisecond) {
		if err := TryLock(f); !errors.Is(err, ErrLocked) {
			return err
		}
		content, _ := os.ReadFile(f.Name()) // on failure, the holder is unknown
		pid, err := strconv.Atoi(strings.TrimSpace(string(content)))
		if err != nil {
			return ErrLocked
		}
		if !exited(pid) || time.Now().After(deadline) {
			return fmt.Errorf("%w, with pid %d", ErrLocked, pid)
		}
	}
}

// exited reports whether the process no longer exists or is a zombie.
func exited(pid int) bool {
	stat, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
	_, state, _ := strings.Cut(string(stat), ") ")
	return errors.Is(err, os.ErrNotExist) || strings.HasPrefix(state, "Z")
}
