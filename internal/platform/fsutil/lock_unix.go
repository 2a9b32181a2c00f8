//go:build unix

package fsutil

import (
	"errors"
	"os"
	"syscall"
)

// TryLock locks f exclusively until it is closed, or returns ErrLocked.
func TryLock(f *os.File) error {
	err := syscall.Flock(int(f.Fd()), syscall.LOCK_EX|syscall.LOCK_NB)
	if errors.Is(err, syscall.EWOULDBLOCK) {
		return ErrLocked
	}
	return err
}
