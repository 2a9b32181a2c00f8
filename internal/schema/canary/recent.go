package canary

import (
	"maps"
	"slices"
)

// recentSeconds is how far back [Monitor.Recent] goes.
const recentSeconds = 300

// Second counts the requests that all revisions of a service ended in one second.
type Second struct{ Requests, Errors uint32 }

// Seconds is a service's recent requests, newest first.
type Seconds []Second

// Last sums the newest n seconds, or as many as there are.
func (s Seconds) Last(n int) (sum Summary) {
	for _, second := range s[:min(max(n, 0), len(s))] {
		sum.Requests += uint64(second.Requests)
		sum.Errors += uint64(second.Errors)
	}
	return sum
}

// recent is a ring of the latest seconds. It is allocated with the first request.
type recent struct {
	current Second
	ring    []Second
	next    int
}

func (r *recent) add(c Counts) {
	requests := min(c.Requests, maxCount-uint64(r.current.Requests))
	r.current.Requests += uint32(requests)
	r.current.Errors += uint32(min(c.Errors, requests))
}

func (r *recent) tick() {
	if r.ring == nil && r.current.Requests == 0 {
		return
	}
	if r.ring == nil {
		r.ring = make([]Second, recentSeconds)
	}
	r.ring[r.next], r.current = r.current, Second{}
	r.next = (r.next + 1) % recentSeconds
}

// Recent returns the requests of the last five minutes.
func (m *Monitor) Recent() Seconds {
	seconds := slices.Concat(m.recent.ring[m.recent.next:], m.recent.ring[:m.recent.next])
	slices.Reverse(seconds)
	return seconds
}

// Callers returns the sorted names of the workloads that have called the service lately.
func (m *Monitor) Callers() []string {
	names := map[string]bool{}
	for _, groups := range m.past {
		for g := range groups {
			if g.isWorkload() {
				names[string(g)] = true
			}
		}
	}
	return slices.Sorted(maps.Keys(names))
}

func (g Group) isWorkload() bool {
	return !slices.Contains([]Group{Gateways, Relayed, agents, others}, g)
}

// A period fails more than another if its error rate is twice as high plus minExcessRate, and the log-likelihood ratio
// of the difference reaches excessEvidence. Chance reaches that about once in 10,000 comparisons.
const minExcessRate, excessEvidence = 0.01, 7

// FailsMore reports whether a has a clearly higher error rate than b. It is false if either is empty.
func FailsMore(a, b Summary) bool {
	if a.Requests == 0 || b.Requests == 0 {
		return false
	}
	t := table{float64(a.Errors), float64(a.Requests), float64(b.Errors), float64(b.Requests)}
	rate, other := t.rates()
	return rate >= 2*other+minExcessRate && t.separation() >= excessEvidence
}
