package gateway

import (
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/fairlead-platform/fairlead/internal/platform/telemetry"
)

// metrics of a gateway. What is counted per request is looked up once per table.
type metrics struct {
	requests *prometheus.CounterVec // by service and class of the status
	latency  prometheus.Histogram
	resends  prometheus.Counter
	dropped  prometheus.Counter
	aside    prometheus.Counter
	// unanswered requests, whose callers gave up on what hangs.
	unanswered prometheus.Counter
	nowhere    *meter
	calls      calls

	rejectedOffers *prometheus.CounterVec

	mu     sync.Mutex
	meters map[string]*meter // :: service → meter
}

// meter holds the counters of one service, by status/100.
type meter struct{ class [6]prometheus.Counter }

var classes = [6]string{"none", "1xx", "2xx", "3xx", "4xx", "5xx"}

func newMetrics() *metrics {
	m := &metrics{
		requests: prometheus.NewCounterVec(prometheus.CounterOpts{
			Name: "fairlead_gateway_requests_total", Help: "Requests answered, by service and class of the status.",
		}, []string{"service", "code"}),
		latency: prometheus.NewHistogram(prometheus.HistogramOpts{
			Name: "fairlead_gateway_request_seconds", Help: "Time from a request's arrival to its end.",
			Buckets: []float64{.001, .0025, .005, .01, .025, .05, .1, .25, .5, 1, 2.5, 5, 10, 30, 60},
		}),
		resends: prometheus.NewCounter(prometheus.CounterOpts{
			Name: "fairlead_gateway_resends_total", Help: "Requests sent again on another lease.",
		}),
		dropped: prometheus.NewCounter(prometheus.CounterOpts{
			Name: "fairlead_gateway_dropped_outcomes_total", Help: "Seconds of an instance's outcomes that no control took.",
		}),
		aside: prometheus.NewCounter(prometheus.CounterOpts{
			Name: "fairlead_gateway_ejections_total", Help: "Instances set aside by what this gateway saw of them while no control was heard.",
		}),
		unanswered: prometheus.NewCounter(prometheus.CounterOpts{
			Name: "fairlead_gateway_unanswered_total", Help: "Requests whose callers gave up on an instance that sent nobody a byte meanwhile.",
		}),
		rejectedOffers: prometheus.NewCounterVec(prometheus.CounterOpts{
			Name: "fairlead_gateway_rejected_offers_total", Help: "Instance offers that did not match an assignment, by host.",
		}, []string{"host"}),
		meters: map[string]*meter{},
	}
	m.nowhere = m.of("")
	return m
}

// of returns the counters of a service; empty stands for requests that lead nowhere.
func (m *metrics) of(service string) *meter {
	m.mu.Lock()
	defer m.mu.Unlock()
	if k := m.meters[service]; k != nil {
		return k
	}
	k := &meter{}
	for i, class := range classes {
		k.class[i] = m.requests.WithLabelValues(service, class)
	}
	m.meters[service] = k
	return k
}

// calls since the gateway began.
type calls struct{ all, failed, unroutable atomic.Uint64 }

// Calls are how many requests led to a service, how many of them failed at an
// instance or on the way to it, and how many the gateway could send nowhere.
func (g *Gateway) Calls() (all, failed, unroutable uint64) {
	c := &g.metrics.calls
	return c.all.Load(), c.failed.Load(), c.unroutable.Load()
}

func (m *metrics) done(x *exchange, took time.Duration) {
	if x.svc != nil || x.nowhere {
		m.calls.all.Add(1)
		switch {
		case x.nowhere:
			m.calls.unroutable.Add(1)
		case x.status >= 500:
			m.calls.failed.Add(1)
		}
	}
	k := m.nowhere
	if x.svc != nil {
		k = x.svc.meter
	}
	class := x.status / 100
	if class < 1 || class > 5 {
		class = 0
	}
	k.class[class].Inc()
	m.latency.Observe(took.Seconds())
}

// newGauges reports queue sizes and the view and route table versions in use.
func newGauges(rm *room) prometheus.Collector {
	c := &telemetry.Collector{Prefix: "fairlead_gateway_"}
	waiting := c.Desc("waiting", "Requests that wait for a lease.", "service", "group")
	leases := c.Desc("leases", "Leases held.", "service", "group")
	credits := c.Desc("credits", "Credits owned, those in use included.", "service", "group")
	views := c.Desc("view", "The view that a service's instances are chosen by; its counter is the value.", "service", "incarnation", "epoch")
	served := c.Desc("table", "The route table in force; its counter is the value.", "incarnation", "epoch")
	c.Scrape = func(out telemetry.Samples) {
		for _, s := range rm.sums() {
			out.Gauge(waiting, float64(s.waiting), s.service, s.group)
			out.Gauge(leases, float64(s.leases), s.service, s.group)
			out.Gauge(credits, float64(s.credits), s.service, s.group)
		}
		for _, s := range rm.inForce() {
			v := s.Version
			out.Gauge(views, float64(v.Counter), s.Name, v.Incarnation, uitoa(v.Epoch))
		}
		if ix := rm.index.Load(); ix != nil {
			v := ix.version
			out.Gauge(served, float64(v.Counter), v.Incarnation, uitoa(v.Epoch))
		}
	}
	return c
}

func (m *metrics) register(r prometheus.Registerer, rm *room) error {
	for _, c := range []prometheus.Collector{m.requests, m.latency, m.resends, m.dropped, m.aside, m.unanswered, m.rejectedOffers, newGauges(rm)} {
		if err := r.Register(c); err != nil {
			return err
		}
	}
	return nil
}
