package sqlite

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"

	"github.com/fairlead-platform/fairlead/internal/platform/fsutil"
	"github.com/fairlead-platform/fairlead/internal/platform/store"
)

// prepareDir creates the database's directory if necessary, and fails early if the directory or the
// file is not writable.
func prepareDir(path string) error {
	dir := filepath.Dir(path)
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return classifyError(err)
	}
	for _, p := range []string{dir, path} {
		err := unix.Access(p, unix.W_OK)
		if errors.Is(err, unix.EROFS) || errors.Is(err, unix.EACCES) {
			return fmt.Errorf("%s: %w: make it writable by this user, or choose another directory", p, store.ErrReadOnly)
		}
	}
	return nil
}

// syncDirs makes the directory entries of a new database durable.
func syncDirs(path string) error {
	dir := filepath.Dir(path)
	for _, p := range []string{dir, filepath.Dir(dir)} {
		// The parent may belong to another user.
		if err := fsutil.SyncDir(p); err != nil && !errors.Is(err, fs.ErrPermission) {
			return err
		}
	}
	return nil
}
