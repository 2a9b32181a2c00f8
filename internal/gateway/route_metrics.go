package gateway

import (
	"maps"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/fairlead-platform/fairlead/internal/base/telemetry"
)

// ruleKey names a rule, or all of a route's unnamed rules.
type ruleKey struct{ route, rule string }

// ruleSeries identifies a counter of requests with a status class, or else of refusals for a reason.
type ruleSeries struct {
	ruleKey
	class  int
	reason string
}

// ruleMetrics counts requests by rule. It is safe for concurrent use.
type ruleMetrics struct {
	mu     sync.RWMutex
	counts map[ruleSeries]*atomic.Uint64
}

func (m *ruleMetrics) record(x *exchange) {
	var k ruleKey
	if d := x.decision; d != nil && d.Entry != nil {
		k = ruleKey{d.Set.Name, d.Rule.Name}
	} else if x.protection != nil { // that of a guard
		k = x.protection.ruleKey
	} else {
		return
	}
	if m.add(ruleSeries{ruleKey: k, class: x.result.status / 100}); x.result.refused {
		m.add(ruleSeries{ruleKey: k, reason: x.result.errorCode})
	}
}

func (m *ruleMetrics) add(k ruleSeries) {
	m.mu.RLock()
	n := m.counts[k]
	m.mu.RUnlock()
	if n == nil {
		m.mu.Lock()
		n = carryOver(nil, m.counts, k)
		m.mu.Unlock()
	}
	n.Add(1)
}

// prune removes the series of the rules that ix no longer has.
func (m *ruleMetrics) prune(ix *routeIndex) {
	ix.mu.RLock()
	sets := slices.Collect(maps.Values(ix.rules.sets))
	for _, s := range ix.services {
		if s.paths.table != nil {
			sets = append(sets, s.paths.table.Set)
		}
	}
	ix.mu.RUnlock()
	live := map[ruleKey]bool{}
	for _, s := range sets {
		for i := range s.Rules {
			live[ruleKey{s.Name, s.Rules[i].Name}] = true
		}
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	maps.DeleteFunc(m.counts, func(k ruleSeries, _ *atomic.Uint64) bool { return !live[k.ruleKey] })
}

func (m *ruleMetrics) collector() prometheus.Collector {
	c := &telemetry.Collector{Prefix: "fairlead_gateway_route_"}
	requests := c.Desc("requests_total", "Completed requests, by route, rule name and HTTP status class.", "route", "rule", "code")
	refusals := c.Desc("refusals_total", "Requests that a rule's protection refused, by error code.", "route", "rule", "reason")
	c.Scrape = func(out telemetry.Samples) {
		m.mu.RLock()
		counts := maps.Clone(m.counts)
		m.mu.RUnlock()
		for k, n := range counts {
			if k.reason != "" {
				out.Counter(refusals, n.Load(), k.route, k.rule, k.reason)
			} else {
				out.Counter(requests, n.Load(), k.route, k.rule, strconv.Itoa(k.class)+"xx")
			}
		}
	}
	return c
}
