package alerting

import (
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/fairlead-platform/fairlead/internal/platform/telemetry"
)

// Collector returns the metrics of alert delivery. Only a leader that has receivers exports them.
func (m *Manager) Collector() prometheus.Collector {
	c := &telemetry.Collector{Prefix: "fairlead_alerts_"}
	firing := c.Desc("firing", "Firing alerts, by severity.", "severity")
	unrouted := c.Desc("unrouted", "Firing alerts of severity critical or warning that match no receiver.")
	evaluation := c.Desc("evaluation_seconds", "Duration of the latest evaluation of all alerts.")
	requests := c.Desc("requests_total", "Requests to a receiver, by result: ok or error.", "receiver", "result")
	queued := c.Desc("queued", "Notifications that wait to be sent to a receiver.", "receiver")
	dropped := c.Desc("dropped_total", "Resolved alerts that were discarded before all of a receiver's URLs had accepted them.", "receiver")
	failing := c.Desc("receiver_failing_seconds", "How long requests to one of a receiver's URLs have been failing, or 0.", "receiver")
	c.Scrape = func(out telemetry.Samples) {
		t := m.term.Load()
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
		counts := map[Severity]float64{}
		for _, x := range t.tracker {
			if x.firing {
				counts[x.Severity()]++
			}
		}
		for _, s := range severityOrder {
			out.Gauge(firing, counts[s], string(s))
		}
		out.Gauge(unrouted, float64(t.unrouted))
		out.Gauge(evaluation, t.evaluationTime.Seconds())
	}
	return c
}
