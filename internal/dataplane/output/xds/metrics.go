package xds

import (
	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"
)

type metrics struct {
	streams                                     prometheus.Gauge
	responses, nacks, invalid, refused, reports *prometheus.CounterVec
	penalties                                   prometheus.Counter
	logEntries                                  *prometheus.CounterVec
}

func newMetrics(r prometheus.Registerer) metrics {
	factory := promauto.With(r)
	counter := func(name, help, label string) *prometheus.CounterVec {
		return factory.NewCounterVec(prometheus.CounterOpts{Name: "fairlead_xds_" + name, Help: help}, []string{label})
	}
	return metrics{
		penalties:  factory.NewCounter(prometheus.CounterOpts{Name: "fairlead_xds_penalties_total", Help: "Times that an Envoy was told to avoid a failing or slow instance."}),
		streams:    factory.NewGauge(prometheus.GaugeOpts{Name: "fairlead_xds_streams", Help: "Open xDS discovery streams."}),
		responses:  counter("responses_total", "Updates sent to xDS clients, by resource type.", "type"),
		nacks:      counter("nacks_total", "Updates that xDS clients rejected, by resource type.", "type"),
		invalid:    counter("invalid_total", "Invalid messages, resource types and resource names received from xDS clients.", "kind"),
		refused:    counter("streams_refused_total", "xDS streams that the server refused or closed, by reason.", "reason"),
		reports:    counter("load_reports_total", "Load reports with requests, by result: accepted, or anonymous and therefore counted only as demand.", "result"),
		logEntries: counter("access_log_entries_total", "Attempts that Envoy logged, by result: accepted, or ignored because they are not evidence about an instance.", "result"),
	}
}
