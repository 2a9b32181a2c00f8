package daemon

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strconv"
	"strings"

	"github.com/fairlead-platform/fairlead/internal/platform/errcode"
	"github.com/fairlead-platform/fairlead/internal/platform/fsutil"
)

// Folders within the data folder. Each role has its own, with a lock.
const (
	dirControl   = "control"
	dirAuthority = "authority"
	dirBucket    = "bucket"
	dirGateway   = "gateway"
	dirHost      = "host"
	dirProber    = "prober"
	dirAgent     = "agent"
	dirRelay     = "relay"
	fileLock     = "lock"
	fileFormat   = "format"
)

// format of the data folder as this program lays it out.
const format = 1

// lock is the control folder's: whoever holds it runs the control plane there.
type lock struct{ f *os.File }

// inUse says whether another process has the data folder, without making
// anything.
func inUse(data string) error {
	if _, err := os.Stat(filepath.Join(data, dirControl, fileLock)); errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	l, err := openData(data)
	if err != nil {
		return err
	}
	return l.Close()
}

// openData creates the control directory if necessary, locks it and checks its format.
func openData(data string) (*lock, error) {
	if err := os.MkdirAll(filepath.Join(data, dirControl), 0o700); err != nil {
		return nil, errcode.New(errcode.Invalid, "name another folder by --data", "cannot make data folder %s: %w", data, err)
	}
	f, err := fsutil.LockPIDFile(filepath.Join(data, dirControl, fileLock))
	if errors.Is(err, fsutil.ErrLocked) {
		return nil, errcode.New(errcode.Invalid, "stop that one first, or name another folder by --data", "data folder %s is %w", data, err)
	}
	if err != nil {
		return nil, errcode.New(errcode.Invalid, "name another folder by --data", "cannot use data folder %s: %w", data, err)
	}
	if err := checkFormat(data); err != nil {
		return nil, errors.Join(err, f.Close())
	}
	return &lock{f}, nil
}

// Close gives the folder to others.
func (l *lock) Close() error { return l.f.Close() }

// checkFormat refuses a folder that a newer program laid out, unchanged.
func checkFormat(data string) error {
	path := filepath.Join(data, dirControl, fileFormat)
	b, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		if err := os.WriteFile(path, fmt.Appendf(nil, "%d\n", format), 0o600); err != nil {
			return fmt.Errorf("cannot write %s: %w", path, err)
		}
		return nil
	}
	if err != nil {
		return fmt.Errorf("cannot read %s: %w", path, err)
	}
	n, err := strconv.Atoi(strings.TrimSpace(string(b)))
	if err != nil || n > format {
		return errcode.New(errcode.Invalid, "use the newer program, or another folder by --data",
			"data folder %s has format %q and was written by a newer program: this one knows formats up to %d", data, strings.TrimSpace(string(b)), format)
	}
	return nil
}

// take locks the file until it is closed.
func take(f *os.File, data string) error {
	if err := fsutil.TryLock(f); err != nil {
		return errcode.New(errcode.Invalid, "stop that one first, or name another folder by --data", "data folder %s is %w", data, err)
	}
	return nil
}
