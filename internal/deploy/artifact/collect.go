package artifact

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/platform/bucket"
	"github.com/fairlead-platform/fairlead/internal/platform/store/records"
)

// Bounds of one collection of artifacts.
const (
	Grace = 10 * time.Minute
	// namingGrace is the time between an upload and the document that names it,
	// in which an artifact is kept whatever room it takes.
	namingGrace   = time.Minute
	collectAtOnce = 100
)

// Collection says what a collection of artifacts did.
type Collection struct {
	Deleted int   // artifacts
	Freed   int64 // bytes
	Early   int   // of Deleted, before their grace had passed: there was too much
	Stored  int64 // bytes that are left
}

// Collect deletes artifacts that neither a desired document nor a
// revision names, and that were neither stored nor asked for within the grace;
// and, oldest first, also younger ones while all together take more than
// MaxTotal. It deletes a hundred at most. A document that cannot be read may
// name any of them, so then none is deleted.
func (s *Store) Collect(ctx context.Context, grace time.Duration) (Collection, error) {
	s.collecting.Lock()
	defer s.collecting.Unlock()
	var c Collection
	named, err := s.namedArtifacts(ctx)
	if err != nil {
		return c, err
	}
	blobs, err := s.Bucket.List(ctx, artifactPrefix)
	if err != nil {
		return c, fmt.Errorf("cannot list artifacts: %w", err)
	}
	slices.SortStableFunc(blobs, func(x, y bucket.Info) int { return x.Modified.Compare(y.Modified) })
	for _, b := range blobs {
		c.Stored += b.Size
	}
	for _, b := range blobs {
		digest := strings.TrimPrefix(b.Name, artifactPrefix)
		full := s.MaxTotal > 0 && c.Stored > s.MaxTotal
		aged := s.unusedFor(b, digest, grace)
		if c.Deleted == collectAtOnce || named[digest] || !aged && !(full && s.unusedFor(b, digest, namingGrace)) {
			continue
		}
		if err := s.Bucket.Delete(ctx, b.Name); err != nil {
			return c, fmt.Errorf("cannot delete artifact %s: %w", digest, err)
		}
		c.Deleted, c.Freed, c.Stored = c.Deleted+1, c.Freed+b.Size, c.Stored-b.Size
		if !aged {
			c.Early++
		}
	}
	return c, nil
}

// namedArtifacts :: digest → some document names it.
func (s *Store) namedArtifacts(ctx context.Context) (map[string]bool, error) {
	named := map[string]bool{}
	desired, err := records.ListStrict[service.Desired](ctx, s.Records, service.KindDesired)
	if err != nil {
		return nil, err
	}
	for _, d := range desired {
		named[d.Template.Artifact] = true
	}
	revisions, err := records.ListStrict[service.Revision](ctx, s.Records, service.KindRevision)
	if err != nil {
		return nil, err
	}
	for _, r := range revisions {
		named[r.Template.Artifact] = true
	}
	return named, nil
}

// unusedFor reports whether the artifact was neither stored nor requested within d.
func (s *Store) unusedFor(b bucket.Info, digest string, d time.Duration) bool {
	cutoff := s.Now().Add(-d)
	at, requested := s.requested.Load(digest)
	if b.Modified.After(cutoff) || requested && at.(time.Time).After(cutoff) {
		return false
	}
	return !requested || s.requested.CompareAndDelete(digest, at)
}
