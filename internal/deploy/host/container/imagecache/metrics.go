package imagecache

import (
	"errors"

	"github.com/prometheus/client_golang/prometheus"
)

type metrics struct {
	pulls     *prometheus.HistogramVec
	bytes     prometheus.Gauge
	evictions prometheus.Counter
}

func newMetrics() metrics {
	return metrics{
		pulls: prometheus.NewHistogramVec(prometheus.HistogramOpts{
			Name:    "fairlead_host_image_pull_seconds",
			Help:    "Time to download and unpack an image, by result: ok or an error code.",
			Buckets: prometheus.ExponentialBuckets(0.25, 4, 7),
		}, []string{"result"}),
		bytes: prometheus.NewGauge(prometheus.GaugeOpts{
			Name: "fairlead_host_image_cache_bytes", Help: "Disk space used by unpacked image layers.",
		}),
		evictions: prometheus.NewCounter(prometheus.CounterOpts{
			Name: "fairlead_host_image_evictions_total", Help: "Unused images that were deleted to free disk space.",
		}),
	}
}

// Register adds the cache's metrics to r.
func (c *Cache) Register(r prometheus.Registerer) error {
	return errors.Join(r.Register(c.metrics.pulls), r.Register(c.metrics.bytes), r.Register(c.metrics.evictions))
}
