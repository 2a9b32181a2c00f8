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

// prepareFolder makes the database's folder and file where they are missing,
// and refuses what cannot be written before anything is touched.
func prepareFolder(path string) error {
	folder := filepath.Dir(path)
	if err := os.MkdirAll(folder, 0o700); err != nil {
		return classified(err)
	}
	for _, p := range []string{folder, path} {
		err := unix.Access(p, unix.W_OK)
		if errors.Is(err, unix.EROFS) || errors.Is(err, unix.EACCES) {
			return fmt.Errorf("%s: %w: make it writable for this user, or name another folder", p, store.ErrReadOnly)
		}
	}
	return nil
}

// syncFolders makes the names of a new database survive power loss.
func syncFolders(path string) error {
	folder := filepath.Dir(path)
	for _, p := range []string{folder, filepath.Dir(folder)} {
		// The parent may belong to another user.
		if err := fsutil.SyncDir(p); err != nil && !errors.Is(err, fs.ErrPermission) {
			return err
		}
	}
	return nil
}
