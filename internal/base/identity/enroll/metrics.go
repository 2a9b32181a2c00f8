package enroll

import (
	"github.com/prometheus/client_golang/prometheus"

	"github.com/fairlead-platform/fairlead/internal/base/credential"
)

// ExpiryDesc describes the expiry metric of one certificate. certificate is a role, or "ca".
func ExpiryDesc(certificate, name string) *prometheus.Desc {
	return prometheus.NewDesc("fairlead_certificate_expiry_timestamp_seconds",
		"When the CA's signing root or a role's own certificate expires.",
		nil, prometheus.Labels{"certificate": certificate, "name": name})
}

// ExpiryCollector exports when a role's certificate expires and when it is due for renewal.
func ExpiryCollector(role, name string, source credential.Source) prometheus.Collector {
	return expiryCollector{source, ExpiryDesc(role, name), prometheus.NewDesc("fairlead_certificate_renewal_timestamp_seconds",
		"When a role's own certificate is due for renewal. It is in the past while renewal fails.",
		nil, prometheus.Labels{"certificate": role, "name": name})}
}

type expiryCollector struct {
	source          credential.Source
	expiry, renewal *prometheus.Desc
}

func (e expiryCollector) Describe(out chan<- *prometheus.Desc) {
	out <- e.expiry
	out <- e.renewal
}

// Collect exports nothing until the role has joined, because zero would look like an expiry.
func (e expiryCollector) Collect(out chan<- prometheus.Metric) {
	if c, err := e.source.Current(); err == nil {
		out <- prometheus.MustNewConstMetric(e.expiry, prometheus.GaugeValue, float64(c.Leaf.NotAfter.Unix()))
		out <- prometheus.MustNewConstMetric(e.renewal, prometheus.GaugeValue, float64(c.RenewAt().Unix()))
	}
}
