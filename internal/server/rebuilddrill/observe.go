package rebuilddrill

import (
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/fairlead-platform/fairlead/internal/discovery/rebuild"
	"github.com/fairlead-platform/fairlead/internal/model/alert"
)

// Reasons of the alerts about rebuild drills.
const (
	ReasonFailed  alert.Reason = "RebuildDrillFailed"
	ReasonSlow    alert.Reason = "RebuildDrillSlow"
	ReasonOverdue alert.Reason = "RebuildDrillOverdue"
)

// overdueAfter is how long a due drill may remain without a conclusive result. It allows for retries.
const overdueAfter = 3 * retryDelay

// Alerts returns the active alerts. It reads only memory.
func (m *Manager) Alerts() (out alert.List) {
	s := m.loadedState()
	if s == nil {
		return nil
	}
	if r := s.Conclusive; r != nil && r.DifferenceCount > 0 {
		out.Add(ReasonFailed, "The rebuild drill at {started} arrived at another verdict for {differences} of {compared} instances, "+
			"so a leader change could change routing. Run `fairlead cluster drill list`.", r.StartedAt, r.DifferenceCount, r.Compared)
	}
	if r := s.Conclusive; r != nil && r.Duration > rebuild.Objective {
		out.Add(ReasonSlow, "The rebuild drill at {started} took {duration}; the objective is {objective}. Run `fairlead cluster drill list`.",
			r.StartedAt, r.Duration, rebuild.Objective)
	}
	if due := s.Since.Add(s.EffectiveInterval()); !s.Off && time.Since(due) > overdueAfter {
		out.Add(ReasonOverdue, "A rebuild drill was due at {due}, but none has been conclusive since. Run `fairlead cluster drill rebuild`.", due)
	}
	return out
}

func newDesc(name, help string, labels ...string) *prometheus.Desc {
	return prometheus.NewDesc("fairlead_rebuild_drill_"+name, help, labels, nil)
}

var (
	resultDesc      = newDesc("result", "1 for the result of the latest rebuild drill, otherwise 0.", "result")
	startedDesc     = newDesc("start_timestamp_seconds", "When the latest finished rebuild drill started.")
	durationDesc    = newDesc("duration_seconds", "Time that the latest drill took to rebuild all verdicts.")
	comparedDesc    = newDesc("compared_instances", "Instances that the latest rebuild drill compared.")
	differencesDesc = newDesc("differences", "Instances for which the latest rebuild drill arrived at another verdict.")
	coverageDesc    = newDesc("evidence_coverage_ratio", "Share of the evidence that the latest rebuild drill could read.")
)

// Describe implements [prometheus.Collector].
func (m *Manager) Describe(ch chan<- *prometheus.Desc) {
	for _, d := range []*prometheus.Desc{resultDesc, startedDesc, durationDesc, comparedDesc, differencesDesc, coverageDesc} {
		ch <- d
	}
}

// Collect implements [prometheus.Collector]. Only the leader reports metrics.
func (m *Manager) Collect(ch chan<- prometheus.Metric) {
	s := m.loadedState()
	if s == nil || len(s.Reports) == 0 {
		return
	}
	r := s.Reports[0]
	gauge := func(d *prometheus.Desc, value float64, labels ...string) {
		ch <- prometheus.MustNewConstMetric(d, prometheus.GaugeValue, value, labels...)
	}
	results := map[rebuild.Result]float64{rebuild.Passed: 0, rebuild.Failed: 0, rebuild.Inconclusive: 0}
	results[r.Result] = 1
	for result, value := range results {
		gauge(resultDesc, value, string(result))
	}
	gauge(startedDesc, float64(r.StartedAt.Unix()))
	gauge(durationDesc, r.Duration.Seconds())
	gauge(comparedDesc, float64(r.Compared))
	gauge(differencesDesc, float64(r.DifferenceCount))
	gauge(coverageDesc, r.Coverage.Fraction())
}
