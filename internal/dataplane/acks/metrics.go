package acks

import (
	"github.com/prometheus/client_golang/prometheus"

	"github.com/fairlead-platform/fairlead/internal/model/slo"
)

// collector reads the tracker on each scrape.
type collector struct {
	t                                             *Tracker
	latency, callers, behind, waits, disconnected *prometheus.Desc
}

// Collector has what is measured of propagation, for /metrics.
func (t *Tracker) Collector() prometheus.Collector {
	desc := func(name, help string, labels ...string) *prometheus.Desc {
		return prometheus.NewDesc("fairlead_views_"+name, help, labels, nil)
	}
	return &collector{
		t:            t,
		latency:      desc("propagation_seconds", "From the publication of a view to its acknowledgement by each caller that held the one before, by kind of change.", "kind"),
		callers:      desc("callers", "Callers that route by a service's view and are connected, here or at a relay.", "service"),
		behind:       desc("callers_behind", "Those of them that have not acknowledged the newest version.", "service"),
		disconnected: desc("callers_disconnected", "Subscribers that lost their connection and count as stale.", "service"),
		waits:        desc("shed_window_seconds", "How long what takes no traffic from trouble waits, where that is longer than it should; 0 is not."),
	}
}

// Describe is part of prometheus.Collector.
func (c *collector) Describe(ch chan<- *prometheus.Desc) {
	for _, d := range []*prometheus.Desc{c.latency, c.callers, c.behind, c.waits, c.disconnected} {
		ch <- d
	}
}

// Collect is part of prometheus.Collector.
func (c *collector) Collect(ch chan<- prometheus.Metric) {
	c.t.mu.Lock()
	defer c.t.mu.Unlock()
	gauge := func(d *prometheus.Desc, v float64, labels ...string) {
		ch <- prometheus.MustNewConstMetric(d, prometheus.GaugeValue, v, labels...)
	}
	all := c.t.past
	for name, svc := range c.t.services {
		svc.addLatency(&all)
		if svc.newest == nil {
			continue
		}
		gauge(c.disconnected, float64(c.t.sessions[name].absent()), name)
		held := svc.tally()
		gauge(c.callers, float64(held.Subscribers), name)
		gauge(c.behind, float64(held.Subscribers-held.reached(slo.NumberOf(svc.newest.Version))), name)
	}
	for _, k := range slo.Kinds() {
		ch <- constHistogram(c.latency, &all[k], k.String())
	}
	gauge(c.waits, c.t.shed.Seconds())
}

func constHistogram(d *prometheus.Desc, h *slo.Histogram, labels ...string) prometheus.Metric {
	buckets, count := map[float64]uint64{}, uint64(0)
	for i, b := range slo.Bounds {
		count += h.Counts[i]
		buckets[b.Seconds()] = count
	}
	return prometheus.MustNewConstHistogram(d, h.Count(), h.Sum.Seconds(), buckets, labels...)
}
