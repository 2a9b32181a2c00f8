package sqlite

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/fairlead-platform/fairlead/internal/base/fsutil"
	"github.com/fairlead-platform/fairlead/internal/base/notify"
	"github.com/fairlead-platform/fairlead/internal/store"
)

// fileCheckInterval is how often an idle store checks for changes to its files by other programs.
const fileCheckInterval = time.Second

// openFiles tracks the store's files to detect their removal or replacement. SQLite keeps writing to
// an unlinked file, so acknowledged writes would otherwise be lost.
type openFiles struct {
	path     string
	lock     *os.File
	database *os.File // nil until openAndLock succeeds
	// locked identifies the lock and database files, by path.
	locked map[string]fs.FileInfo
	// wal identifies the write-ahead log and its index, by path. It is nil while disconnected.
	wal map[string]fs.FileInfo
}

// openAndLock opens or creates the database file and locks it. SQLite copies its 0600 mode to the WAL.
func (f *openFiles) openAndLock() error {
	if f.database != nil {
		return nil
	}
	database, err := os.OpenFile(f.path, os.O_CREATE|os.O_RDWR, 0o600)
	if err != nil {
		return classifyError(err)
	}
	if err := lockDatabase(database); err != nil {
		return errors.Join(err, database.Close())
	}
	locked := map[string]fs.FileInfo{}
	for _, file := range []*os.File{database, f.lock} {
		st, err := file.Stat()
		if err != nil {
			return errors.Join(err, database.Close())
		}
		locked[file.Name()] = st
	}
	f.database, f.locked = database, locked
	return nil
}

// lockOffset is the byte of the database file to lock, beyond SQLite's locks and any file size.
const lockOffset = 1 << 62

// lockDatabase locks the database file, which excludes a second process even if the lock file was
// removed. It uses an open file description lock, which is independent of SQLite's locks.
func lockDatabase(f *os.File) error {
	lock := unix.Flock_t{Type: unix.F_WRLCK, Whence: unix.SEEK_SET, Start: lockOffset, Len: 1}
	err := unix.FcntlFlock(f.Fd(), unix.F_OFD_SETLK, &lock)
	if errors.Is(err, unix.EAGAIN) || errors.Is(err, unix.EACCES) {
		return fmt.Errorf("%w, whose lock file was removed: stop that process first, or choose another directory", fsutil.ErrLocked)
	}
	if err != nil {
		return fmt.Errorf("cannot lock %s: %w", f.Name(), err)
	}
	return nil
}

// trackWAL remembers the current write-ahead log files, to detect their later removal.
func (f *openFiles) trackWAL() error {
	wal := map[string]fs.FileInfo{}
	for _, path := range []string{f.path + "-wal", f.path + "-shm"} {
		st, err := os.Stat(path)
		if err != nil {
			return errors.Join(missingFileError(path, err), err)
		}
		wal[path] = st
	}
	f.wal = wal
	return f.check()
}

// check returns an error wrapping store.ErrGone if any file was removed or replaced.
func (f *openFiles) check() error {
	for _, files := range []map[string]fs.FileInfo{f.locked, f.wal} {
		for path, want := range files {
			got, err := os.Stat(path)
			if err := missingFileError(path, err); err != nil {
				return err
			}
			if err == nil && !os.SameFile(got, want) {
				return fmt.Errorf("%w: %s is not the file that this process opened", store.ErrGone, path)
			}
		}
	}
	return nil
}

// missingFileError returns an error wrapping store.ErrGone if statErr, from os.Stat, means that path
// no longer exists. Otherwise it returns nil.
func missingFileError(path string, statErr error) error {
	for _, missing := range []error{fs.ErrNotExist, syscall.ENOTDIR, syscall.ELOOP, syscall.ESTALE} {
		if errors.Is(statErr, missing) {
			return fmt.Errorf("%w: %s is missing", store.ErrGone, path)
		}
	}
	return nil // after other errors, such as denied permission, writes are still durable
}

// close releases the file locks. Close the SQLite connections first, because closing any descriptor
// of the database file drops SQLite's own locks.
func (f *openFiles) close() error {
	var err error
	if f.database != nil {
		err = f.database.Close()
	}
	return errors.Join(err, f.lock.Close())
}

// checkFiles returns an error, and stops all watchers, if the store's files were removed or replaced.
// Only the writer goroutine may call it, because the files stay open until it exits.
func (s *Store) checkFiles() error {
	if err := s.filesGoneError(); err != nil {
		return err
	}
	s.connsMu.RLock()
	defer s.connsMu.RUnlock()
	return s.checkFilesLocked()
}

// checkFilesLocked makes writes and watches fail permanently if the files were removed or replaced.
func (s *Store) checkFilesLocked() error {
	err := s.files.check()
	if err == nil {
		return nil
	}
	err = fmt.Errorf("%w; writes are disabled, and existing data is readable only until this process exits: %s", err, s.restoreAdvice())
	if s.gone.CompareAndSwap(nil, &err) {
		s.options.Log.Error("the store's files were removed or replaced; writes are disabled", "path", s.options.Path, "error", err)
	}
	s.cancelFeed(s.filesGoneError())
	return s.filesGoneError()
}

// filesGoneError returns an error if the store's files are known to have been removed or replaced.
func (s *Store) filesGoneError() error {
	if err := s.gone.Load(); err != nil {
		return *err
	}
	return nil
}

// Health returns an error if the store's files were removed or replaced (store.ErrGone), a read found
// corruption, or the store is closed (store.ErrClosed). Errors are permanent, so the process should
// exit. Health is cheap and safe for concurrent use.
func (s *Store) Health() error {
	s.connsMu.RLock()
	defer s.connsMu.RUnlock()
	if notify.IsClosed(s.done) {
		return store.ErrClosed // the files are being closed
	}
	if err := s.filesGoneError(); err != nil {
		return err
	}
	if corruption := s.corruption.Load(); corruption != nil {
		return *corruption
	}
	return s.checkFilesLocked()
}

// lockFiles creates the database's directory if necessary, and takes its lock file. It fails early if
// the directory or the database is not writable.
func lockFiles(path string) (*openFiles, error) {
	dir := filepath.Dir(path)
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return nil, classifyError(err)
	}
	for _, p := range []string{dir, path} {
		err := unix.Access(p, unix.W_OK)
		if errors.Is(err, unix.EROFS) || errors.Is(err, unix.EACCES) {
			return nil, fmt.Errorf("%s: %w: make it writable by this user, or choose another directory", p, store.ErrReadOnly)
		}
	}
	lock, err := fsutil.LockPIDFile(path + ".lock")
	if err != nil {
		return nil, classifyError(err)
	}
	return &openFiles{path: path, lock: lock}, nil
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

// detectExternalWrites checks, once per fileCheckInterval, whether another program such as sqlite3 has
// modified the database. Such changes bypass the commit log, so watchers must list again. Only the
// writer goroutine may call it.
func (s *Store) detectExternalWrites() {
	if s.needsReopen || time.Since(s.dataVersionCheckedAt) < fileCheckInterval {
		return
	}
	s.dataVersionCheckedAt = time.Now()
	// Errors are ignored: the check repeats, and the next write reports any lasting problem.
	p, err := s.conns.readLogState(context.Background())
	if err != nil || p.dataVersion == s.state.dataVersion {
		return
	}
	s.state = p
	s.options.Log.Warn("another program modified the store; reloading its contents", "path", s.options.Path)
	s.feed.Invalidate(p.sequence, fmt.Errorf("another program modified the store: %w", store.ErrTooOld))
}
