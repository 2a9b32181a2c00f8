package host

import (
	"bufio"
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"time"

	"golang.org/x/sync/singleflight"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/fsutil"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

// errCorruptArtifact means that a cached file does not match its digest, or cannot be read.
var errCorruptArtifact = errors.New("the host's copy of the upload is corrupt")

// artifactCache stores downloaded executables and source archives by digest, and replaces those that
// become corrupt. A file is written atomically, and its modification time is the time of its last use.
type artifactCache struct {
	dir       string
	fetch     func(ctx context.Context, digest string, to io.Writer) error
	log       *slog.Logger
	downloads singleflight.Group

	mu       sync.Mutex
	verified map[string]os.FileInfo // by path: the files known to be intact, as of their last use
}

func newArtifactCache(dir string, fetch func(context.Context, string, io.Writer) error, log *slog.Logger) *artifactCache {
	return &artifactCache{dir: dir, fetch: fetch, log: log, verified: map[string]os.FileInfo{}}
}

// get returns the path of an artifact, downloading it if it is missing or corrupt. It hashes a cached
// file only at its first use by this process, and after its size or modification time has changed.
func (a *artifactCache) get(ctx context.Context, digest string) (string, error) {
	if workload.CheckDigest(digest) != nil { // a valid digest is safe to use as a file name
		return "", errcode.New(errcode.Invalid, "", "invalid artifact %q: not a sha256 digest", digest)
	}
	path := filepath.Join(a.dir, strings.TrimPrefix(digest, "sha256:"))
	_, err, _ := a.downloads.Do(digest, func() (any, error) {
		if !a.isVerified(path) {
			if err := a.verifyOrDownload(ctx, digest, path); err != nil {
				return nil, err
			}
		}
		return nil, a.markVerified(path)
	})
	return path, err
}

// read passes an artifact's content to consume, and verifies it meanwhile. If it was corrupt, read
// downloads it and calls consume once more, which must then undo the effects of the first call.
func (a *artifactCache) read(ctx context.Context, digest string, consume func(io.Reader) error) (err error) {
	for range 2 {
		var path string
		if path, err = a.get(ctx, digest); err != nil {
			return err
		}
		if err = readVerified(path, digest, consume); !errors.Is(err, errCorruptArtifact) {
			return err
		}
		a.forget(path) // get checks the file again, because a concurrent call may have replaced it
	}
	return err
}

// readVerified passes a file's content to consume. [errCorruptArtifact] takes precedence over the
// error of consume, which the corruption may have caused.
func readVerified(path, digest string, consume func(io.Reader) error) error {
	f, err := os.Open(path)
	if err != nil {
		return err
	}
	defer f.Close()
	sum := sha256.New()
	content := bufio.NewReaderSize(io.TeeReader(f, sum), 128<<10)
	consumeErr := consume(content)
	if errors.Is(consumeErr, context.Canceled) {
		return consumeErr
	}
	if _, err := io.Copy(io.Discard, content); err != nil {
		return fmt.Errorf("%w: %w", errCorruptArtifact, err)
	}
	if got := "sha256:" + hex.EncodeToString(sum.Sum(nil)); got != digest {
		return fmt.Errorf("%w: %s has digest %s", errCorruptArtifact, path, got)
	}
	return consumeErr
}

func (a *artifactCache) verifyOrDownload(ctx context.Context, digest, path string) error {
	err := readVerified(path, digest, func(io.Reader) error { return nil })
	if errors.Is(err, os.ErrNotExist) {
		return a.download(ctx, digest, path)
	}
	if !errors.Is(err, errCorruptArtifact) {
		return err
	}
	a.log.Warn("discarding a corrupt artifact and downloading it again; check the disk", "artifact", digest, "error", err)
	if err := cmp.Or(os.Remove(path), a.download(ctx, digest, path)); err != nil {
		return fmt.Errorf("%w: %w", errCorruptArtifact, err)
	}
	return nil
}

func (a *artifactCache) isVerified(path string) bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	known := a.verified[path]
	current, err := os.Stat(path)
	return err == nil && known != nil && current.Size() == known.Size() && current.ModTime().Equal(known.ModTime())
}

// markVerified records the use of an intact file.
func (a *artifactCache) markVerified(path string) (err error) {
	a.mu.Lock()
	defer a.mu.Unlock()
	_ = os.Chtimes(path, time.Time{}, time.Now()) // only delays deleteUnused
	a.verified[path], err = os.Stat(path)
	return err
}

func (a *artifactCache) forget(path string) {
	a.mu.Lock()
	defer a.mu.Unlock()
	delete(a.verified, path)
}

func (a *artifactCache) download(ctx context.Context, digest, path string) error {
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
func digestsOf(templates []workload.Template) map[string]bool {
	digests := map[string]bool{}
	for _, t := range templates {
		for _, c := range t.Containers() {
			digests[c.Container.Digest] = true
		}
		for _, digest := range t.Artifacts() {
			digests[digest] = true
		}
	}
	return digests
}

// deleteUnused deletes the artifacts last used before cutoff, unless inUse contains their digest.
func (a *artifactCache) deleteUnused(inUse map[string]bool, cutoff time.Time) error {
	entries, err := os.ReadDir(a.dir)
	errs := []error{fsutil.IgnoreNotExist(err)}
	for _, e := range entries {
		st, err := e.Info()
		if err != nil || e.IsDir() || inUse["sha256:"+e.Name()] || fsutil.ModifiedSince(st, cutoff) {
			continue
		}
		path := filepath.Join(a.dir, e.Name())
		a.forget(path)
		errs = append(errs, fsutil.IgnoreNotExist(os.Remove(path)))
	}
	return errors.Join(errs...)
}
