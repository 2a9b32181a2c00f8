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
