package jobcontroller

import (
	"github.com/prometheus/client_golang/prometheus"

	"github.com/fairlead-platform/fairlead/internal/deploy/workload/job"
)

// The label is job_name because Prometheus sets job to the scrape target's.
const jobLabel = "job_name"

var (
	unfinishedRunsDesc = prometheus.NewDesc("fairlead_job_unfinished_runs",
		"Runs that are pending, running or stopping.", []string{jobLabel}, nil)
	lastSuccessDesc = prometheus.NewDesc("fairlead_job_last_success_timestamp_seconds",
		"When the newest successful run finished, as a Unix time.", []string{jobLabel}, nil)
)

type metrics struct {
	runs, attempts, skipped *prometheus.CounterVec
	jobs                    func() []*snapshot
}

func newMetrics(r *prometheus.Registry, jobs func() []*snapshot) *metrics {
	counter := func(name, help string, labels ...string) *prometheus.CounterVec {
		return prometheus.NewCounterVec(prometheus.CounterOpts{Name: name, Help: help}, labels)
	}
	m := &metrics{
		runs:     counter("fairlead_job_runs_total", "Finished runs, by result: succeeded, failed or cancelled.", jobLabel, "result"),
		attempts: counter("fairlead_job_task_attempts_total", "Results that hosts reported for attempts: succeeded or failed.", jobLabel, "result"),
		skipped:  counter("fairlead_job_skipped_runs_total", "Scheduled times that created no run.", jobLabel),
		jobs:     jobs,
	}
	if r != nil {
		r.MustRegister(m.runs, m.attempts, m.skipped, m)
	}
	return m
}

// forget removes a deleted job's series.
func (m *metrics) forget(name string) {
	for _, c := range []*prometheus.CounterVec{m.runs, m.attempts, m.skipped} {
		c.DeletePartialMatch(prometheus.Labels{jobLabel: name})
	}
}

func (m *metrics) Describe(out chan<- *prometheus.Desc) {
	out <- unfinishedRunsDesc
	out <- lastSuccessDesc
}

func (m *metrics) Collect(out chan<- prometheus.Metric) {
	for _, s := range m.jobs() {
		out <- prometheus.MustNewConstMetric(unfinishedRunsDesc, prometheus.GaugeValue, float64(len(s.unfinished())), s.name)
		if at := s.latestWith(job.Succeeded).FinishedAt; !at.IsZero() {
			out <- prometheus.MustNewConstMetric(lastSuccessDesc, prometheus.GaugeValue, float64(at.Unix()), s.name)
		}
	}
}
