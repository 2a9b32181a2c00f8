package outcome

import (
	"slices"
	"strings"
	"sync"
	"time"
)

// RouteCounts is the part of a client's results for one instance that belongs to one named routing rule.
type RouteCounts struct {
	Route        string
	OK, Failed   uint32
	ClientErrors uint32 // included in OK
	Latency      Histogram
}

// RouteRecorder collects a client's results for one instance by rule name, and ignores those without one. It
// holds no memory after a flush. The zero value is ready to use, and it is safe for concurrent use.
type RouteRecorder struct {
	mu     sync.Mutex
	routes map[string]*Accumulator
}

// RecordSuccess adds a 2xx or 3xx response. timeToFirstByte is zero if it is unknown.
func (r *RouteRecorder) RecordSuccess(route string, timeToFirstByte time.Duration) {
	r.record(route, func(a *Accumulator) {
		if timeToFirstByte > 0 {
			i, _ := slices.BinarySearch(bucketBounds[:latencyBuckets-1], timeToFirstByte)
			a.latency[i]++
		}
	})
}

// RecordClientError adds a response for which [IsClientError] holds.
func (r *RouteRecorder) RecordClientError(route string) {
	r.record(route, func(a *Accumulator) { a.clientErrors++ })
}

// RecordFailure adds a failed attempt.
func (r *RouteRecorder) RecordFailure(route string) {
	r.record(route, func(a *Accumulator) { a.errors++ })
}

func (r *RouteRecorder) record(route string, update func(*Accumulator)) {
	if route == "" {
		return
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	a := r.routes[route]
	if a == nil {
		if a = new(Accumulator); r.routes == nil {
			r.routes = map[string]*Accumulator{}
		}
		r.routes[route] = a
	}
	a.requests++
	update(a)
}

// Flush returns the counts, sorted by name, and resets them. A concurrent result may fall into another flush than
// its part in the instance's totals, so the counts of one report can exceed those slightly.
func (r *RouteRecorder) Flush() (out []RouteCounts) {
	r.mu.Lock()
	routes := r.routes
	r.routes = nil
	r.mu.Unlock()
	for name, a := range routes {
		out = append(out, RouteCounts{name, a.requests - a.errors, a.errors, a.clientErrors, a.appendHistogram(nil)})
	}
	slices.SortFunc(out, func(a, b RouteCounts) int { return strings.Compare(a.Route, b.Route) })
	return out
}
