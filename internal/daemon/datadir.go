package daemon

import (
	"errors"
	"os"
	"path/filepath"

	"github.com/fairlead-platform/fairlead/internal/platform/dataformat"
	"github.com/fairlead-platform/fairlead/internal/platform/errcode"
	"github.com/fairlead-platform/fairlead/internal/platform/fsutil"
	"github.com/fairlead-platform/fairlead/internal/platform/store/postgres"
	"github.com/fairlead-platform/fairlead/internal/platform/store/sqlite"
)

// Names within the data directory. Roles other than control use DATA/ROLE/NAME.
const (
	dirControl = "control"
	dirCA      = "ca"
	dirBucket  = "bucket"
	fileLock   = "lock"
	fileStore  = "store.db"
)

// dataDirError adds the directory and a hint to err, which may be nil.
func dataDirError(dir string, err error) error {
	if err == nil {
		return nil
	}
	hint := "choose another directory with --data"
	if errors.Is(err, fsutil.ErrLocked) {
		hint = "stop that process, or " + hint
	} else if errors.Is(err, dataformat.ErrIncompatible) {
		hint = "to keep this data, run the Fairlead binary that wrote it; otherwise move it away, or " + hint
	}
	return errcode.New(errcode.Invalid, hint, "cannot use data directory %s: %w", dir, err)
}

// checkControlData fails if the store URL is invalid, another control process is using the data
// directory, or the embedded store has an unsupported format. It modifies nothing.
func checkControlData(data, storeURL string) error {
	if err := postgres.CheckURL(storeURL); err != nil {
		return err
	}
	f, err := os.OpenFile(filepath.Join(data, dirControl, fileLock), os.O_RDWR, 0)
	if err == nil {
		err = errors.Join(fsutil.TryLockPID(f), f.Close())
	}
	if err = fsutil.IgnoreNotExist(err); err == nil && storeURL == "" {
		err = sqlite.CheckFormat(filepath.Join(data, dirControl, fileStore))
	}
	return dataDirError(data, err)
}

// lockRoleDir initializes a role's directory and locks it until the returned file is closed.
func lockRoleDir(dir string) (*os.File, error) {
	if err := dataformat.InitRoleDir(dir); err != nil {
		return nil, dataDirError(dir, err)
	}
	f, err := fsutil.LockPIDFile(filepath.Join(dir, fileLock))
	return f, dataDirError(dir, err)
}
