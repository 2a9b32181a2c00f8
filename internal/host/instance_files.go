package host

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"

	"golang.org/x/sync/errgroup"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/deploy/sourcedir"
	"github.com/fairlead-platform/fairlead/internal/host/driver"
	"github.com/fairlead-platform/fairlead/internal/host/statedir"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

// download fetches everything that instances of t need.
func (l *launcher) download(ctx context.Context, t workload.Template) error {
	if err := l.secrets.Prepare(ctx, t); err != nil {
		return err
	}
	if err := l.driverFor(t).Prepare(ctx, t); err != nil || t.Source == "" {
		return err
	}
	var group errgroup.Group
	group.SetLimit(4)
	for _, digest := range append([]string{t.Source}, t.SourceParts...) {
		group.Go(func() error {
			_, err := l.artifacts.get(ctx, digest)
			return err
		})
	}
	return group.Wait()
}

// installedSize returns the disk space that an instance's copy of the artifact in a file needs.
func installedSize(path string) (int64, error) {
	f, err := os.Open(path)
	if err != nil {
		return 0, err
	}
	defer f.Close()
	if parts, err := sourcedir.ReadParts(bufio.NewReader(f)); err != nil || len(parts.Digests) > 0 {
		return parts.Size, err
	}
	return f.Seek(0, io.SeekEnd)
}

// installFiles creates an instance's copy of its source directory and its secret files, and adds them
// to spec.
func (l *launcher) installFiles(ctx context.Context, spec *driver.Spec, secretFiles map[string][]byte) error {
	t := spec.Template
	if t.IsContainer() {
		mounts, err := writeSecretMounts(spec.StateDir, t, secretFiles)
		spec.Mounts = append(spec.Mounts, mounts...)
		return err
	}
	if t.Source == "" && len(secretFiles)+len(t.Volumes) == 0 {
		return nil
	}
	dir := filepath.Join(spec.Dir, "app")
	spec.WorkDir = filepath.Join(dir, t.Dir)
	if err := os.Mkdir(dir, 0o700); err != nil {
		return err
	}
	root, err := os.OpenRoot(dir)
	if err != nil {
		return err
	}
	defer root.Close()
	uid, gid := -1, -1
	if spec.User != nil {
		uid, gid = int(spec.User.Credential.Uid), int(spec.User.Credential.Gid)
	}
	if err := l.extractSource(ctx, t.Source, root, uid, gid); err != nil {
		// Free the space now: the failed instance is kept for its report.
		return errors.Join(fmt.Errorf("cannot unpack the source directory: %w", err), removeTree(dir))
	}
	for name, value := range secretFiles {
		if err := writeSecretFile(root, filepath.Join(t.Dir, name), value, uid, gid); err != nil {
			return secretFileError(name, err)
		}
	}
	if err := linkVolumes(root, spec, uid, gid); err != nil {
		return err
	}
	// Until now, other processes of the user could not interfere with the files.
	return os.Chown(dir, uid, gid)
}

// extractSource unpacks the source archive with the given digest, if any, into root.
func (l *launcher) extractSource(ctx context.Context, digest string, root *os.Root, uid, gid int) error {
	if digest == "" {
		return nil
	}
	read := func(digest string, consume func(io.Reader) error) error {
		return l.artifacts.read(ctx, digest, consume)
	}
	return read(digest, func(source io.Reader) error {
		if err := removeContents(root); err != nil { // the files of a corrupt archive
			return err
		}
		return sourcedir.Read(source, read, func(archive io.Reader) error { return sourcedir.Extract(ctx, archive, root, uid, gid) })
	})
}

func removeContents(root *os.Root) error {
	entries, err := fs.ReadDir(root.FS(), ".")
	for _, e := range entries {
		err = errors.Join(err, root.RemoveAll(e.Name()))
	}
	return err
}

// secretFileError attributes a failure to the template unless the disk is full. In a new
// directory, the usual cause is a conflict with a source file.
func secretFileError(name string, err error) error {
	code := errcode.Invalid
	if statedir.IsDiskFull(err) {
		code = errcode.Exhausted
	}
	return errcode.New(code, "", "cannot create secret file %s: %w", name, err)
}
