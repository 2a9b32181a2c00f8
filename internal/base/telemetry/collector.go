package telemetry

import "github.com/prometheus/client_golang/prometheus"

// Collector is a prometheus.Collector for values that are read on each scrape. Scrape may hold locks,
// because its samples are passed to the registry, which can block, only after it has returned.
type Collector struct {
	Prefix string            // prepended to each metric name
	Labels prometheus.Labels // added to each metric
	Scrape func(Samples)     // reports the current values; may be called concurrently

	descs []*prometheus.Desc
}

// Desc declares a metric. It must be called before the collector is registered.
func (c *Collector) Desc(name, help string, labels ...string) *prometheus.Desc {
	d := prometheus.NewDesc(c.Prefix+name, help, labels, c.Labels)
	c.descs = append(c.descs, d)
	return d
}

func (c *Collector) Describe(ch chan<- *prometheus.Desc) {
	for _, d := range c.descs {
		ch <- d
	}
}

func (c *Collector) Collect(ch chan<- prometheus.Metric) {
	var all []prometheus.Metric
	c.Scrape(Samples{&all})
	for _, m := range all {
		ch <- m
	}
}

// GaugeFunc replaces prometheus.NewGaugeFunc, which calls f in the goroutine that receives the samples of
// all collectors. If f waits for a lock there, and a collector with many samples holds one, they deadlock.
func GaugeFunc(opts prometheus.GaugeOpts, f func() float64) prometheus.Collector {
	return valueFunc(prometheus.Opts(opts), prometheus.GaugeValue, f)
}

// CounterFunc is like [GaugeFunc] for a counter.
func CounterFunc(opts prometheus.CounterOpts, f func() float64) prometheus.Collector {
	return valueFunc(prometheus.Opts(opts), prometheus.CounterValue, f)
}

func valueFunc(opts prometheus.Opts, kind prometheus.ValueType, f func() float64) prometheus.Collector {
	d := prometheus.NewDesc(prometheus.BuildFQName(opts.Namespace, opts.Subsystem, opts.Name), opts.Help, nil, opts.ConstLabels)
	return &Collector{descs: []*prometheus.Desc{d}, Scrape: func(out Samples) { out.Add(prometheus.MustNewConstMetric(d, kind, f())) }}
}

// Samples receives the values of one scrape. It is not safe for concurrent use.
type Samples struct{ all *[]prometheus.Metric }

// Add reports a metric of any type.
func (s Samples) Add(m prometheus.Metric) { *s.all = append(*s.all, m) }

// Gauge reports the value of a gauge.
func (s Samples) Gauge(d *prometheus.Desc, v float64, labels ...string) {
	s.Add(prometheus.MustNewConstMetric(d, prometheus.GaugeValue, v, labels...))
}

// Counter reports the value of a counter.
func (s Samples) Counter(d *prometheus.Desc, v uint64, labels ...string) {
	s.Add(prometheus.MustNewConstMetric(d, prometheus.CounterValue, float64(v), labels...))
}
