package acks

import (
	"github.com/prometheus/client_golang/prometheus"

	"github.com/fairlead-platform/fairlead/internal/model/slo"
	"github.com/fairlead-platform/fairlead/internal/platform/telemetry"
)

// Collector has what is measured of propagation, for /metrics.
func (t *Tracker) Collector() prometheus.Collector {
	c := &telemetry.Collector{Prefix: "fairlead_views_"}
	latency := c.Desc("propagation_seconds", "From the publication of a view to its acknowledgement by each caller that held the one before, by kind of change.", "kind")
	callers := c.Desc("callers", "Callers that route by a service's view and are connected, here or at a relay.", "service")
	behind := c.Desc("callers_behind", "Those of them that have not acknowledged the newest version.", "service")
	disconnected := c.Desc("callers_disconnected", "Subscribers that lost their connection and count as stale.", "service")
	waits := c.Desc("shed_window_seconds", "How long what takes no traffic from trouble waits, where that is longer than it should; 0 is not.")
	c.Scrape = func(out telemetry.Samples) {
		t.mu.Lock()
		defer t.mu.Unlock()
		all := t.past
		for name, svc := range t.services {
			svc.addLatency(&all)
			if svc.newest == nil {
				continue
			}
			out.Gauge(disconnected, float64(t.sessions[name].absent()), name)
			held := svc.tally()
			out.Gauge(callers, float64(held.Subscribers), name)
			out.Gauge(behind, float64(held.Subscribers-held.reached(slo.NumberOf(svc.newest.Version))), name)
		}
		for _, k := range slo.Kinds() {
			out <- constHistogram(latency, &all[k], k.String())
		}
		out.Gauge(waits, t.shed.Seconds())
	}
	return c
}

func constHistogram(d *prometheus.Desc, h *slo.Histogram, labels ...string) prometheus.Metric {
	buckets, count := map[float64]uint64{}, uint64(0)
	for i, b := range slo.Bounds {
		count += h.Counts[i]
		buckets[b.Seconds()] = count
	}
	return prometheus.MustNewConstHistogram(d, h.Count(), h.Sum.Seconds(), buckets, labels...)
}
