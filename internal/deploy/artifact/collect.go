package artifact

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/fairlead-platform/fairlead/internal/bucket"
	"github.com/fairlead-platform/fairlead/internal/deploy/state"
)

// Garbage collection limits. GracePeriod is how long an unreferenced artifact is normally kept after
// it was last uploaded or requested.
const (
	GracePeriod = 10 * time.Minute
	// minGracePeriod applies even when storage is full, so that an upload survives until its deploy.
	minGracePeriod     = time.Minute
	maxDeletionsPerRun = 100
)

// CollectResult summarizes one garbage collection run.
type CollectResult struct {
	Deleted        int // artifacts
	FreedBytes     int64
	DeletedEarly   int // artifacts deleted within their grace period because storage was full
	RemainingBytes int64
	// UsedBytes is the part of RemainingBytes that workloads and their revisions refer to.
	UsedBytes int64
}

// Collect deletes up to maxDeletionsPerRun unreferenced artifacts that were not uploaded or requested
// within gracePeriod. While storage exceeds MaxTotalSize, it also deletes newer unreferenced ones,
// oldest first. It deletes nothing if any service or revision record is unreadable.
func (s *Store) Collect(ctx context.Context, gracePeriod time.Duration) (CollectResult, error) {
	s.gcMu.Lock()
	defer s.gcMu.Unlock()
	var c CollectResult
	referenced, err := s.referencedDigests(ctx, func(string) bool { return true })
	if err != nil {
		return c, err
	}
	blobs, err := s.Bucket.List(ctx, artifactPrefix, "")
	if err != nil {
		return c, fmt.Errorf("cannot list artifacts: %w", err)
	}
	slices.SortStableFunc(blobs, func(x, y bucket.Info) int { return x.Modified.Compare(y.Modified) })
	for _, b := range blobs {
		c.RemainingBytes += b.Size
		if referenced[strings.TrimPrefix(b.Name, artifactPrefix)] {
			c.UsedBytes += b.Size
		}
	}
	for _, b := range blobs {
		digest := strings.TrimPrefix(b.Name, artifactPrefix)
		full := s.MaxTotalSize > 0 && c.RemainingBytes > s.MaxTotalSize
		expired := s.checkIdle(b, digest, gracePeriod)
		if c.Deleted == maxDeletionsPerRun || referenced[digest] || !expired && !(full && s.checkIdle(b, digest, minGracePeriod)) {
			continue
		}
		if err := s.Bucket.Delete(ctx, b.Name); err != nil {
			return c, fmt.Errorf("cannot delete artifact %s: %w", digest, err)
		}
		s.verified.Delete(digest)
		c.Deleted, c.FreedBytes, c.RemainingBytes = c.Deleted+1, c.FreedBytes+b.Size, c.RemainingBytes-b.Size
		if !expired {
			c.DeletedEarly++
		}
	}
	return c, s.deleteOldReceipts(ctx)
}

// referencedDigests returns the artifacts used by the workloads that match.
func (s *Store) referencedDigests(ctx context.Context, match func(workload string) bool) (map[string]bool, error) {
	referenced := map[string]bool{}
	definitions, revisions, err := state.References(ctx, s.Records)
	if err != nil {
		return nil, err
	}
	for _, d := range definitions {
		for _, digest := range d.Template.Artifacts() {
			referenced[digest] = referenced[digest] || match(d.Name)
		}
	}
	for _, r := range revisions {
		for _, digest := range r.Template.Artifacts() {
			referenced[digest] = referenced[digest] || match(r.Service)
		}
	}
	return referenced, nil
}

// checkIdle reports whether the artifact was neither uploaded nor requested within maxIdle. It also
// drops an idle artifact's entry from s.lastRequested.
func (s *Store) checkIdle(b bucket.Info, digest string, maxIdle time.Duration) bool {
	cutoff := s.Now().Add(-maxIdle)
	at, requested := s.lastRequested.Load(digest)
	if b.Modified.After(cutoff) || requested && at.(time.Time).After(cutoff) {
		return false
	}
	return !requested || s.lastRequested.CompareAndDelete(digest, at)
}
