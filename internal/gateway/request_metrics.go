package gateway

import (
	"maps"
	"slices"
	"strconv"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/fairlead-platform/fairlead/internal/gateway/dispatch"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
)

// revisionKey labels request metrics. Its fields are empty if the request did not get that far.
type revisionKey struct{ service, revision string }

// seriesKey identifies the series that one request updates.
type seriesKey struct {
	revisionKey
	class    int    // HTTP status / 100
	grpcCode string // empty for other requests
}

type series struct {
	requests, calls prometheus.Counter // calls is nil except for gRPC
	latency         prometheus.Observer
}

// requestMetrics contains the metrics by service and revision. It is safe for concurrent use.
type requestMetrics struct {
	requests, calls *prometheus.CounterVec
	latency         *prometheus.HistogramVec

	mu     sync.RWMutex
	series map[seriesKey]series
}

func (m *requestMetrics) record(k seriesKey, elapsed time.Duration) {
	m.mu.RLock()
	s, ok := m.series[k]
	m.mu.RUnlock()
	if !ok {
		s = m.create(k)
	}
	s.requests.Inc()
	if s.calls != nil {
		s.calls.Inc()
	}
	if k.class != 1 { // the lifetime of a tunnel is not a latency
		s.latency.Observe(elapsed.Seconds())
	}
}

func (m *requestMetrics) create(k seriesKey) series {
	m.mu.Lock()
	defer m.mu.Unlock()
	s := series{
		requests: m.requests.WithLabelValues(k.service, k.revision, strconv.Itoa(k.class)+"xx"),
		latency:  m.latency.WithLabelValues(k.service, k.revision),
	}
	if k.grpcCode != "" {
		s.calls = m.calls.WithLabelValues(k.service, k.revision, k.grpcCode)
	}
	m.series[k] = s
	return s
}

// revisions returns the keys that have series.
func (m *requestMetrics) revisions() map[revisionKey]bool {
	m.mu.RLock()
	defer m.mu.RUnlock()
	keys := map[revisionKey]bool{}
	for k := range m.series {
		keys[k.revisionKey] = true
	}
	return keys
}

// remove deletes the series of a revision.
func (m *requestMetrics) remove(k revisionKey) {
	m.mu.Lock()
	defer m.mu.Unlock()
	maps.DeleteFunc(m.series, func(other seriesKey, _ series) bool { return other.revisionKey == k })
	labels := prometheus.Labels{"service": k.service, "revision": k.revision}
	m.requests.DeletePartialMatch(labels)
	m.calls.DeletePartialMatch(labels)
	m.latency.Delete(labels)
}

func (g *Gateway) pruneMetrics() {
	g.metrics.byRule.prune(g.router.index)
	for k := range g.metrics.byRevision.revisions() {
		if k.service != "" && !g.router.isLive(k) {
			g.metrics.byRevision.remove(k)
		}
	}
}

// isLive reports whether a service or revision has a route or an instance.
func (rt *requestRouter) isLive(k revisionKey) bool {
	rt.mu.Lock()
	defer rt.mu.Unlock()
	routed := func(s routing.Split) bool { return s.Revision == k.revision }
	if s := rt.index.liveService(k.service); s != nil && (k.revision == "" || slices.ContainsFunc(s.splits, routed)) {
		return true
	}
	return slices.ContainsFunc(rt.queues[k.service], func(gq *groupQueue) bool {
		gq.mu.Lock()
		defer gq.mu.Unlock()
		return slices.ContainsFunc(gq.q.Instances(), func(inst *dispatch.Instance) bool { return inst.Revision == k.revision })
	})
}
