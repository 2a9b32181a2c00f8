package telemetry

import "github.com/prometheus/client_golang/prometheus"

// Collector is a prometheus.Collector for values that are read on each scrape.
type Collector struct {
	Prefix string        // prepended to each metric name
	Scrape func(Samples) // reports the current values; may be called concurrently

	descs []*prometheus.Desc
}

// Desc declares a metric. It must be called before the collector is registered.
func (c *Collector) Desc(name, help string, labels ...string) *prometheus.Desc {
	d := prometheus.NewDesc(c.Prefix+name, help, labels, nil)
	c.descs = append(c.descs, d)
	return d
}

func (c *Collector) Describe(ch chan<- *prometheus.Desc) {
	for _, d := range c.descs {
		ch <- d
	}
}

func (c *Collector) Collect(ch chan<- prometheus.Metric) { c.Scrape(ch) }

// Samples receives the values of one scrape.
type Samples chan<- prometheus.Metric

// Gauge reports the value of a gauge.
func (s Samples) Gauge(d *prometheus.Desc, v float64, labels ...string) {
	s <- prometheus.MustNewConstMetric(d, prometheus.GaugeValue, v, labels...)
}

// Counter reports the value of a counter.
func (s Samples) Counter(d *prometheus.Desc, v uint64, labels ...string) {
	s <- prometheus.MustNewConstMetric(d, prometheus.CounterValue, float64(v), labels...)
}
