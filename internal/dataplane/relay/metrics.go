package relay

import (
	"github.com/prometheus/client_golang/prometheus"

	"github.com/fairlead-platform/fairlead/internal/model/outcome"
	"github.com/fairlead-platform/fairlead/internal/platform/telemetry"
)

// NewMetrics returns a collector of the relay's metrics.
func NewMetrics(r *Relay) prometheus.Collector {
	c := &telemetry.Collector{Prefix: "fairlead_relay_"}
	subscribersDesc := c.Desc("subscribers", "Clients connected to this relay.")
	admittedDesc := c.Desc("admissions_total", "Client connection attempts, by priority class and result.", "class", "result")
	shareDesc := c.Desc("admission_share", "Maximum new client connections accepted per 10 seconds.")
	ageDesc := c.Desc("views_age_seconds", "Seconds since the last contact with the control plane, or 0 while connected.")
	viewsDesc := c.Desc("views", "Services whose endpoints this relay watches.")
	acceptedDesc := c.Desc("outcome_rows_total", "Request result summaries from clients that were accepted.")
	droppedDesc := c.Desc("outcome_rows_dropped_total", "Request result summaries that could not be sent to the control plane.")
	discardedDesc := c.Desc("outcome_rows_discarded_total", "Request result summaries from clients that were discarded, by reason.", "reason")
	c.Scrape = func(out telemetry.Samples) {
		out.Gauge(subscribersDesc, float64(r.server.SubscriberCount()))
		out.Gauge(shareDesc, float64(r.server.Admission.Params().Share))
		out.Gauge(ageDesc, r.client.DisconnectedFor().Seconds())
		r.mu.Lock()
		subscribed := len(r.lastUsed)
		r.mu.Unlock()
		out.Gauge(viewsDesc, float64(subscribed))
		in, refused := r.server.Admission.StreamCounts()
		for i, class := range []string{"high", "low"} {
			out.Counter(admittedDesc, in[i], class, "admitted")
			out.Counter(admittedDesc, refused[i], class, "rejected")
		}
		r.outcomes.mu.Lock()
		defer r.outcomes.mu.Unlock()
		out.Counter(acceptedDesc, r.outcomes.merger.Accepted())
		out.Counter(droppedDesc, r.outcomes.dropped)
		out.Counter(discardedDesc, r.outcomes.forbidden, string(outcome.NotAllowed))
		for reason, n := range r.outcomes.merger.Discarded() {
			out.Counter(discardedDesc, n, string(reason))
		}
	}
	return c
}
