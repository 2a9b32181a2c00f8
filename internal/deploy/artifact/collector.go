package artifact

import (
	"context"
	"log/slog"

	"github.com/prometheus/client_golang/prometheus"
)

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
		stored: prometheus.NewGauge(prometheus.GaugeOpts{Namespace: "fairlead", Subsystem: "control", Name: "artifacts_bytes", Help: "Room that artifacts took after the last collection."}),
		deleted: prometheus.NewCounterVec(prometheus.CounterOpts{
			Namespace: "fairlead", Subsystem: "control", Name: "artifacts_collected_total",
			Help: "Artifacts deleted that nothing named: as their grace had passed (age), or before, as there were too many (size).",
		}, []string{"why"}),
	}
	r.MustRegister(m.stored, m.deleted)
	return m
}

// Collect deletes unreferenced artifacts, and warns if the rest exceed the size limit.
func (c Collector) Collect(ctx context.Context) {
	did, err := c.store.Collect(ctx, Grace)
	c.deleted.WithLabelValues("age").Add(float64(did.Deleted - did.Early))
	c.deleted.WithLabelValues("size").Add(float64(did.Early))
	if err != nil {
		c.log.Warn("cannot collect artifacts", "error", err)
		return
	}
	c.stored.Set(float64(did.Stored))
	if did.Deleted > 0 {
		c.log.Info("artifacts collected", "count", did.Deleted, "early", did.Early, "bytes", did.Freed, "left", did.Stored)
	}
	if limit := c.store.MaxTotal; limit > 0 && did.Stored > limit {
		c.log.Warn("artifacts take more room than they are to have: kept revisions name them, or they were stored just now", "bytes", did.Stored, "limit", limit)
	}
}
