package dir

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"syscall"

	"github.com/fairlead-platform/fairlead/internal/base/fsutil"
)

var errMoved = errors.New("the bucket directory was removed or replaced during the write; try again")

// currentRoot returns the bucket's root, reopening or recreating it if it was replaced or removed.
func (b *Bucket) currentRoot() (*os.Root, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.root == nil {
		return nil, fmt.Errorf("the bucket is closed: %w", fs.ErrClosed)
	}
	if b.isCurrent(b.root) {
		return b.root, nil
	}
	root, err := openRoot(b.dir, isAbandonedTempFile)
	if err != nil {
		return nil, fmt.Errorf("cannot reopen bucket directory %s after it was removed or replaced: %w", b.dir, err)
	}
	b.warn("reopened the bucket directory after it was removed or replaced; its previous blobs are lost")
	_ = b.root.Close() // a directory handle has nothing to flush
	b.root = root
	return root, nil
}

// isCurrent reports whether root is still the directory at the bucket's path. It assumes so if the
// path cannot be checked, for example because of a parent's permissions.
func (b *Bucket) isCurrent(root *os.Root) bool {
	got, err := os.Stat(b.dir)
	if err != nil {
		return !errors.Is(err, fs.ErrNotExist) && !errors.Is(err, syscall.ENOTDIR)
	}
	want, err := root.Stat(".")
	return err == nil && os.SameFile(got, want)
}

// writableRoot returns the bucket's open directory, recreating it or its subdirectories if missing.
func (b *Bucket) writableRoot() (*os.Root, error) {
	root, err := b.currentRoot()
	if err != nil {
		return nil, err
	}
	created, err := ensureSubdirs(root)
	if err != nil {
		return nil, fmt.Errorf("cannot create subdirectories in %s: %w", b.dir, err)
	}
	if created {
		b.warn("recreated a missing subdirectory of the bucket")
	}
	return root, nil
}

func (b *Bucket) warn(msg string) {
	if b.Log != nil {
		b.Log.Warn(msg, "dir", b.dir)
	}
}

// ensureSubdirs creates root's blobs and tmp directories, and reports whether either was missing.
func ensureSubdirs(root *os.Root) (created bool, err error) {
	for _, f := range []string{tmpDir, blobsDir} {
		err := root.Mkdir(f, 0o700)
		if err != nil && !errors.Is(err, fs.ErrExist) {
			return created, wrapDiskFull(err)
		}
		created = created || err == nil
	}
	if !created {
		return false, nil
	}
	return true, fsutil.SyncDirIn(root, ".")
}

// Health returns an error with repair advice if the bucket's directories cannot be opened or
// recreated. It is cheap and safe for concurrent use.
func (b *Bucket) Health() error {
	if _, err := b.writableRoot(); err != nil {
		return fmt.Errorf("cannot store artifacts: %w; ensure that %s is a directory writable by this user (no restart is needed)", err, b.dir)
	}
	return nil
}
