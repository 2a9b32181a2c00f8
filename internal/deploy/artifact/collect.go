package artifact

import (
	"context"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/fairlead-platform/fairlead/internal/deploy/workload/service"
	"github.com/fairlead-platform/fairlead/internal/platform/bucket"
	"github.com/fairlead-platform/fairlead/internal/platform/store/records"
)

// Garbage collection limits. Grace is how long an unreferenced artifact is normally retained.
const (
	Grace = 10 * time.Minute
	// minGrace applies even above MaxTotal, so that a new upload survives until a deploy refers to it.
	minGrace     = time.Minute
	maxDeletions = 100
)

// CollectResult summarizes one garbage collection run.
type CollectResult struct {
	Deleted int   // artifacts
	Freed   int64 // bytes
	Early   int   // artifacts deleted within their grace period because of MaxTotal
	Stored  int64 // bytes remaining
}

// Collect deletes up to maxDeletions unreferenced artifacts that were not uploaded or requested
// within grace. While the total size exceeds MaxTotal, it also deletes newer unreferenced ones,
// oldest first. It deletes nothing if a record that could refer to an artifact is unreadable.
func (s *Store) Collect(ctx context.Context, grace time.Duration) (CollectResult, error) {
	s.collecting.Lock()
	defer s.collecting.Unlock()
	var c CollectResult
	referenced, err := s.referencedDigests(ctx)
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
		expired := s.unusedFor(b, digest, grace)
		if c.Deleted == maxDeletions || referenced[digest] || !expired && !(full && s.unusedFor(b, digest, minGrace)) {
			continue
		}
		if err := s.Bucket.Delete(ctx, b.Name); err != nil {
			return c, fmt.Errorf("cannot delete artifact %s: %w", digest, err)
		}
		c.Deleted, c.Freed, c.Stored = c.Deleted+1, c.Freed+b.Size, c.Stored-b.Size
		if !expired {
			c.Early++
		}
	}
	return c, nil
}

// referencedDigests returns the artifacts used by any desired state or revision.
func (s *Store) referencedDigests(ctx context.Context) (map[string]bool, error) {
	referenced := map[string]bool{}
	desired, err := records.ListStrict[service.Desired](ctx, s.Records, service.KindDesired)
	if err != nil {
		return nil, err
	}
	for _, d := range desired {
		referenced[d.Template.Artifact] = true
	}
	revisions, err := records.ListStrict[service.Revision](ctx, s.Records, service.KindRevision)
	if err != nil {
		return nil, err
	}
	for _, r := range revisions {
		referenced[r.Template.Artifact] = true
	}
	return referenced, nil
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

// Collector runs [Store.Collect] and reports the results in logs and metrics.
type Collector struct {
	store   *Store
	log     *slog.Logger
	stored  prometheus.Gauge
	deleted *prometheus.CounterVec
}

// NewCollector registers the collector's metrics.
func NewCollector(s *Store, r *prometheus.Registry, log *slog.Logger) Collector {
	m := Collector{
		store: s, log: log,
		stored: prometheus.NewGauge(prometheus.GaugeOpts{Namespace: "fairlead", Subsystem: "control", Name: "artifacts_bytes", Help: "Total size of stored artifacts after the last garbage collection."}),
		deleted: prometheus.NewCounterVec(prometheus.CounterOpts{
			Namespace: "fairlead", Subsystem: "control", Name: "artifacts_collected_total",
			Help: "Unreferenced artifacts deleted, by reason: grace period expired (age) or storage limit exceeded (size).",
		}, []string{"reason"}),
	}
	r.MustRegister(m.stored, m.deleted)
	return m
}

// Collect deletes unreferenced artifacts, and warns if the rest exceed the size limit.
func (c Collector) Collect(ctx context.Context) {
	result, err := c.store.Collect(ctx, Grace)
	c.deleted.WithLabelValues("age").Add(float64(result.Deleted - result.Early))
	c.deleted.WithLabelValues("size").Add(float64(result.Early))
	if err != nil {
		c.log.Warn("cannot delete unreferenced artifacts", "error", err)
		return
	}
	c.stored.Set(float64(result.Stored))
	if result.Deleted > 0 {
		c.log.Info("deleted unreferenced artifacts", "count", result.Deleted, "early", result.Early, "bytes", result.Freed, "remaining_bytes", result.Stored)
	}
	if limit := c.store.MaxTotal; limit > 0 && result.Stored > limit {
		c.log.Warn("artifact storage exceeds its limit; the remaining artifacts are in use or recently uploaded", "bytes", result.Stored, "limit", limit)
	}
}
