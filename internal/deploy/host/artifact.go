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

	"github.com/fairlead-platform/fairlead/internal/deploy/host/statedir"
	"github.com/fairlead-platform/fairlead/internal/platform/errcode"
	"github.com/fairlead-platform/fairlead/internal/platform/fsutil"
)

// artifacts holds executable copies by digest. A copy exists whole or not at all.
type artifacts struct {
	dir   string
	fetch func(ctx context.Context, digest string, to io.Writer) error
	once  singleflight.Group
}

// checkDigest accepts "sha256:" and 64 hexadecimal digits, which may become a file's name.
func checkDigest(digest string) error {
	text, ok := strings.CutPrefix(digest, "sha256:")
	b, err := hex.DecodeString(text)
	if !ok || err != nil || len(b) != sha256.Size || strings.ToLower(text) != text {
		return errcode.New(errcode.Invalid, "", "cannot use artifact %q: it is no sha256 digest", digest)
	}
	return nil
}

// get gives the path of the copy, fetched when it is not here.
func (a *artifacts) get(ctx context.Context, digest string) (string, error) {
	if err := checkDigest(digest); err != nil {
		return "", err
	}
	path := filepath.Join(a.dir, strings.TrimPrefix(digest, "sha256:"))
	now := time.Now()
	if err := os.Chtimes(path, now, now); err == nil {
		return path, nil
	}
	_, err, _ := a.once.Do(digest, func() (any, error) { return nil, a.bring(ctx, digest, path) })
	return path, err
}

func (a *artifacts) bring(ctx context.Context, digest, path string) error {
	if _, err := os.Stat(path); err == nil {
		return nil // another caller has just brought it
	}
	return fsutil.Write(path, func(f *os.File) error {
		sum := sha256.New()
		if err := a.fetch(ctx, digest, io.MultiWriter(f, sum)); err != nil {
			return fmt.Errorf("cannot fetch artifact %s: %w", digest, err)
		}
		if got := "sha256:" + hex.EncodeToString(sum.Sum(nil)); got != digest {
			return errcode.New(errcode.Unavailable, "", "artifact %s was received with digest %s", digest, got)
		}
		return f.Chmod(0o755)
	})
}

// collect removes what is not in use and was not used since before.
func (a *artifacts) collect(inUse map[string]bool, before time.Time) error {
	entries, err := os.ReadDir(a.dir)
	if err != nil {
		return fsutil.IgnoreNotExist(err)
	}
	var errs []error
	for _, e := range entries {
		st, err := e.Info()
		if err != nil || e.IsDir() || inUse["sha256:"+e.Name()] || st.ModTime().After(before) {
			continue
		}
		errs = append(errs, fsutil.IgnoreNotExist(os.Remove(filepath.Join(a.dir, e.Name()))))
	}
	return errors.Join(errs...)
}

// copyForUser puts an artifact where another user can run it.
func copyForUser(path, base string) (string, error) {
	to := filepath.Join(base, "program")
	if err := statedir.CopyFile(path, to, 0); err != nil {
		return "", fmt.Errorf("cannot copy an artifact: %w", err)
	}
	if err := os.Chmod(to, 0o755); err != nil {
		return "", fmt.Errorf("cannot copy an artifact: %w", err)
	}
	return to, nil
}
