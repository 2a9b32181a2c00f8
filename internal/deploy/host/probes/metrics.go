package probes

import (
	"github.com/prometheus/client_golang/prometheus"

	"github.com/fairlead-platform/fairlead/internal/model/fleet"
)

// Metrics counts a host's probes and the restarts that they cause.
type Metrics struct{ probes, restarts *prometheus.CounterVec }

// NewMetrics returns the named host's metrics, and registers them unless reg is nil.
func NewMetrics(host string, reg *prometheus.Registry) *Metrics {
	counter := func(name, help string, labels ...string) *prometheus.CounterVec {
		opts := prometheus.CounterOpts{Name: name, Help: help, ConstLabels: prometheus.Labels{"host": host}}
		return prometheus.NewCounterVec(opts, labels)
	}
	m := &Metrics{
		probes:   counter("fairlead_host_probes_total", "Startup, readiness and liveness probes, by result.", "probe", "result"),
		restarts: counter("fairlead_host_probe_restarts_total", "Instances restarted for failing a check, by reason code.", "reason"),
	}
	if reg != nil {
		reg.MustRegister(m.probes, m.restarts)
	}
	return m
}

func (m *Metrics) countProbe(probe string, err error) {
	result := "passed"
	if err != nil {
		result = "failed"
	}
	m.probes.WithLabelValues(probe, result).Inc()
}

// CountRestart records that the host acted on [Status.Restart].
func (m *Metrics) CountRestart(reason fleet.ExitReason) {
	m.restarts.WithLabelValues(string(reason)).Inc()
}
