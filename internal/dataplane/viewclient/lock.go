package viewclient

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"github.com/fairlead-platform/fairlead/internal/platform/fsutil"
)

// dirLock gives one process write access to a directory. It is acquired on the first write and
// released even if the process crashes. Readers need no lock, because files are replaced atomically.
type dirLock struct{ file *os.File }

const lockName = "lock"

// errDirInUse is not fatal: views are still cached in memory.
var errDirInUse = errors.New("the directory is locked by another process; give each process its own")

func (l *dirLock) acquire(dir string) error {
	if l.file != nil {
		return nil
	}
	f, err := fsutil.OpenLocked(filepath.Join(dir, lockName), fsutil.TryLock)
	if errors.Is(err, fsutil.ErrLocked) {
		err = errDirInUse
	}
	if err != nil {
		return fmt.Errorf("cannot save the endpoint cache in %s: %w", dir, err)
	}
	l.file = f
	return nil
}

func (l *dirLock) release() {
	if l.file != nil {
		_ = l.file.Close() // closing releases the lock
		l.file = nil
	}
}
