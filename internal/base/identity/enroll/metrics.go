package enroll

import (
	"github.com/prometheus/client_golang/prometheus"

	"github.com/fairlead-platform/fairlead/internal/base/credential"
	"github.com/fairlead-platform/fairlead/internal/base/telemetry"
)

const (
	expiryMetric = "fairlead_certificate_expiry_timestamp_seconds"
	expiryHelp   = "When the CA's signing root or a role's own certificate expires."
)

// ExpiryDesc describes the expiry metric of one certificate. certificate is a role, or "ca".
func ExpiryDesc(certificate, name string) *prometheus.Desc {
	return prometheus.NewDesc(expiryMetric, expiryHelp, nil, prometheus.Labels{"certificate": certificate, "name": name})
}

// ExpiryCollector exports when a role's certificate expires and when it is due for renewal.
func ExpiryCollector(role, name string, source credential.Source) prometheus.Collector {
	c := &telemetry.Collector{Labels: prometheus.Labels{"certificate": role, "name": name}}
	expiry := c.Desc(expiryMetric, expiryHelp)
	renewal := c.Desc("fairlead_certificate_renewal_timestamp_seconds",
		"When a role's own certificate is due for renewal. It is in the past while renewal fails.")
	c.Scrape = func(out telemetry.Samples) {
		if own, err := source.Current(); err == nil { // before the role has joined, zero would look like an expiry
			out.Gauge(expiry, float64(own.Leaf.NotAfter.Unix()))
			out.Gauge(renewal, float64(own.RenewAt().Unix()))
		}
	}
	return c
}
