package gateway

import (
	"fmt"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/fairlead-platform/fairlead/internal/base/telemetry"
	"github.com/fairlead-platform/fairlead/internal/stream/outlier"
)

// metrics contains the gateway's Prometheus metrics.
type metrics struct {
	byRevision      *requestMetrics
	retries         prometheus.Counter
	droppedOutcomes prometheus.Counter // per-instance outcome summaries that could not be sent
	ejections       prometheus.Counter
	unanswered      prometheus.Counter // requests abandoned at an unresponsive instance
	tracesLimited   prometheus.Counter
	totals          requestTotals

	rejectedOffers    *prometheus.CounterVec // invalid or unauthorized instance announcements, by host
	handshakeFailures *prometheus.CounterVec // by service and reason
}

func newMetrics() *metrics {
	return &metrics{
		byRevision: newRequestMetrics(),
		retries: prometheus.NewCounter(prometheus.CounterOpts{
			Name: "fairlead_gateway_retries_total", Help: "Request attempts that failed and were retried.",
		}),
		droppedOutcomes: prometheus.NewCounter(prometheus.CounterOpts{
			Name: "fairlead_gateway_dropped_outcomes_total",
			Help: "Request result summaries (one per instance per second) that could not be sent to the control plane.",
		}),
		ejections: prometheus.NewCounter(prometheus.CounterOpts{
			Name: "fairlead_gateway_ejections_total", Help: "Instances ejected by this gateway while the control plane was unreachable.",
		}),
		unanswered: prometheus.NewCounter(prometheus.CounterOpts{
			Name: "fairlead_gateway_unanswered_total", Help: "Requests that clients abandoned while the instance was unresponsive.",
		}),
		tracesLimited: prometheus.NewCounter(prometheus.CounterOpts{
			Name: "fairlead_gateway_traces_limited_total", Help: "Sampled requests that were not traced because of --trace-limit.",
		}),
		rejectedOffers: prometheus.NewCounterVec(prometheus.CounterOpts{
			Name: "fairlead_gateway_rejected_offers_total",
			Help: "Instances announced by a host and rejected, usually because they are not assigned to that host.",
		}, []string{"host"}),
		handshakeFailures: prometheus.NewCounterVec(prometheus.CounterOpts{
			Name: "fairlead_gateway_mtls_failures_total", Help: "Request attempts for which mutual TLS with the instance could not be established.",
		}, []string{"service", "reason"}),
	}
}

// requestTotals holds the counters that [Gateway.RequestTotals] returns.
type requestTotals struct{ all, failed, unroutable atomic.Uint64 }

// RequestTotals counts the requests since startup, except those for unknown host names. unroutable
// counts those with no route or available instance. failed counts the other server errors.
func (g *Gateway) RequestTotals() (total, failed, unroutable uint64) {
	c := &g.metrics.totals
	return c.all.Load(), c.failed.Load(), c.unroutable.Load()
}

func (m *metrics) recordRequest(x *exchange, elapsed time.Duration) {
	if x.svc != nil || x.result.unroutable {
		m.totals.all.Add(1)
		switch {
		case x.result.unroutable:
			m.totals.unroutable.Add(1)
		case x.result.failed():
			m.totals.failed.Add(1)
		}
	}
	k := seriesKey{class: x.result.status / 100}
	if x.svc != nil {
		k.service = x.svc.name
	}
	if x.entry.inst != nil {
		k.revision = x.entry.inst.Revision
	}
	if x.info.grpc {
		k.grpcCode = x.result.grpcCode.String()
	}
	m.byRevision.record(k, elapsed)
	if c := x.crossing; c != nil && c.policy != nil {
		c.policy.Record(c.region, x.result.status, x.result.failed())
	}
}

// newGauges reports queue sizes and the view and route table versions in use.
func newGauges(rt *requestRouter) prometheus.Collector {
	c := &telemetry.Collector{Prefix: "fairlead_gateway_"}
	waiting := c.Desc("waiting", "Queued requests waiting for an instance.", "service", "group")
	permits := c.Desc("permits", "Requests currently dispatched to instances.", "service", "group")
	credits := c.Desc("credits", "Concurrent requests that hosts allow this gateway to send, including those in flight.", "service", "group")
	upgrades := c.Desc("upgrades", "Open WebSockets and other upgraded connections.", "service", "group")
	penalized := c.Desc("penalized_instances",
		"Instances that receive only a trickle of requests from this gateway. The reason is slow or failing.", "service", "group", "reason")
	penalties := c.Desc("penalties_total", "Times that this gateway started to avoid a slow or failing instance.", "service", "group")
	views := c.Desc("view", "Version of the service's endpoint list that this gateway uses.", "service", "incarnation", "epoch")
	served := c.Desc("table", "Version counter of the route table in use.", "incarnation", "epoch")
	routes := c.Desc("route_info", "Always 1. The visibility label is public, internal or hidden.", "service", "visibility")
	c.Scrape = func(out telemetry.Samples) {
		for _, s := range rt.queueStats() {
			out.Gauge(waiting, float64(s.waiting), s.service, s.group)
			out.Gauge(permits, float64(s.inFlight), s.service, s.group)
			out.Gauge(upgrades, float64(s.upgrades), s.service, s.group)
			out.Gauge(credits, float64(s.credits), s.service, s.group)
			for _, reason := range []outlier.Penalty{outlier.Failing, outlier.Slow} {
				out.Gauge(penalized, float64(s.penalized[reason]), s.service, s.group, reason.String())
			}
			out.Counter(penalties, s.penalties, s.service, s.group)
		}
		for _, s := range rt.currentViews() {
			v := s.Version
			out.Gauge(views, float64(v.Counter), s.Name, v.Incarnation, fmt.Sprint(v.Epoch))
		}
		for _, s := range rt.index.liveServices() {
			out.Gauge(routes, 1, s.name, s.visibility.String())
		}
		if t := rt.table.Load(); t != nil {
			v := t.Version
			out.Gauge(served, float64(v.Counter), v.Incarnation, fmt.Sprint(v.Epoch))
		}
	}
	return c
}

func (m *metrics) register(r prometheus.Registerer, rt *requestRouter, others ...prometheus.Collector) error {
	for _, c := range append(others,
		m.byRevision.requests, m.byRevision.calls, m.byRevision.latency,
		m.retries, m.droppedOutcomes, m.ejections, m.unanswered, m.tracesLimited, m.rejectedOffers, m.handshakeFailures, newGauges(rt),
	) {
		if err := r.Register(c); err != nil {
			return err
		}
	}
	return nil
}

// queueStats is a snapshot of one request queue, for metrics.
type queueStats struct {
	service, group             string
	waiting, inFlight, credits int // requests queued, in flight, and allowed in flight
	upgrades                   int
	penalized                  [outlier.Slow + 1]int // selectable instances, by penalty
	penalties                  uint64
}

func (rt *requestRouter) queueStats() []queueStats {
	queues := rt.allQueues()
	out := make([]queueStats, 0, len(queues))
	for _, gq := range queues {
		gq.mu.Lock()
		s := queueStats{service: gq.key.Service, group: gq.key.Group, waiting: gq.q.Waiting(), penalties: gq.detector.Penalties()}
		for _, in := range gq.q.Instances() {
			s.inFlight += in.InFlight()
			s.upgrades += in.Upgrades()
			s.credits += in.Credits()
			if in.Selectable() {
				s.penalized[in.History.Penalty()]++
			}
		}
		gq.mu.Unlock()
		out = append(out, s)
	}
	return out
}
