package users

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"syscall"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
)

// InstancesDir is the absolute path under which a host keeps the files of instances that run as other
// users, who can only traverse it.
//
// Only root may be able to write to it and its ancestors. The sticky bit is not enough, because
// programs such as npm and node load code from every ancestor of their working directory.
type InstancesDir string

// Check returns [errcode.Invalid] if the directory or an ancestor is unsuitable. If those that exist are
// suitable but one is missing, it returns [fs.ErrNotExist].
func (d InstancesDir) Check() error { return walkFromRoot(string(d), checkDir) }

// Create is like [InstancesDir.Check], but creates the missing directories.
func (d InstancesDir) Create() error {
	return walkFromRoot(string(d), func(dir string) error {
		if err := checkDir(dir); !errors.Is(err, fs.ErrNotExist) {
			return err
		}
		if err := createTraversable(dir); err != nil && !errors.Is(err, fs.ErrExist) {
			return fmt.Errorf("cannot create the instance directory (see --instance-dir): %w", err)
		}
		return checkDir(dir)
	})
}

// RemoveIfEmpty removes the directory unless instances still have files in it.
func (d InstancesDir) RemoveIfEmpty() {
	if d.Check() == nil {
		_ = syscall.Rmdir(string(d))
	}
}

// createTraversable creates dir atomically, so that a concurrent check never sees a mode that the
// umask has restricted.
func createTraversable(dir string) error {
	temp, err := os.MkdirTemp(filepath.Dir(dir), ".fairlead-")
	if err != nil {
		return err
	}
	defer os.Remove(temp)
	if err := os.Chmod(temp, 0o711); err != nil {
		return err
	}
	return os.Rename(temp, dir)
}

// walkFromRoot visits the ancestors of dir and then dir, until the first error.
func walkFromRoot(dir string, visit func(string) error) error {
	if parent := filepath.Dir(dir); parent != dir {
		if err := walkFromRoot(parent, visit); err != nil {
			return err
		}
	}
	return visit(dir)
}

func checkDir(dir string) error {
	var stat syscall.Stat_t
	if err := syscall.Lstat(dir, &stat); err != nil {
		return &fs.PathError{Op: "lstat", Path: dir, Err: err}
	}
	var problem string
	switch {
	case stat.Mode&syscall.S_IFMT != syscall.S_IFDIR:
		problem = "it is a link or a file"
	case stat.Uid != 0:
		problem = "root does not own it"
	case stat.Mode&0o022 != 0:
		problem = "other users can write to it"
	case stat.Mode&0o001 == 0:
		problem = "other users cannot enter it"
	default:
		return nil
	}
	return errcode.New(errcode.Invalid,
		"set --instance-dir to a path whose directories all belong to root and have mode 755 or 711",
		"cannot keep instance files under %s: %s", dir, problem)
}
