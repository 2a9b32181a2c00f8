package drill

import (
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/fairlead-platform/fairlead/internal/base/telemetry"
	"github.com/fairlead-platform/fairlead/internal/discovery/rebuild"
	"github.com/fairlead-platform/fairlead/internal/schema/condition"
)

// overdueAfter is how long a due drill may remain without a conclusive result. It allows for retries.
const overdueAfter = 3 * retryDelay

// Alerts returns the active alerts. It reads only memory.
func (m *RebuildManager) Alerts() (out condition.Alerts) {
	s := m.loadedState()
	if s == nil {
		return nil
	}
	if r := s.Conclusive; r != nil && r.DifferenceCount > 0 {
		out.Raise(condition.RebuildDrillFailed, "The rebuild drill at {started} arrived at another verdict for {differences} of {compared} instances, "+
			"so a leader change could change routing. Run `fairlead cluster drill list`.", r.StartedAt, r.DifferenceCount, r.Compared)
	}
	if r := s.Conclusive; r != nil && r.Duration > rebuild.Objective {
		out.Raise(condition.RebuildDrillSlow, "The rebuild drill at {started} found a recovery time of {duration}; "+
			"the objective is {objective}. Run `fairlead cluster drill list`.",
			r.StartedAt, r.Duration, rebuild.Objective)
	}
	if due := s.Since.Add(s.EffectiveInterval()); !s.Off && time.Since(due) > overdueAfter {
		out.Raise(condition.RebuildDrillOverdue, "A rebuild drill was due at {due}, but none has been conclusive since. Run `fairlead cluster drill rebuild`.", due)
	}
	return out
}

// Collector returns the metrics of the latest drill. Only the leader reports any.
func (m *RebuildManager) Collector() prometheus.Collector {
	c := &telemetry.Collector{Prefix: "fairlead_rebuild_drill_"}
	result := c.Desc("result", "1 for the result of the latest rebuild drill, otherwise 0.", "result")
	started := c.Desc("start_timestamp_seconds", "When the latest finished rebuild drill started.")
	duration := c.Desc("duration_seconds", "Recovery time in the latest drill: election, rebuild and reconnection.")
	compared := c.Desc("compared_instances", "Instances that the latest rebuild drill compared.")
	differences := c.Desc("differences", "Instances for which the latest rebuild drill arrived at another verdict.")
	coverage := c.Desc("evidence_coverage_ratio", "Share of the evidence that the latest rebuild drill could read.")
	c.Scrape = func(out telemetry.Samples) {
		s := m.loadedState()
		if s == nil || len(s.Reports) == 0 {
			return
		}
		r := s.Reports[0]
		results := map[rebuild.Result]float64{rebuild.Passed: 0, rebuild.Failed: 0, rebuild.Inconclusive: 0}
		results[r.Result] = 1
		for name, value := range results {
			out.Gauge(result, value, string(name))
		}
		out.Gauge(started, float64(r.StartedAt.Unix()))
		out.Gauge(duration, r.Duration.Seconds())
		out.Gauge(compared, float64(r.Compared))
		out.Gauge(differences, float64(r.DifferenceCount))
		out.Gauge(coverage, r.Coverage.Fraction())
	}
	return c
}
