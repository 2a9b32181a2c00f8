package taskqueue

import (
	"time"

	"github.com/prometheus/client_golang/prometheus"
)

var (
	tasksDesc  = prometheus.NewDesc("fairlead_queue_tasks", "Tasks in a queue, by state: ready, leased, retrying or failed.", []string{"queue", "state"}, nil)
	bytesDesc  = prometheus.NewDesc("fairlead_queue_payload_bytes", "Size of the payloads in a queue.", []string{"queue"}, nil)
	oldestDesc = prometheus.NewDesc("fairlead_queue_oldest_task_age_seconds", "Age of the oldest task that has not completed or failed, or zero.", []string{"queue"}, nil)
)

// metrics reports on users' queues. Job queues are left out, because there can be one for every run.
type metrics struct {
	queues   func() []Info
	attempts *prometheus.CounterVec
}

func newMetrics(queues func() []Info) *metrics {
	return &metrics{queues, prometheus.NewCounterVec(prometheus.CounterOpts{
		Name: "fairlead_queue_attempts_total", Help: "Attempts that have ended, by result: completed, failed, expired or refunded.",
	}, []string{"queue", "result"})}
}

func (m *metrics) count(spec Spec, results map[string]int) {
	if spec.Job != "" || spec.Name == "" {
		return
	}
	for result, n := range results {
		m.attempts.WithLabelValues(spec.Name, result).Add(float64(n))
	}
}

func (m *metrics) forget(spec Spec) {
	m.attempts.DeletePartialMatch(prometheus.Labels{"queue": spec.Name})
}

func (m *metrics) Describe(ch chan<- *prometheus.Desc) {
	ch <- tasksDesc
	ch <- bytesDesc
	ch <- oldestDesc
	m.attempts.Describe(ch)
}

func (m *metrics) Collect(ch chan<- prometheus.Metric) {
	m.attempts.Collect(ch)
	for _, q := range m.queues() {
		if q.Spec.Job != "" || q.Err != nil {
			continue
		}
		for state, n := range map[TaskState]int{TaskReady: q.Ready, TaskLeased: q.Leased, TaskRetrying: q.Retrying, TaskFailed: q.Failed} {
			ch <- prometheus.MustNewConstMetric(tasksDesc, prometheus.GaugeValue, float64(n), q.Name, string(state))
		}
		var age time.Duration
		if !q.Oldest.IsZero() {
			age = max(time.Since(q.Oldest), 0)
		}
		ch <- prometheus.MustNewConstMetric(oldestDesc, prometheus.GaugeValue, age.Seconds(), q.Name)
		ch <- prometheus.MustNewConstMetric(bytesDesc, prometheus.GaugeValue, float64(q.Bytes), q.Name)
	}
}
