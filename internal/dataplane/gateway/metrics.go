package gateway

import (
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/fairlead-platform/fairlead/internal/platform/telemetry"
)

// metrics contains the gateway's Prometheus metrics. Per-service counters are resolved once per route
// table rather than per request.
type metrics struct {
	requests        *prometheus.CounterVec // by service and status class
	latency         prometheus.Histogram
	retries         prometheus.Counter
	droppedOutcomes prometheus.Counter // per-instance outcome summaries that could not be sent
	ejections       prometheus.Counter
	unanswered      prometheus.Counter // requests abandoned at an unresponsive instance
	noService       *statusCounters    // requests that match no service
	totals          requestTotals

	rejectedOffers *prometheus.CounterVec // invalid or unauthorized instance announcements, by host

	mu        sync.Mutex
	byService map[string]*statusCounters // keyed by service name
}

// statusCounters counts one service's requests by HTTP status class, indexed by status/100.
type statusCounters struct{ byClass [6]prometheus.Counter }

var statusClasses = [6]string{"none", "1xx", "2xx", "3xx", "4xx", "5xx"}

func newMetrics() *metrics {
	m := &metrics{
		requests: prometheus.NewCounterVec(prometheus.CounterOpts{
			Name: "fairlead_gateway_requests_total", Help: "Completed requests, by service and HTTP status class.",
		}, []string{"service", "code"}),
		latency: prometheus.NewHistogram(prometheus.HistogramOpts{
			Name: "fairlead_gateway_request_seconds", Help: "Request duration in seconds, including time in the queue.",
			Buckets: []float64{.001, .0025, .005, .01, .025, .05, .1, .25, .5, 1, 2.5, 5, 10, 30, 60},
		}),
		retries: prometheus.NewCounter(prometheus.CounterOpts{
			Name: "fairlead_gateway_retries_total", Help: "Request attempts that failed and were retried.",
		}),
		droppedOutcomes: prometheus.NewCounter(prometheus.CounterOpts{
			Name: "fairlead_gateway_dropped_outcomes_total", Help: "Request result summaries (one per instance per second) that could not be sent to the control plane.",
		}),
		ejections: prometheus.NewCounter(prometheus.CounterOpts{
			Name: "fairlead_gateway_ejections_total", Help: "Instances ejected by this gateway while the control plane was unreachable.",
		}),
		unanswered: prometheus.NewCounter(prometheus.CounterOpts{
			Name: "fairlead_gateway_unanswered_total", Help: "Requests that clients abandoned while the instance was unresponsive.",
		}),
		rejectedOffers: prometheus.NewCounterVec(prometheus.CounterOpts{
			Name: "fairlead_gateway_rejected_offers_total", Help: "Instances announced by a host and rejected, usually because they are not assigned to that host.",
		}, []string{"host"}),
		byService: map[string]*statusCounters{},
	}
	m.noService = m.forService("")
	return m
}

// forService returns a service's counters. The empty name counts requests that match no service.
func (m *metrics) forService(service string) *statusCounters {
	m.mu.Lock()
	defer m.mu.Unlock()
	if k := m.byService[service]; k != nil {
		return k
	}
	k := &statusCounters{}
	for i, class := range statusClasses {
		k.byClass[i] = m.requests.WithLabelValues(service, class)
	}
	m.byService[service] = k
	return k
}

// requestTotals holds the counters that [Gateway.RequestTotals] returns.
type requestTotals struct{ all, failed, unroutable atomic.Uint64 }

// RequestTotals counts the requests since startup, except those for unknown host names. unroutable
// counts those with no route or available instance. failed counts the other 5xx responses.
func (g *Gateway) RequestTotals() (total, failed, unroutable uint64) {
	c := &g.metrics.totals
	return c.all.Load(), c.failed.Load(), c.unroutable.Load()
}

func (m *metrics) recordRequest(x *exchange, elapsed time.Duration) {
	if x.svc != nil || x.unroutable {
		m.totals.all.Add(1)
		switch {
		case x.unroutable:
			m.totals.unroutable.Add(1)
		case x.status >= 500:
			m.totals.failed.Add(1)
		}
	}
	k := m.noService
	if x.svc != nil {
		k = x.svc.counters
	}
	class := x.status / 100
	if class < 1 || class > 5 {
		class = 0
	}
	k.byClass[class].Inc()
	m.latency.Observe(elapsed.Seconds())
}

// newGauges reports queue sizes and the view and route table versions in use.
func newGauges(rt *requestRouter) prometheus.Collector {
	c := &telemetry.Collector{Prefix: "fairlead_gateway_"}
	waiting := c.Desc("waiting", "Queued requests waiting for an instance.", "service", "group")
	permits := c.Desc("permits", "Requests currently dispatched to instances.", "service", "group")
	credits := c.Desc("credits", "Concurrent requests that hosts allow this gateway to send, including those in flight.", "service", "group")
	views := c.Desc("view", "Version of the service's endpoint list that this gateway uses.", "service", "incarnation", "epoch")
	served := c.Desc("table", "Version counter of the route table in use.", "incarnation", "epoch")
	c.Scrape = func(out telemetry.Samples) {
		for _, s := range rt.queueStats() {
			out.Gauge(waiting, float64(s.waiting), s.service, s.group)
			out.Gauge(permits, float64(s.inFlight), s.service, s.group)
			out.Gauge(credits, float64(s.credits), s.service, s.group)
		}
		for _, s := range rt.currentViews() {
			v := s.Version
			out.Gauge(views, float64(v.Counter), s.Name, v.Incarnation, fmt.Sprint(v.Epoch))
		}
		if ix := rt.index.Load(); ix != nil {
			v := ix.version
			out.Gauge(served, float64(v.Counter), v.Incarnation, fmt.Sprint(v.Epoch))
		}
	}
	return c
}

func (m *metrics) register(r prometheus.Registerer, rt *requestRouter) error {
	for _, c := range []prometheus.Collector{m.requests, m.latency, m.retries, m.droppedOutcomes, m.ejections, m.unanswered, m.rejectedOffers, newGauges(rt)} {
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
}

func (rt *requestRouter) queueStats() []queueStats {
	rt.mu.Lock()
	defer rt.mu.Unlock()
	out := make([]queueStats, 0, len(rt.queues))
	for k, gq := range rt.queues {
		gq.mu.Lock()
		s := queueStats{service: k.Service, group: k.Group, waiting: gq.q.Waiting()}
		for _, in := range gq.q.Instances() {
			s.inFlight += in.InFlight()
			s.credits += in.Credits()
		}
		gq.mu.Unlock()
		out = append(out, s)
	}
	return out
}
