package relay

import (
	"github.com/prometheus/client_golang/prometheus"

	"github.com/fairlead-platform/fairlead/internal/model/outcome"
	"github.com/fairlead-platform/fairlead/internal/platform/telemetry"
)

// NewMetrics makes the metrics of a relay; they are to be registered.
func NewMetrics(r *Relay) prometheus.Collector {
	c := &telemetry.Collector{Prefix: "fairlead_relay_"}
	subscribersDesc := c.Desc("subscribers", "Subscribers that are connected.")
	admittedDesc := c.Desc("admissions_total", "Subscribers that came, by class and by what was said to them.", "class", "answer")
	shareDesc := c.Desc("admission_share", "How many are admitted in ten seconds.")
	ageDesc := c.Desc("views_age_seconds", "How long ago control was heard; 0 while it is.")
	viewsDesc := c.Desc("views", "Services whose views are held.")
	droppedDesc := c.Desc("outcome_rows_dropped_total", "Merged rows of what callers saw that no control took.")
	discardedDesc := c.Desc("outcome_rows_discarded_total", "Rows of what callers saw that cannot be attributed, by reason.", "reason")
	c.Scrape = func(out telemetry.Samples) {
		out.Gauge(subscribersDesc, float64(r.server.Connected()))
		out.Gauge(shareDesc, float64(r.server.Admission.Doors().Share))
		out.Gauge(ageDesc, r.held.Age().Seconds())
		r.mu.Lock()
		wanted := len(r.wanted)
		r.mu.Unlock()
		out.Gauge(viewsDesc, float64(wanted))
		in, refused := r.server.Admission.Counts()
		for i, class := range []string{"first", "rest"} {
			out.Counter(admittedDesc, in[i], class, "admitted")
			out.Counter(admittedDesc, refused[i], class, "refused")
		}
		r.fan.mu.Lock()
		defer r.fan.mu.Unlock()
		out.Counter(droppedDesc, r.fan.dropped)
		out.Counter(discardedDesc, r.fan.forbidden, string(outcome.NotAllowed))
		for why, n := range r.fan.merger.Discarded() {
			out.Counter(discardedDesc, n, string(why))
		}
	}
	return c
}
