// Package statedir stores a host's state as checksummed JSON records. It tolerates corrupt records
// and keeps accepting writes for a while after the disk fills up.
package statedir

import (
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"sync"
	"sync/atomic"

	"golang.org/x/sys/unix"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/fsutil"
)

// SafeName matches names that are safe to use as file names.
var SafeName = sync.OnceValue(func() *regexp.Regexp { return regexp.MustCompile(`^[a-zA-Z0-9][a-zA-Z0-9._-]{0,200}$`) })

// Dir is a host's locked state directory.
type Dir struct {
	Root    string
	Log     *slog.Logger
	Ballast *Ballast // reserved disk space, released when the disk is full
	// WriteFile replaces a file atomically. Tests override it to simulate a full disk.
	WriteFile func(path string, data []byte) error

	lock     *os.File
	writeErr atomic.Pointer[error] // why the disk refuses writes although it is not full, or nil

	mu       sync.Mutex
	obsolete map[string]bool // records to remove once the disk accepts writes again
}

// Open creates and locks root, creates its subdirectories and removes temporary files left by a
// crash. It returns [errcode.Conflict] if another process holds the lock.
func Open(root string, log *slog.Logger, subdirs ...string) (*Dir, error) {
	if err := os.MkdirAll(root, 0o700); err != nil {
		return nil, fmt.Errorf("cannot create the host's directory: %w", err)
	}
	f := &Dir{Root: root, Log: log, WriteFile: fsutil.WriteFile}
	var err error
	if f.lock, err = fsutil.LockPIDFile(f.Path("lock")); errors.Is(err, fsutil.ErrLocked) {
		return nil, errcode.New(errcode.Conflict, "stop the other process, or give this host another directory",
			"cannot lock %s: %w", root, err)
	} else if err != nil {
		return nil, fmt.Errorf("cannot lock %s: %w", root, err)
	}
	for _, sub := range append([]string{""}, subdirs...) {
		stale, globErr := filepath.Glob(f.Path(sub, fsutil.TempPattern))
		err = errors.Join(err, globErr, os.MkdirAll(f.Path(sub), 0o700))
		for _, name := range stale {
			err = errors.Join(err, os.Remove(name))
		}
	}
	if err != nil {
		f.Close()
		return nil, fmt.Errorf("cannot prepare the host's directory: %w", err)
	}
	f.Ballast = &Ballast{path: f.Path("ballast"), log: log, FreeSpace: freeDiskBytes}
	f.Ballast.fillLocked()
	return f, nil
}

// InUse reports whether a running host holds the lock of the data directory root.
func InUse(root string) bool {
	f, err := os.Open(filepath.Join(root, "lock"))
	if err != nil {
		return false
	}
	defer f.Close()
	return errors.Is(fsutil.TryLockShared(f), fsutil.ErrLocked)
}

// Close releases the lock.
func (d *Dir) Close() { _ = d.lock.Close() }

// Path returns a path within the directory.
func (d *Dir) Path(parts ...string) string {
	return filepath.Join(append([]string{d.Root}, parts...)...)
}

// Write atomically and durably replaces a record.
func (d *Dir) Write(name string, v any) error {
	b, err := json.Marshal(v)
	if err != nil {
		return fmt.Errorf("cannot write %s: %w", name, err)
	}
	obsolete := d.setObsolete(name, false)
	if err := d.Ballast.retryWhileFull(func() error { return d.WriteFile(d.Path(name), addChecksum(b)) }); err != nil {
		d.setObsolete(name, obsolete)
		d.noteWrite(err)
		return errcode.Wrap(errcode.Exhausted, "", err)
	}
	return nil
}

func (d *Dir) setObsolete(name string, obsolete bool) (was bool) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if was = d.obsolete[name]; !obsolete {
		delete(d.obsolete, name)
	} else if d.obsolete != nil {
		d.obsolete[name] = true
	} else {
		d.obsolete = map[string]bool{name: true}
	}
	return was
}

func (d *Dir) noteWrite(err error) {
	if err == nil || IsDiskFull(err) {
		d.writeErr.Store(nil)
	} else {
		d.writeErr.Store(&err)
	}
}

// CheckDisk refills the ballast, and notices when the disk becomes read-only or accepts writes again. It writes
// only if there is a doubt. Call it periodically.
func (d *Dir) CheckDisk() {
	d.Ballast.Refill()
	// After an error, newer kernels refuse writes to ext4 without marking the mount read-only, so access(2) does not show it.
	f, err := os.OpenFile(d.lock.Name(), os.O_WRONLY, 0)
	if err == nil {
		_ = f.Close()
	}
	if d.writeErr.Load() != nil || errors.Is(err, unix.EROFS) || errors.Is(err, unix.EIO) {
		d.noteWrite(d.WriteFile(d.Path("probe"), []byte("\n")))
	}
	if d.Writable() == nil {
		d.mu.Lock()
		defer d.mu.Unlock()
		maps.DeleteFunc(d.obsolete, func(name string, _ bool) bool { return d.remove(name) == nil })
	}
}

// Writable returns [errcode.Exhausted] while writes fail for another reason than a full disk.
func (d *Dir) Writable() error {
	err := d.writeErr.Load()
	if err == nil {
		return nil
	}
	cause := *err
	if errno, ok := errors.AsType[unix.Errno](cause); ok {
		cause = errno // without the name of a temporary file, which changes
	}
	return errcode.New(errcode.Exhausted, "repair the file system", "the host cannot write to %s: %w", d.Root, cause)
}

// WriteUnsynced replaces a record without waiting for the disk. After a failure or a crash of the process, the
// record is missing or corrupt rather than outdated.
func (d *Dir) WriteUnsynced(name string, v any) error {
	b, err := json.Marshal(v)
	if err = errors.Join(err, fsutil.IgnoreNotExist(os.Remove(d.Path(name)))); err != nil {
		return err
	}
	return os.WriteFile(d.Path(name), addChecksum(b), 0o600)
}

// Remove deletes a record if it exists. After an error, [Dir.CheckDisk] tries again, unless the record is written first.
func (d *Dir) Remove(name string) error {
	err := d.remove(name)
	d.setObsolete(name, err != nil)
	return err
}

func (d *Dir) remove(name string) error {
	if err := os.Remove(d.Path(name)); err != nil && !errors.Is(err, os.ErrNotExist) {
		return fmt.Errorf("cannot remove %s: %w", name, err)
	}
	return fsutil.SyncDir(filepath.Dir(d.Path(name)))
}
