package controller

import (
	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"
)

// metrics holds the controller's Prometheus metrics.
type metrics struct {
	reconcileDuration prometheus.Histogram
	services          prometheus.Gauge
	workers           prometheus.Gauge
	failingServices   prometheus.Gauge
	needsOperator     prometheus.Gauge // services that require manual action
	restoringServices prometheus.Gauge // services not yet ready after a restore from backup
	isLeader          prometheus.Gauge
	sagaAttempts      *prometheus.CounterVec
	repairs           *prometheus.CounterVec
	rollouts          *prometheus.CounterVec
	autoscales        *prometheus.CounterVec

	releaseCommands  *prometheus.CounterVec
	sagaFailures     *prometheus.CounterVec
	failedReleases   prometheus.Gauge // services whose rollout failed and will not be retried
	unreachableHosts prometheus.Gauge
	crashingPools    prometheus.Gauge

	unavailableVolumes prometheus.Gauge

	sleeps, wakeUps  *prometheus.CounterVec
	sleepingServices prometheus.Gauge
}

func newMetrics(r *prometheus.Registry) *metrics {
	gauge := func(name, help string) prometheus.Gauge {
		return promauto.With(r).NewGauge(prometheus.GaugeOpts{Namespace: "fairlead", Subsystem: "control", Name: name, Help: help})
	}
	counter := func(name, help string, labels ...string) *prometheus.CounterVec {
		return promauto.With(r).NewCounterVec(prometheus.CounterOpts{Namespace: "fairlead", Subsystem: "control", Name: name, Help: help}, labels)
	}
	return &metrics{
		reconcileDuration: promauto.With(r).NewHistogram(prometheus.HistogramOpts{
			Namespace: "fairlead", Subsystem: "control", Name: "pass_seconds",
			Help: "Duration of a reconciliation pass.", Buckets: prometheus.ExponentialBuckets(0.0001, 4, 8),
		}),
		services:          gauge("services", "Services examined by the last full reconciliation pass."),
		workers:           gauge("workers", "Services with an operation in progress."),
		failingServices:   gauge("failing_services", "Services waiting for a retry after a reconciliation error."),
		needsOperator:     gauge("needs_operator_services", "Services that require manual action."),
		restoringServices: gauge("restoring_services", "Services restored from a backup whose routes are not published until their instances are ready."),
		isLeader:          gauge("leading", "1 if this replica is the leader, 0 otherwise."),
		sagaAttempts:      counter("saga_attempts_total", "Attempts at rollouts and other service changes, by kind and resulting state.", "kind", "state"),
		repairs:           counter("repairs_total", "Repairs of drift between stored and actual state, by kind.", "kind"),
		rollouts: counter("rollouts_total",
			"Finished rollouts, by final phase (Complete, RolledBack or Canceled) and reason code.", "phase", "reason"),
		autoscales: counter("autoscaler_changes_total", "Changes of instance counts by the autoscaler, by direction: up or down.", "direction"),

		sagaFailures: counter("operation_failures_total",
			"Failed attempts at rollouts and other service changes, by kind and reason code.", "kind", "reason"),
		releaseCommands:  counter("release_commands_total", "Release commands that have ended, by result: succeeded or failed.", "result"),
		failedReleases:   gauge("failed_releases", "Services with a failed release that is not retried automatically."),
		unreachableHosts: gauge("unreachable_hosts", "Hosts that are unreachable and not retired."),
		crashingPools:    gauge("crash_looping_pools", "Worker pools with an instance that keeps exiting."),

		unavailableVolumes: gauge("unavailable_volumes", "Managed volumes whose host is unreachable or retired, or has lost their data."),

		sleeps:           counter("sleeps_total", "Times that an idle service began to scale to zero."),
		wakeUps:          counter("wakeups_total", "Times that a service stopped being scaled to zero, by reason code.", "reason"),
		sleepingServices: gauge("sleeping_services", "Services that are scaled to zero."),
	}
}

func (m *metrics) setLeader(isLeader bool) {
	for _, g := range []prometheus.Gauge{m.isLeader, m.failedReleases, m.unreachableHosts, m.crashingPools, m.sleepingServices, m.unavailableVolumes} {
		g.Set(0)
	}
	if isLeader {
		m.isLeader.Set(1)
	}
}
