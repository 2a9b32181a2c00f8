package crossregion

import (
	"cmp"
	"slices"
	"strconv"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/fairlead-platform/fairlead/internal/base/telemetry"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
)

type metrics struct{ requests, failedAttempts, guests *prometheus.CounterVec }

func newMetrics() *metrics {
	counter := func(name, help string, labels ...string) *prometheus.CounterVec {
		return prometheus.NewCounterVec(prometheus.CounterOpts{Name: name, Help: help}, labels)
	}
	return &metrics{
		requests: counter("fairlead_gateway_region_requests_total",
			"Completed requests for services that can fail over, by the region of the last attempt and HTTP status class.",
			"service", "region", "code"),
		failedAttempts: counter("fairlead_gateway_forward_failures_total",
			"Attempts to forward a request that another region refused or did not answer.", "service", "region", "reason"),
		guests: counter("fairlead_gateway_peer_requests_total",
			"Requests from other regions. The result is accepted, or the reason for a refusal.", "service", "region", "result"),
	}
}

func (m *metrics) recordGuest(g *Guest, reason Refusal) {
	m.guests.WithLabelValues(g.Service, g.Region, cmp.Or(string(reason), "accepted")).Inc()
}

// Collectors returns the metrics to register.
func (r *Regions) Collectors() []prometheus.Collector {
	c := &telemetry.Collector{Prefix: "fairlead_gateway_"}
	reachable := c.Desc("peer_gateways", "Reachable gateways of a region that a failover policy lists.", "region")
	share := c.Desc("region_share", "Planned fraction of the service's requests for a region.", "service", "region")
	c.Scrape = func(out telemetry.Samples) {
		for service, p := range *r.policies.Load() {
			out.Gauge(share, p.planned.Local, service, p.failover.Regions[0].Name)
			for _, s := range p.planned.Peers {
				out.Gauge(share, s.Share, service, s.Region)
			}
		}
		r.mu.Lock()
		defer r.mu.Unlock()
		for region, p := range r.peers {
			p.mu.RLock()
			out.Gauge(reachable, float64(len(p.reachable)), region)
			p.mu.RUnlock()
		}
	}
	return []prometheus.Collector{r.metrics.requests, r.metrics.failedAttempts, r.metrics.guests, c}
}

// Record counts a finished request. An empty region means the local one.
func (p *Policy) Record(region string, status int, failed bool) {
	region = cmp.Or(region, p.failover.Regions[0].Name)
	p.metrics.requests.WithLabelValues(p.service, region, strconv.Itoa(status/100)+"xx").Inc()
	if !failed { // Gateway.Refused counts the refusals
		p.traffic.record(region, false)
	}
}

// Traffic returns the recent requests of the services that can fail over, sorted by service and region.
// For each peer, an entry without a service counts its gateways, and the unreachable ones as failures.
func (r *Regions) Traffic() (out []routing.RegionTraffic) {
	r.mu.Lock()
	for region, p := range r.peers {
		p.mu.RLock()
		if n := len(p.gateways); n > 0 {
			out = append(out, routing.RegionTraffic{Region: region, Requests: uint64(n), Failures: uint64(n - len(p.reachable))})
		}
		p.mu.RUnlock()
	}
	r.mu.Unlock()
	for service, p := range *r.policies.Load() {
		for region, c := range p.traffic.recent() {
			out = append(out, routing.RegionTraffic{Service: service, Region: region, Requests: c.requests, Failures: c.failures})
		}
	}
	slices.SortFunc(out, func(a, b routing.RegionTraffic) int {
		return cmp.Or(cmp.Compare(a.Service, b.Service), cmp.Compare(a.Region, b.Region))
	})
	return out
}

const trafficWindow = 5 * time.Second

// traffic counts one service's requests by region, in the current window and the one before. It is safe
// for concurrent use.
type traffic struct {
	mu                sync.Mutex
	start             time.Time // of the current window
	current, previous map[string]counts
}

type counts struct{ requests, failures uint64 }

func (t *traffic) advanceLocked() {
	switch age := time.Since(t.start); {
	case age >= 2*trafficWindow:
		t.start, t.previous, t.current = time.Now(), nil, map[string]counts{}
	case age >= trafficWindow:
		t.start, t.previous, t.current = t.start.Add(trafficWindow), t.current, map[string]counts{}
	}
}

func (t *traffic) record(region string, failed bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.advanceLocked()
	c := t.current[region]
	if c.requests++; failed {
		c.failures++
	}
	t.current[region] = c
}

func (t *traffic) recent() map[string]counts {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.advanceLocked()
	out := map[string]counts{}
	for _, window := range []map[string]counts{t.previous, t.current} {
		for region, c := range window {
			out[region] = counts{out[region].requests + c.requests, out[region].failures + c.failures}
		}
	}
	return out
}
