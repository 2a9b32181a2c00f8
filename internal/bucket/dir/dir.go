// Package dir implements bucket.Bucket in a local directory. Writes are atomic and durable, and no
// blob name can escape the directory.
package dir

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/fsutil"
	"github.com/fairlead-platform/fairlead/internal/bucket"
)

// The blob named a/b is stored at blobs/+a/=b. Directories and files get different prefixes so that
// blobs named a and a/b can both exist. Writes in progress are in tmp.
const (
	blobsDir   = "blobs"
	tmpDir     = "tmp"
	dirPrefix  = "+"
	filePrefix = "="
)

// Bucket stores blobs in a directory, which it reopens if the directory is removed or replaced.
// Several processes may use the same directory only if all of them open it with [OpenShared].
type Bucket struct {
	// Log, if set before first use, receives a warning when a directory is reopened or recreated.
	Log *slog.Logger

	dir  string
	mu   sync.Mutex // guards root
	root *os.Root   // nil after Close
}

var _ bucket.Bucket = (*Bucket)(nil)

// Open opens dir, creating it with mode 0700 if necessary, and removes leftover temporary files.
func Open(dir string) (*Bucket, error) {
	return openBucket(dir, func(fs.FileInfo) bool { return true })
}

// abandonedTempFileAge is the age at which a temporary file in a shared directory is considered abandoned.
const abandonedTempFileAge = 24 * time.Hour

// OpenShared is like Open, but keeps recent temporary files, which other processes may be writing.
func OpenShared(dir string) (*Bucket, error) {
	return openBucket(dir, isAbandonedTempFile)
}

func isAbandonedTempFile(st fs.FileInfo) bool { return time.Since(st.ModTime()) > abandonedTempFileAge }

// openBucket opens the bucket in dir, and deletes the temporary files that match isAbandoned.
func openBucket(dir string, isAbandoned func(fs.FileInfo) bool) (*Bucket, error) {
	dir, err := filepath.Abs(dir)
	if err != nil {
		return nil, fmt.Errorf("cannot open the bucket %s: %w", dir, err)
	}
	root, err := openRoot(dir, isAbandoned)
	if err != nil {
		return nil, fmt.Errorf("cannot open the bucket %s: %w", dir, err)
	}
	return &Bucket{dir: dir, root: root}, nil
}

// openRoot opens or creates dir, and deletes the temporary files that match isAbandoned.
func openRoot(dir string, isAbandoned func(fs.FileInfo) bool) (_ *os.Root, err error) {
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return nil, wrapDiskFull(err)
	}
	root, err := os.OpenRoot(dir)
	if err != nil {
		return nil, err
	}
	defer func() {
		if err != nil {
			err = errors.Join(err, root.Close())
		}
	}()
	if _, err := ensureSubdirs(root); err != nil {
		return nil, err
	}
	if err := removeAbandonedTempFiles(root, isAbandoned); err != nil {
		return nil, err
	}
	return root, fsutil.SyncDirIn(root, ".")
}

func removeAbandonedTempFiles(root *os.Root, isAbandoned func(fs.FileInfo) bool) error {
	entries, err := fs.ReadDir(root.FS(), tmpDir)
	if err != nil {
		return err
	}
	for _, e := range entries {
		st, err := e.Info()
		if err == nil && isAbandoned(st) {
			err = root.RemoveAll(tmpDir + "/" + e.Name())
		}
		if err != nil && !errors.Is(err, fs.ErrNotExist) { // the writer may have just renamed it
			return err
		}
	}
	return nil
}

// Close releases the directory. Later operations fail.
func (b *Bucket) Close() error {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.root == nil {
		return nil
	}
	root := b.root
	b.root = nil
	return root.Close()
}

// blobPath returns the file path of a blob, relative to the bucket's root.
func blobPath(name string) string {
	dir, file := path.Split("/" + name)
	return blobsDir + strings.ReplaceAll(strings.TrimSuffix(dir, "/"), "/", "/"+dirPrefix) + "/" + filePrefix + file
}

// blobName returns the name of the blob stored at filePath, or false if the file is not a blob.
func blobName(filePath string) (string, bool) {
	dir, file := path.Split(filePath)
	file, ok := strings.CutPrefix(file, filePrefix)
	return namePrefix(dir) + file, ok
}

// namePrefix converts a directory's path to the prefix that the names of all blobs in it share.
func namePrefix(dir string) string {
	var name strings.Builder
	for part := range strings.SplitSeq(strings.Trim(dir, "/"), "/") {
		if part, ok := strings.CutPrefix(part, dirPrefix); ok {
			name.WriteString(part + "/")
		}
	}
	return name.String()
}

func blobInfo(name string, st fs.FileInfo) bucket.Info {
	return bucket.Info{Name: name, Size: st.Size(), Modified: st.ModTime()}
}

func (b *Bucket) Open(ctx context.Context, name string) (io.ReadCloser, bucket.Info, error) {
	if err := cmp.Or(ctx.Err(), bucket.CheckName(name)); err != nil {
		return nil, bucket.Info{}, err
	}
	root, err := b.currentRoot()
	if err != nil {
		return nil, bucket.Info{}, fmt.Errorf("cannot open blob %s: %w", name, err)
	}
	f, err := root.Open(blobPath(name))
	if err != nil {
		return nil, bucket.Info{}, wrapOpenError(name, err)
	}
	st, err := f.Stat()
	if err != nil {
		return nil, bucket.Info{}, errors.Join(err, f.Close())
	}
	return f, blobInfo(name, st), nil
}

func (b *Bucket) Stat(ctx context.Context, name string) (bucket.Info, error) {
	if err := cmp.Or(ctx.Err(), bucket.CheckName(name)); err != nil {
		return bucket.Info{}, err
	}
	root, err := b.currentRoot()
	if err != nil {
		return bucket.Info{}, fmt.Errorf("cannot open blob %s: %w", name, err)
	}
	st, err := root.Stat(blobPath(name))
	if err != nil {
		return bucket.Info{}, wrapOpenError(name, err)
	}
	return blobInfo(name, st), nil
}

func wrapOpenError(name string, err error) error {
	if errors.Is(err, fs.ErrNotExist) || errors.Is(err, syscall.ENOTDIR) {
		return fmt.Errorf("blob %s: %w", name, bucket.ErrNotFound)
	}
	return fmt.Errorf("cannot open blob %s: %w", name, err)
}

func wrapDiskFull(err error) error {
	if errors.Is(err, syscall.ENOSPC) || errors.Is(err, syscall.EDQUOT) {
		return fmt.Errorf("%w: %w", bucket.ErrFull, err)
	}
	return err
}

// List returns the blobs with the prefix. It skips directories that cannot contain a match.
func (b *Bucket) List(ctx context.Context, prefix, after string) ([]bucket.Info, error) {
	start := blobsDir
	if i := strings.LastIndex(prefix, "/"); i >= 0 && bucket.CheckName(prefix[:i]) == nil {
		start = path.Dir(blobPath(prefix))
	}
	root, err := b.currentRoot()
	if err != nil {
		return nil, fmt.Errorf("cannot list blobs %q: %w", prefix, err)
	}
	var found []bucket.Info
	err = fs.WalkDir(root.FS(), start, func(filePath string, d fs.DirEntry, err error) error {
		if errors.Is(err, fs.ErrNotExist) {
			return nil
		}
		if err := cmp.Or(err, ctx.Err()); err != nil {
			return err
		}
		if d.IsDir() {
			dir := namePrefix(filePath)
			if !strings.HasPrefix(dir, prefix) && !strings.HasPrefix(prefix, dir) {
				return fs.SkipDir
			}
			return nil
		}
		n, ok := blobName(filePath)
		if !ok || !strings.HasPrefix(n, prefix) || n <= after {
			return nil
		}
		st, err := d.Info()
		if err != nil {
			return fsutil.IgnoreNotExist(err) // it may have been deleted concurrently
		}
		found = append(found, blobInfo(n, st))
		return nil
	})
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("cannot list blobs %q: %w", prefix, err)
	}
	slices.SortFunc(found, func(x, y bucket.Info) int { return cmp.Compare(x.Name, y.Name) })
	return found, nil
}
