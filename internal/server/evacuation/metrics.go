package evacuation

import (
	"time"

	"github.com/prometheus/client_golang/prometheus"
)

var (
	admitDesc = prometheus.NewDesc("fairlead_evacuation_admit_ratio",
		"Fraction of its usual traffic that an evacuated zone or region may receive, by phase.", []string{"scope", "target", "phase"}, nil)
	ageDesc = prometheus.NewDesc("fairlead_evacuation_age_seconds",
		"Time since the start of an evacuation whose shift-back is not complete.", []string{"scope", "target"}, nil)
)

// Collector returns the metrics of the current evacuations. Only the leader exports any.
func (m *Manager) Collector() prometheus.Collector { return collector{m} }

type collector struct{ manager *Manager }

func (collector) Describe(ch chan<- *prometheus.Desc) {
	ch <- admitDesc
	ch <- ageDesc
}

func (c collector) Collect(ch chan<- prometheus.Metric) {
	report, _ := c.manager.Report() // empty on a standby
	for _, e := range report.Evacuations {
		scope, target := "region", e.Region
		if e.Zone != "" {
			scope, target = "zone", e.Zone
		}
		ch <- prometheus.MustNewConstMetric(admitDesc, prometheus.GaugeValue, float64(e.AdmitPercent)/100, scope, target, string(e.Phase))
		ch <- prometheus.MustNewConstMetric(ageDesc, prometheus.GaugeValue, max(0, time.Since(e.StartedAt).Seconds()), scope, target)
	}
}
