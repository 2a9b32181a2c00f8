package https

import (
	"strings"
	"time"

	"github.com/prometheus/client_golang/prometheus"
)

var (
	expiryDesc = prometheus.NewDesc("fairlead_gateway_certificate_expiry_timestamp_seconds",
		"Unix time at which a certificate expires, by file or ACME host name. 0 if not yet obtained.",
		[]string{"source", "name"}, nil)
	failuresDesc = prometheus.NewDesc("fairlead_gateway_certificate_failures_total",
		"Failures to reload a certificate file, or to obtain or save an ACME certificate.",
		[]string{"source"}, nil)
)

// Describe implements [prometheus.Collector].
func (m *Manager) Describe(ch chan<- *prometheus.Desc) {
	ch <- expiryDesc
	ch <- failuresDesc
}

// Collect implements [prometheus.Collector].
func (m *Manager) Collect(ch chan<- prometheus.Metric) {
	files := map[string]time.Time{}
	for _, f := range m.files {
		files[strings.ToValidUTF8(f.CertFile, "?")] = f.cert.Load().Leaf.NotAfter
	}
	collectSource(ch, "file", files, m.reloadFailures.Load())
	if report := m.Refresh(); report != nil && m.cfg.ACME != nil {
		hosts := map[string]time.Time{}
		for _, c := range report.Certificates {
			if c.ACME {
				hosts[c.Host] = c.NotAfter
			}
		}
		collectSource(ch, "acme", hosts, m.cfg.ACME.Failures())
	}
}

func collectSource(ch chan<- prometheus.Metric, source string, expiry map[string]time.Time, failures uint64) {
	ch <- prometheus.MustNewConstMetric(failuresDesc, prometheus.CounterValue, float64(failures), source)
	for name, t := range expiry {
		seconds := float64(max(t.Unix(), 0))
		ch <- prometheus.MustNewConstMetric(expiryDesc, prometheus.GaugeValue, seconds, source, name)
	}
}
