package sqlite

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"

	driver "modernc.org/sqlite"
	codes "modernc.org/sqlite/lib"

	"github.com/fairlead-platform/fairlead/internal/base/fsutil"
	"github.com/fairlead-platform/fairlead/internal/store"
)

// primaryCode returns SQLite's primary result code in err, or zero.
func primaryCode(err error) int {
	if e, ok := errors.AsType[*driver.Error](err); ok {
		return e.Code() & 0xff
	}
	return 0
}

var errLost = errors.New("the file is missing or empty, although it has been used")

// IsCorrupt reports whether err indicates a corrupt database, or one whose file is lost.
func IsCorrupt(err error) bool {
	code := primaryCode(err)
	return code == codes.SQLITE_CORRUPT || code == codes.SQLITE_NOTADB || errors.Is(err, errLost)
}

// classifyError wraps err with store.ErrFull or store.ErrReadOnly, where applicable.
func classifyError(err error) error {
	switch {
	case err == nil, errors.Is(err, store.ErrFull), errors.Is(err, store.ErrReadOnly):
		return err
	case primaryCode(err) == codes.SQLITE_FULL, errors.Is(err, syscall.ENOSPC), errors.Is(err, syscall.EDQUOT):
		return fmt.Errorf("%w: %w", store.ErrFull, err)
	case primaryCode(err) == codes.SQLITE_READONLY, errors.Is(err, syscall.EROFS), errors.Is(err, syscall.EACCES):
		return fmt.Errorf("%w: %w", store.ErrReadOnly, err)
	}
	return err
}

// diagnoseError wraps err with store.ErrFull or store.ErrReadOnly, where applicable. For a generic
// I/O error, it finds the cause by writing a test file next to the database at path.
func diagnoseError(path string, err error) error {
	err = classifyError(err)
	if code := primaryCode(err); code != codes.SQLITE_IOERR && code != codes.SQLITE_CANTOPEN {
		return err
	}
	if cause := classifyError(probeWrite(path)); errors.Is(cause, store.ErrFull) || errors.Is(cause, store.ErrReadOnly) {
		return fmt.Errorf("%w (%w)", cause, err)
	}
	return err
}

// withAdvice prefixes cause with an explanation and next steps for the operator.
func (s *Store) withAdvice(cause error) error {
	dir := filepath.Dir(s.options.Path)
	switch {
	case errors.Is(cause, store.ErrGone), errors.Is(cause, store.ErrClosed):
		return cause
	case IsCorrupt(cause):
		condition := " is corrupt: "
		if errors.Is(cause, errLost) {
			condition = " is lost: "
		}
		return adviceError{cause, "the store file " + s.options.Path + condition + s.restoreAdvice()}
	case errors.Is(cause, store.ErrFull) && s.ReserveUsedUp():
		return adviceError{cause, store.ErrFull.Error() + ": free disk space in " + dir + "; the store's reserve is used up"}
	case errors.Is(cause, store.ErrFull):
		return adviceError{cause, store.ErrFull.Error() + ": free disk space in " + dir + "; until then only deletes and essential writes are accepted"}
	case errors.Is(cause, store.ErrReadOnly):
		return adviceError{cause, store.ErrReadOnly.Error() + ": make " + dir + " writable by this user, and check that it is mounted read-write"}
	}
	return adviceError{cause, "the store's disk or database failed: check the disk that contains " + dir}
}

// restoreAdvice tells the operator how to replace a database that cannot be used.
func (s *Store) restoreAdvice() string {
	return "restore a backup with `fairlead cluster restore FILE --replace`. If `fairlead control` is running, stop it first; " +
		"if `fairlead up` is, restart it first. Instances keep running. " +
		"To start with an empty store instead, stop the process and move " + s.options.Path + "* away"
}

// adviceError prints advice for the operator before its cause.
type adviceError struct {
	cause error
	text  string
}

func (e adviceError) Error() string {
	if strings.HasPrefix(e.text, e.cause.Error()) {
		return e.text
	}
	return e.text + " (" + e.cause.Error() + ")"
}

func (e adviceError) Unwrap() error { return e.cause }

// probeWrite tests whether the disk accepts writes, using a temporary 8 KiB file next to path.
func probeWrite(path string) error {
	name := path + ".probe"
	err := os.WriteFile(name, make([]byte, 8<<10), 0o600)
	return errors.Join(err, fsutil.IgnoreNotExist(os.Remove(name)))
}
