package users

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"sync"
	"syscall"
)

// InstancesDir is the parent of the directories of instances that run as other users, who can only
// traverse it. It is usually in /var/tmp, where any user can take its name while it does not exist, so
// Path may be used only after Create or Open has succeeded. It is safe for concurrent use.
type InstancesDir struct {
	Path string

	mu     sync.Mutex
	locked *os.File // nil until it is opened
}

// Create is like [InstancesDir.Open], but creates the directory if necessary.
func (d *InstancesDir) Create() error {
	if err := os.Mkdir(d.Path, 0o711); err != nil && !errors.Is(err, fs.ErrExist) {
		return fmt.Errorf("cannot create the directory for instance files: %w", err)
	}
	return d.Open()
}

// Open checks that Path is a directory of the host's user, and not a link. It holds a shared lock
// until Close, which keeps systemd-tmpfiles from deleting the files of long-running instances.
func (d *InstancesDir) Open() error {
	f, err := os.OpenFile(d.Path, os.O_RDONLY|syscall.O_DIRECTORY|syscall.O_NOFOLLOW, 0)
	if err != nil {
		return fmt.Errorf("cannot open the directory for instance files: %w", err)
	}
	if err := restrictToOwner(f); err != nil {
		f.Close()
		return fmt.Errorf("cannot use %s for instance files: %w", d.Path, err)
	}
	_ = syscall.Flock(int(f.Fd()), syscall.LOCK_SH|syscall.LOCK_NB) // the next call tries again
	d.replaceLock(f)
	return nil
}

// restrictToOwner lets other users only traverse dir, which must belong to the host's user.
func restrictToOwner(dir *os.File) error {
	var stat syscall.Stat_t
	if err := syscall.Fstat(int(dir.Fd()), &stat); err != nil || int(stat.Uid) != os.Geteuid() {
		return cmp.Or(err, errors.New("it belongs to another user"))
	}
	return dir.Chmod(0o711)
}

// Close releases the lock.
func (d *InstancesDir) Close() { d.replaceLock(nil) }

func (d *InstancesDir) replaceLock(f *os.File) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.locked != nil {
		d.locked.Close()
	}
	d.locked = f
}
