package gateway

import (
	"strconv"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"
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

// retain deletes the series of all revisions except the given ones.
func (m *requestMetrics) retain(revisions map[revisionKey]bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for k := range m.series {
		if !revisions[k.revisionKey] {
			delete(m.series, k)
			labels := prometheus.Labels{"service": k.service, "revision": k.revision}
			m.requests.DeletePartialMatch(labels)
			m.calls.DeletePartialMatch(labels)
			m.latency.Delete(labels)
		}
	}
}

func (g *Gateway) pruneMetrics() { g.metrics.byRevision.retain(g.router.liveRevisions()) }

// liveRevisions returns the services and revisions that have a route or an instance.
func (rt *requestRouter) liveRevisions() map[revisionKey]bool {
	rt.mu.Lock()
	defer rt.mu.Unlock()
	live := map[revisionKey]bool{{}: true}
	for b := range rt.allBackendsLocked {
		live[revisionKey{b.queue.key.Service, b.inst.Revision}] = true
	}
	for _, s := range rt.index.liveServices() {
		live[revisionKey{service: s.name}] = true
		for _, split := range s.splits {
			live[revisionKey{s.name, split.Revision}] = true
		}
	}
	return live
}
