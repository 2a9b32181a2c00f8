package acks

import (
	"github.com/prometheus/client_golang/prometheus"

	"github.com/fairlead-platform/fairlead/internal/model/slo"
	"github.com/fairlead-platform/fairlead/internal/platform/telemetry"
)

// Collector returns the view propagation metrics.
func (t *Tracker) Collector() prometheus.Collector {
	c := &telemetry.Collector{Prefix: "fairlead_views_"}
	latency := c.Desc("propagation_seconds", "Time from publishing an endpoint update until each client acknowledges it, by kind of change.", "kind")
	callers := c.Desc("callers", "Clients that watch a service's endpoints, directly or through a relay.", "service")
	behind := c.Desc("callers_behind", "Connected clients that have not acknowledged the latest endpoint update.", "service")
	disconnected := c.Desc("callers_disconnected", "Disconnected clients that may still use outdated endpoints.", "service")
	shedWindow := c.Desc("shed_window_seconds", "Delay applied to non-urgent endpoint updates while the server is overloaded, or 0.")
	c.Scrape = func(out telemetry.Samples) {
		t.mu.Lock()
		defer t.mu.Unlock()
		all := t.past
		for name, svc := range t.services {
			svc.addLatency(&all)
			if svc.newest == nil {
				continue
			}
			out.Gauge(disconnected, float64(t.sessions[name].disconnectedCount()), name)
			tally := svc.countSubscribersByVersion()
			out.Gauge(callers, float64(tally.Subscribers), name)
			out.Gauge(behind, float64(tally.Subscribers-tally.reached(slo.NumberOf(svc.newest.Version))), name)
		}
		for _, k := range slo.Kinds() {
			out <- constHistogram(latency, &all[k], k.String())
		}
		out.Gauge(shedWindow, t.shed.Seconds())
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
