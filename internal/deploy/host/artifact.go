package host

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"time"

	"golang.org/x/sync/singleflight"

	"github.com/fairlead-platform/fairlead/internal/deploy/workload/service"
	"github.com/fairlead-platform/fairlead/internal/platform/errcode"
	"github.com/fairlead-platform/fairlead/internal/platform/fsutil"
)

// artifactCache stores downloaded executables and source archives by digest. Files are written
// atomically.
type artifactCache struct {
	dir       string
	fetch     func(ctx context.Context, digest string, to io.Writer) error
	downloads singleflight.Group
}

// checkDigest requires "sha256:" and 64 lower-case hex digits, which are safe to use as a file name.
func checkDigest(digest string) error {
	if service.CheckDigest(digest) != nil {
		return errcode.New(errcode.Invalid, "", "invalid artifact %q: not a sha256 digest", digest)
	}
	return nil
}

// get returns the path of an artifact, downloading it if necessary.
func (a *artifactCache) get(ctx context.Context, digest string) (string, error) {
	if err := checkDigest(digest); err != nil {
		return "", err
	}
	path := filepath.Join(a.dir, strings.TrimPrefix(digest, "sha256:"))
	now := time.Now()
	if err := os.Chtimes(path, now, now); err == nil {
		return path, nil
	}
	_, err, _ := a.downloads.Do(digest, func() (any, error) { return nil, a.download(ctx, digest, path) })
	return path, err
}

func (a *artifactCache) download(ctx context.Context, digest, path string) error {
	if _, err := os.Stat(path); err == nil {
		return nil // downloaded by a concurrent call
	}
	return fsutil.Write(path, func(f *os.File) error {
		sum := sha256.New()
		if err := a.fetch(ctx, digest, io.MultiWriter(f, sum)); err != nil {
			return fmt.Errorf("cannot fetch artifact %s: %w", digest, err)
		}
		if got := "sha256:" + hex.EncodeToString(sum.Sum(nil)); got != digest {
			return errcode.New(errcode.Unavailable, "", "download of artifact %s is corrupt: got digest %s", digest, got)
		}
		return f.Chmod(0o755)
	})
}

// digestsOf returns the digests of the executables, source archives and images that templates use.
func digestsOf(templates []service.Template) map[string]bool {
	digests := map[string]bool{}
	for _, t := range templates {
		digests[t.Artifact], digests[t.Source], digests[t.Container.Digest] = true, true, true
	}
	return digests
}

// deleteUnused deletes the artifacts last used before cutoff, unless inUse contains their digest.
func (a *artifactCache) deleteUnused(inUse map[string]bool, cutoff time.Time) error {
	entries, err := os.ReadDir(a.dir)
	if err != nil {
		return fsutil.IgnoreNotExist(err)
	}
	var errs []error
	for _, e := range entries {
		st, err := e.Info()
		if err != nil || e.IsDir() || inUse["sha256:"+e.Name()] || st.ModTime().After(cutoff) {
			continue
		}
		errs = append(errs, fsutil.IgnoreNotExist(os.Remove(filepath.Join(a.dir, e.Name()))))
	}
	return errors.Join(errs...)
}
