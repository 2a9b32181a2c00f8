package dir

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"path"
	"slices"
	"strings"

	"github.com/fairlead-platform/fairlead/internal/platform/bucket"
)

// List returns the blobs with the prefix. It skips directories that cannot contain a match.
func (b *Bucket) List(ctx context.Context, prefix string) ([]bucket.Info, error) {
	l := listing{ctx: ctx, prefix: prefix}
	start := blobsDir
	for _, part := range parents(prefix) {
		start = path.Join(start, dirPrefix+part)
	}
	root, err := b.currentRoot()
	if err != nil {
		return nil, fmt.Errorf("cannot list blobs %q: %w", prefix, err)
	}
	err = fs.WalkDir(root.FS(), start, l.visit)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("cannot list blobs %q: %w", prefix, err)
	}
	slices.SortFunc(l.found, func(x, y bucket.Info) int { return cmp.Compare(x.Name, y.Name) })
	return l.found, nil
}

// parents returns the directories in a blob name prefix (a and b for "a/b/c"), or nil if invalid.
func parents(prefix string) []string {
	i := strings.LastIndex(prefix, "/")
	if i < 0 || bucket.CheckName(prefix[:i]) != nil {
		return nil
	}
	return strings.Split(prefix[:i], "/")
}

// listing collects the blobs whose names start with prefix during a directory walk.
type listing struct {
	ctx    context.Context
	prefix string
	found  []bucket.Info
}

func (l *listing) visit(filePath string, d fs.DirEntry, err error) error {
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err := cmp.Or(err, l.ctx.Err()); err != nil {
		return err
	}
	if d.IsDir() {
		dir := namePrefix(filePath)
		if !strings.HasPrefix(dir, l.prefix) && !strings.HasPrefix(l.prefix, dir) {
			return fs.SkipDir
		}
		return nil
	}
	n, ok := blobName(filePath)
	if !ok || !strings.HasPrefix(n, l.prefix) {
		return nil
	}
	st, err := d.Info()
	if errors.Is(err, fs.ErrNotExist) {
		return nil // deleted concurrently
	}
	if err != nil {
		return err
	}
	l.found = append(l.found, blobInfo(n, st))
	return nil
}
