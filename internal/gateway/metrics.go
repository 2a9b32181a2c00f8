package gateway

import (
	"fmt"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"

	"github.com/fairlead-platform/fairlead/internal/base/telemetry"
	"github.com/fairlead-platform/fairlead/internal/gateway/spool"
	"github.com/fairlead-platform/fairlead/internal/stream/outlier"
)

// metrics contains the gateway's Prometheus metrics.
type metrics struct {
	byRevision      requestMetrics
	byRule          ruleMetrics
	retries         prometheus.Counter
	droppedOutcomes prometheus.Counter // per-instance outcome summaries that could not be sent
	ejections       prometheus.Counter
	unanswered      prometheus.Counter // requests abandoned at an unresponsive instance
	tracesLimited   prometheus.Counter
	callLatency     prometheus.Observer                             // set only in a Dispatcher
	totals          struct{ all, failed, unroutable atomic.Uint64 } // see Gateway.RequestTotals

	rejectedOffers    *prometheus.CounterVec // invalid or unauthorized instance announcements, by host
	handshakeFailures *prometheus.CounterVec // by service and reason
	copies            *prometheus.CounterVec // by service and result
	tcpConnections    *prometheus.CounterVec // by service
	tcpListening      *prometheus.GaugeVec   // by service and port
	workloadConns     *prometheus.CounterVec // by result
}

// LatencyBuckets are the bounds, in seconds, of the histograms of requests.
var LatencyBuckets = []float64{.001, .0025, .005, .01, .025, .05, .1, .25, .5, 1, 2.5, 5, 10, 30, 60}

// newMetrics registers the metrics with r, unless it is nil.
func newMetrics(r prometheus.Registerer) *metrics {
	counter := func(name, help string, labels ...string) *prometheus.CounterVec {
		return promauto.With(r).NewCounterVec(prometheus.CounterOpts{Name: name, Help: help}, labels)
	}
	single := func(name, help string) prometheus.Counter { return counter(name, help).WithLabelValues() }
	m := &metrics{
		byRevision: requestMetrics{
			requests: counter("fairlead_gateway_requests_total",
				"Completed requests, by service, revision and HTTP status class.", "service", "revision", "code"),
			calls: counter("fairlead_gateway_grpc_calls_total",
				"Completed gRPC calls, by service, revision and gRPC status.", "service", "revision", "grpc_code"),
			latency: promauto.With(r).NewHistogramVec(prometheus.HistogramOpts{
				Name: "fairlead_gateway_request_seconds", Help: "Request duration in seconds, including time in the queue.",
				Buckets: LatencyBuckets,
			}, []string{"service", "revision"}),
			series: map[seriesKey]series{},
		},
		byRule:  ruleMetrics{counts: map[ruleSeries]*atomic.Uint64{}},
		retries: single("fairlead_gateway_retries_total", "Request attempts that failed and were retried."),
		droppedOutcomes: single("fairlead_gateway_dropped_outcomes_total",
			"Request result summaries (one per instance per second) that could not be sent to the control plane."),
		ejections: single("fairlead_gateway_ejections_total",
			"Instances ejected by this gateway while the control plane was unreachable."),
		unanswered: single("fairlead_gateway_unanswered_total",
			"Requests that clients abandoned while the instance was unresponsive."),
		tracesLimited: single("fairlead_gateway_traces_limited_total",
			"Sampled requests that were not traced because of --trace-limit."),
		rejectedOffers: counter("fairlead_gateway_rejected_offers_total",
			"Instances announced by a host and rejected, usually because they are not assigned to that host.", "host"),
		handshakeFailures: counter("fairlead_gateway_mtls_failures_total",
			"Request attempts for which mutual TLS with the instance could not be established.", "service", "reason"),
		copies: counter("fairlead_gateway_mirrored_total",
			"Copies of requests for a route's mirrors. The result is sent or dropped.", "service", "result"),
		tcpConnections: counter("fairlead_gateway_tcp_connections_total", "Connections accepted on a service's TCP port.", "service"),
		tcpListening: promauto.With(r).NewGaugeVec(prometheus.GaugeOpts{
			Name: "fairlead_gateway_tcp_listening", Help: "1 if the gateway listens on a service's TCP port, and 0 if it cannot.",
		}, []string{"service", "port"}),
		workloadConns: counter("fairlead_gateway_workload_connections_total",
			"Mutual TLS connections from workloads that wake a service or fail over. The result is ok or denied.", "result"),
	}
	m.byRevision.create(seriesKey{class: 4, grpcCode: "Unimplemented"}) // export every metric from the start
	return m
}

// RequestTotals counts the requests since startup, except those for unknown host names and those that a
// rule's protection refused. unroutable counts those with no route or available instance. failed counts the
// other server errors.
func (g *Gateway) RequestTotals() (total, failed, unroutable uint64) {
	c := &g.metrics.totals
	return c.all.Load(), c.failed.Load(), c.unroutable.Load()
}

func (m *metrics) recordRequest(x *exchange, elapsed time.Duration) {
	if x.svc != nil && !x.result.refused || x.result.unroutable {
		m.totals.all.Add(1)
		switch {
		case x.result.unroutable:
			m.totals.unroutable.Add(1)
		case x.result.failed():
			m.totals.failed.Add(1)
		}
	}
	if x.g.forCaller {
		if m.callLatency != nil && x.result.status/100 != 1 { // the lifetime of a tunnel is not a latency
			m.callLatency.Observe(elapsed.Seconds())
		}
		return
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
	m.byRule.record(x)
	if c := x.crossing; c != nil && c.policy != nil {
		c.policy.Record(c.region, x.result.status, x.result.failed())
	}
}

// newGauges reports queue sizes and the view and route table versions in use.
func newGauges(rt *requestRouter, buffers *spool.Store) prometheus.Collector {
	c := &telemetry.Collector{Prefix: "fairlead_gateway_"}
	waiting := c.Desc("waiting", "Queued requests waiting for an instance.", "service", "group")
	permits := c.Desc("permits", "Requests currently dispatched to instances.", "service", "group")
	credits := c.Desc("credits", "Concurrent requests that hosts allow this gateway to send, including those in flight.", "service", "group")
	upgrades := c.Desc("upgrades", "Open WebSockets, other upgraded connections and TCP connections.", "service", "group")
	penalized := c.Desc("penalized_instances",
		"Instances that receive only a trickle of requests from this gateway, on any route. The reason is slow or failing.", "service", "group", "reason")
	penalties := c.Desc("penalties_total", "Times that this gateway started to avoid a slow or failing instance.", "service", "group")
	spilled := c.Desc("spilled_total", "Request attempts that went to another source because the group had no healthy instance.", "service", "group")
	hostless := c.Desc("hostless", "1 while the group uses the view's instances, because no host has offered any.", "service", "group")
	views := c.Desc("view", "Version of the service's endpoint list that this gateway uses.", "service", "incarnation", "epoch")
	served := c.Desc("table", "Version counter of the route table in use.", "incarnation", "epoch")
	routes := c.Desc("route_info", "Always 1. The visibility label is public, internal or hidden.", "service", "visibility")
	buffered := c.Desc("buffered_bytes", "Space that buffered bodies take beyond the first 64 KiB of each. The medium is memory or disk.", "medium")
	c.Scrape = func(out telemetry.Samples) {
		inMemory, onDisk := buffers.Usage()
		out.Gauge(buffered, float64(inMemory), "memory")
		out.Gauge(buffered, float64(onDisk), "disk")
		for _, gq := range rt.allQueues() {
			var inFlight, upgraded, allowed int
			var byPenalty [outlier.Slow + 1]int
			gq.mu.Lock()
			queued, usesView := gq.q.Waiting(), gq.hostless
			for _, in := range gq.q.Instances() {
				inFlight += in.InFlight()
				upgraded += in.Upgrades()
				allowed += in.Credits()
				if in.History != nil && gq.q.Selectable(in) {
					byPenalty[in.History.AnyPenalty()]++
				}
			}
			gq.mu.Unlock()
			service, group := gq.key.Service, gq.key.Group
			out.Gauge(waiting, float64(queued), service, group)
			out.Gauge(permits, float64(inFlight), service, group)
			out.Gauge(upgrades, float64(upgraded), service, group)
			out.Gauge(credits, float64(allowed), service, group)
			for _, reason := range []outlier.Penalty{outlier.Failing, outlier.Slow} {
				out.Gauge(penalized, float64(byPenalty[reason]), service, group, reason.String())
			}
			if usesView {
				out.Gauge(hostless, 1, service, group)
			}
			out.Counter(penalties, gq.detector.Penalties(), service, group)
			out.Counter(spilled, gq.spilled.Load(), service, group)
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
