package fsutil

import (
	"errors"
	"fmt"
	"os"
	"strconv"
	"strings"
	"time"
)

// deadHolderTimeout limits the wait for a file lock whose holder has exited. A child that the holder
// had just forked keeps the lock until it calls exec.
const deadHolderTimeout = 5 * time.Second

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
// process's pid to it. If another process holds the lock, it fails immediately with an error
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

// TryLockPID takes an exclusive lock on the PID file f, without writing to it. If another process
// holds the lock, the error wraps ErrLocked and includes the PID in the file.
func TryLockPID(f *os.File) error {
	for deadline := time.Now().Add(deadHolderTimeout); ; time.Sleep(10 * time.Millisecond) {
		if err := TryLock(f); !errors.Is(err, ErrLocked) {
			return err
		}
		content, _ := os.ReadFile(f.Name()) // on failure, the holder is unknown
		pid, err := strconv.Atoi(strings.TrimSpace(string(content)))
		if err != nil {
			return ErrLocked
		}
		// Keep trying if only a child may hold the lock: its parent has exited, or is this process.
		if pid != os.Getpid() && !processExited(pid) || time.Now().After(deadline) {
			return fmt.Errorf("%w, with pid %d", ErrLocked, pid)
		}
	}
}

// processExited reports whether the process no longer exists or is a zombie.
func processExited(pid int) bool {
	stat, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
	_, state, _ := strings.Cut(string(stat), ") ")
	return errors.Is(err, os.ErrNotExist) || strings.HasPrefix(state, "Z")
}
