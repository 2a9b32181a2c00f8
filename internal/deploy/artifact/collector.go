package artifact

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/retry"
	"github.com/fairlead-platform/fairlead/internal/control/leader"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/deploy/state"
	"github.com/fairlead-platform/fairlead/internal/schema/condition"
)

const (
	// checkInterval is how often the leader asks whether uploads have exceeded the limit.
	checkInterval = 15 * time.Second
	// settlePeriod is how long it then keeps collecting, while the revision that a deploy has replaced stops.
	settlePeriod = 3 * time.Minute
)

// DeleteRevision deletes a revision that has no use but as history, or returns an [errcode.Conflict] error.
type DeleteRevision func(ctx context.Context, service, revision string) error

// GarbageCollector keeps the artifacts within their limit, and reports the results in logs, metrics and an alert.
type GarbageCollector struct {
	store          *Store
	deleteRevision DeleteRevision
	log            *slog.Logger
	running        sync.Mutex // held by Maintain
	last           atomic.Pointer[CollectResult]
	storedBytes    prometheus.Gauge
	deleted        *prometheus.CounterVec
}

// NewGarbageCollector returns a garbage collector for s, and registers its metrics with r.
func NewGarbageCollector(s *Store, deleteRevision DeleteRevision, r *prometheus.Registry, log *slog.Logger) *GarbageCollector {
	m := &GarbageCollector{
		store: s, deleteRevision: deleteRevision, log: log,
		storedBytes: prometheus.NewGauge(prometheus.GaugeOpts{
			Namespace: "fairlead", Subsystem: "control", Name: "artifacts_bytes",
			Help: "Total size of stored artifacts after the last garbage collection.",
		}),
		deleted: prometheus.NewCounterVec(prometheus.CounterOpts{
			Namespace: "fairlead", Subsystem: "control", Name: "artifacts_collected_total",
			Help: "Unreferenced artifacts deleted, by reason: grace period expired (age) or storage limit exceeded (size).",
		}, []string{"reason"}),
	}
	m.last.Store(&CollectResult{})
	r.MustRegister(m.storedBytes, m.deleted)
	return m
}

// Lead implements [leader.Component]. It collects soon after uploads have exceeded the limit, without waiting for maintenance.
func (c *GarbageCollector) Lead(t *leader.Term) {
	t.Go(func(ctx context.Context) {
		defer c.last.Store(&CollectResult{}) // a standby does not know
		var until time.Time
		for retry.Sleep(ctx, checkInterval) {
			if uploaded := c.store.uploadedBytes.Load(); uploaded > 0 && c.exceeds(c.last.Load().RemainingBytes+uploaded) {
				until = time.Now().Add(settlePeriod)
			}
			if time.Now().After(until) || !c.exceeds(c.last.Load().RemainingBytes+c.store.uploadedBytes.Load()) {
				continue
			}
			if err := c.Maintain(ctx); err != nil && ctx.Err() == nil {
				c.log.Warn("cannot bring the artifacts within their limit; will retry", "error", err)
			}
		}
	})
}

func (c *GarbageCollector) exceeds(bytes int64) bool {
	return c.store.MaxTotalSize > 0 && bytes > c.store.MaxTotalSize
}

// Maintain deletes unreferenced artifacts. If the rest exceed the limit, it deletes old revisions too.
func (c *GarbageCollector) Maintain(ctx context.Context) error {
	c.running.Lock()
	defer c.running.Unlock()
	result, err := c.collect(ctx)
	if err == nil && c.exceeds(result.UsedBytes) {
		if err = c.releaseUploads(ctx, result.UsedBytes); err == nil {
			result, err = c.collect(ctx)
		}
	}
	if err == nil {
		c.last.Store(&result)
		c.storedBytes.Set(float64(result.RemainingBytes))
	}
	return err
}

func (c *GarbageCollector) collect(ctx context.Context) (CollectResult, error) {
	c.store.uploadedBytes.Store(0)
	result, err := c.store.Collect(ctx, GracePeriod)
	c.deleted.WithLabelValues("age").Add(float64(result.Deleted - result.DeletedEarly))
	c.deleted.WithLabelValues("size").Add(float64(result.DeletedEarly))
	if err != nil {
		return result, fmt.Errorf("cannot delete unreferenced artifacts: %w", err)
	}
	if result.Deleted > 0 {
		c.log.Info("deleted unreferenced artifacts", "count", result.Deleted,
			"early", result.DeletedEarly, "bytes", result.FreedBytes, "remaining_bytes", result.RemainingBytes)
	}
	return result, nil
}

// releaseUploads deletes retired revisions, oldest first, until the artifacts in use fit. It spares a revision whose
// deletion could free nothing.
func (c *GarbageCollector) releaseUploads(ctx context.Context, usedBytes int64) error {
	definitions, revisions, err := state.References(ctx, c.store.Records)
	if err != nil {
		return err
	}
	blobs, err := c.store.Bucket.List(ctx, artifactPrefix, "")
	if err != nil {
		return fmt.Errorf("cannot list artifacts: %w", err)
	}
	sizes := map[string]int64{}
	for _, b := range blobs {
		sizes[strings.TrimPrefix(b.Name, artifactPrefix)] = b.Size
	}
	needed := map[string]bool{} // by something that cannot be deleted
	users := map[string]int{}
	for _, d := range definitions {
		for _, digest := range d.Template.Artifacts() {
			needed[digest] = true
		}
	}
	for _, r := range revisions {
		for _, digest := range r.Template.Artifacts() {
			users[digest]++
			needed[digest] = needed[digest] || len(r.Slots) > 0
		}
	}
	slices.SortStableFunc(revisions, func(a, b service.Revision) int { return a.CreatedAt.Compare(b.CreatedAt) })
	for _, r := range revisions {
		freeable := slices.DeleteFunc(r.Template.Artifacts(), func(digest string) bool { return needed[digest] })
		if len(freeable) == 0 || !c.exceeds(usedBytes) {
			continue
		}
		if err := c.deleteRevision(ctx, r.Service, r.Name); errors.Is(err, errcode.Conflict) || errors.Is(err, errcode.NotFound) {
			continue
		} else if err != nil {
			return fmt.Errorf("cannot delete revision %s: %w", r.Name, err)
		}
		for _, digest := range freeable {
			if users[digest]--; users[digest] == 0 {
				usedBytes -= sizes[digest]
			}
		}
	}
	return nil
}

// Alerts implements [leader.Alerter].
func (c *GarbageCollector) Alerts() (out condition.Alerts) {
	if used := c.last.Load().UsedBytes; c.exceeds(used) {
		out.Raise(condition.ArtifactLimitExceeded, "The uploads that workloads need to run or to roll back take {used} MiB, "+
			"but --max-artifacts is {limit} MiB.", (used+1<<20-1)>>20, c.store.MaxTotalSize>>20)
	}
	return out
}
