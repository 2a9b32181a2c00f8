package alerting

import (
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/fairlead-platform/fairlead/internal/base/telemetry"
	"github.com/fairlead-platform/fairlead/internal/schema/condition"
)

// Collector returns the metrics of alerts. Only the leader exports them, and those of delivery only if it has
// receivers.
func (m *Manager) Collector() prometheus.Collector {
	c := &telemetry.Collector{Prefix: "fairlead_alerts_"}
	active := c.Desc("active", "Alerts that `fairlead alerts` lists. The service is empty for those of the cluster.", "service", "alert", "severity")
	firing := c.Desc("firing", "Firing alerts, by severity.", "severity")
	unrouted := c.Desc("unrouted", "Firing alerts of severity critical or warning that match no receiver.")
	evaluation := c.Desc("evaluation_seconds", "Duration of the latest evaluation of all alerts.")
	requests := c.Desc("requests_total", "Requests to a receiver, by result: ok or error.", "receiver", "result")
	queued := c.Desc("queued", "Notifications that wait to be sent to a receiver.", "receiver")
	dropped := c.Desc("dropped_total", "Resolved alerts that were discarded before all of a receiver's URLs had accepted them.", "receiver")
	failing := c.Desc("receiver_failing_seconds", "How long requests to one of a receiver's URLs have been failing, or 0.", "receiver")
	c.Scrape = func(out telemetry.Samples) {
		t := m.term.Load()
		if t == nil {
			return
		}
		all, _ := m.Current("")
		counts, firingCounts := map[[3]string]float64{}, map[condition.Severity]float64{}
		for _, s := range all {
			counts[[3]string{s.Service, string(s.Reason), string(s.Severity())}]++
			if s.Firing {
				firingCounts[s.Severity()]++
			}
		}
		for labels, n := range counts {
			out.Gauge(active, n, labels[:]...)
		}
		receivers := t.receivers()
		if len(receivers) == 0 {
			return
		}
		for _, r := range receivers {
			waiting, longest := 0, time.Duration(0)
			for _, e := range r.Endpoints {
				if waiting += e.Queued; e.Error != "" {
					longest = max(longest, time.Since(e.FailingSince))
				}
			}
			out.Counter(requests, r.sent, r.Name, "ok")
			out.Counter(requests, r.failed, r.Name, "error")
			out.Counter(dropped, r.dropped, r.Name)
			out.Gauge(queued, float64(waiting), r.Name)
			out.Gauge(failing, longest.Seconds(), r.Name)
		}
		t.mu.Lock()
		defer t.mu.Unlock()
		for _, s := range condition.Severities {
			out.Gauge(firing, firingCounts[s], string(s))
		}
		out.Gauge(unrouted, float64(t.unrouted))
		out.Gauge(evaluation, t.evaluationTime.Seconds())
	}
	return c
}
