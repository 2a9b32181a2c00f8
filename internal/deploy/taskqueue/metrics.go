package taskqueue

import (
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/fairlead-platform/fairlead/internal/base/telemetry"
)

// newMetrics returns the collectors for users' queues. Job queues are left out, because there can be one
// for every run.
func newMetrics(queues func() []Info) (attempts *prometheus.CounterVec, state *telemetry.Collector) {
	state = &telemetry.Collector{Prefix: "fairlead_queue_"}
	tasks := state.Desc("tasks", "Tasks in a queue, by state: ready, leased, retrying or failed.", "queue", "state")
	bytes := state.Desc("payload_bytes", "Size of the payloads in a queue.", "queue")
	oldest := state.Desc("oldest_task_age_seconds", "Age of the oldest task that has not completed or failed, or zero.", "queue")
	state.Scrape = func(out telemetry.Samples) {
		for _, q := range queues() {
			if q.Spec.Job != "" || q.Err != nil {
				continue
			}
			for state, n := range map[TaskState]int{TaskReady: q.Ready, TaskLeased: q.Leased, TaskRetrying: q.Retrying, TaskFailed: q.Failed} {
				out.Gauge(tasks, float64(n), q.Name, string(state))
			}
			var age time.Duration
			if !q.Oldest.IsZero() {
				age = max(time.Since(q.Oldest), 0)
			}
			out.Gauge(oldest, age.Seconds(), q.Name)
			out.Gauge(bytes, float64(q.Bytes), q.Name)
		}
	}
	return prometheus.NewCounterVec(prometheus.CounterOpts{
		Name: "fairlead_queue_attempts_total", Help: "Attempts that have ended, by result: completed, failed, expired or refunded.",
	}, []string{"queue", "result"}), state
}
