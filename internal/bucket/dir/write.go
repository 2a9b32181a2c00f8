package dir

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/fsutil"
	"github.com/fairlead-platform/fairlead/internal/bucket"
)

func (b *Bucket) Put(ctx context.Context, name string, r io.Reader, ifAbsent bool) (bucket.Info, error) {
	if err := cmp.Or(ctx.Err(), bucket.CheckName(name)); err != nil {
		return bucket.Info{}, err
	}
	root, err := b.writableRoot()
	if err != nil {
		return bucket.Info{}, b.putError(name, err)
	}
	_, retained := bucket.RetainedUntil(name)
	i, err := writeBlob(ctx, root, name, r, ifAbsent || retained)
	if !b.isCurrent(root) && !errors.Is(err, bucket.ErrExists) {
		err = errMoved
	}
	if err != nil {
		return bucket.Info{}, b.putError(name, wrapDiskFull(err))
	}
	return i, nil
}

// putError names the directory if it is full, because it may be on a disk of its own.
func (b *Bucket) putError(name string, err error) error {
	err = fmt.Errorf("cannot put blob %s: %w", name, err)
	if errors.Is(err, bucket.ErrFull) {
		return errcode.Wrap(errcode.Exhausted, "free up disk space in the bucket directory "+b.dir+"; traffic is unaffected", err)
	}
	return err
}

func writeBlob(ctx context.Context, root *os.Root, name string, r io.Reader, ifAbsent bool) (_ bucket.Info, err error) {
	if ifAbsent { // only an optimization; moveIntoPlace checks atomically
		if _, err := root.Stat(blobPath(name)); err == nil {
			return bucket.Info{}, bucket.ErrExists
		}
	}
	tmp := path.Join(tmpDir, rand.Text())
	f, err := root.OpenFile(tmp, os.O_CREATE|os.O_EXCL|os.O_WRONLY, 0o600)
	if err != nil {
		return bucket.Info{}, err
	}
	defer func() { err = errors.Join(err, fsutil.IgnoreNotExist(root.Remove(tmp))) }()
	st, err := copySyncAndClose(ctx, f, r)
	if err != nil {
		return bucket.Info{}, err
	}
	if err := moveIntoPlace(root, tmp, blobPath(name), ifAbsent); err != nil {
		return bucket.Info{}, err
	}
	return blobInfo(name, st), nil
}

func copySyncAndClose(ctx context.Context, f *os.File, r io.Reader) (fs.FileInfo, error) {
	_, err := io.Copy(f, bucket.ContextReader(ctx, r))
	if err == nil {
		err = f.Sync()
	}
	st, e := f.Stat()
	if err := errors.Join(err, e, f.Close()); err != nil {
		return nil, err
	}
	return st, nil
}

// moveIntoPlace durably moves the file tmp to filePath. If ifAbsent is set, it fails when filePath exists.
func moveIntoPlace(root *os.Root, tmp, filePath string, ifAbsent bool) error {
	if err := mkdirAll(root, path.Dir(filePath)); err != nil {
		return err
	}
	move := root.Rename
	if ifAbsent { // unlike Rename, Link fails if the target exists
		move = root.Link
	}
	err := move(tmp, filePath)
	if errors.Is(err, fs.ErrExist) {
		return bucket.ErrExists
	}
	if err != nil {
		return err
	}
	return fsutil.SyncDirIn(root, path.Dir(filePath))
}

// mkdirAll durably creates dir and its parents. It also syncs existing directories, which a
// concurrent Put may have created but not yet synced.
func mkdirAll(root *os.Root, dir string) error {
	if dir == blobsDir {
		return nil
	}
	if err := mkdirAll(root, path.Dir(dir)); err != nil {
		return err
	}
	if err := root.Mkdir(dir, 0o700); err != nil && !errors.Is(err, fs.ErrExist) {
		return err
	}
	return fsutil.SyncDirIn(root, path.Dir(dir))
}

// Delete removes a blob. It leaves empty directories, because a concurrent Put may need them.
func (b *Bucket) Delete(ctx context.Context, name string) error {
	if err := cmp.Or(ctx.Err(), bucket.CheckName(name)); err != nil {
		return err
	}
	if until, retained := bucket.RetainedUntil(name); retained && time.Now().Before(until) {
		return fmt.Errorf("cannot delete blob %s: %w", name, bucket.ErrRetained)
	}
	root, err := b.currentRoot()
	if err != nil {
		return fmt.Errorf("cannot delete blob %s: %w", name, err)
	}
	err = root.Remove(blobPath(name))
	if err == nil {
		err = fsutil.SyncDirIn(root, path.Dir(blobPath(name)))
	}
	if err != nil && !errors.Is(wrapOpenError(name, err), bucket.ErrNotFound) {
		return fmt.Errorf("cannot delete blob %s: %w", name, err)
	}
	return nil
}
