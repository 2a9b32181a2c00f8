package canary

import (
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/authz"
	"github.com/fairlead-platform/fairlead/internal/schema/outcome"
)

// Group identifies reporters whose requests are evaluated together: all gateways, or all processes of
// one workload. The reserved names are not valid workload names.
type Group string

const (
	// Gateways is the group of all gateways. It is the only trusted one.
	Gateways Group = "(gateways)"
	// Relayed is the sum of all groups that report through relays. Comparisons ignore it.
	Relayed Group = "(relayed)"
	agents  Group = "(agents)" // agents that report for no workload
	others  Group = "(others)" // the workloads beyond maxGroups
)

// maxGroups limits the groups that are tracked separately for a service.
const maxGroups = 32

// GroupOf returns the group of a reporter. A workload has the same group on every host and agent. The
// result is empty for an agent's anonymous clients, whose failures are reported as successes.
func GroupOf(c authz.Caller) Group {
	switch {
	case c.Role == "gateway":
		return Gateways
	case c.Role != "agent":
		return Group(c.Name)
	case c.Workload == "":
		return agents
	case c.Workload == "anonymous":
		return ""
	}
	return Group(c.Workload)
}

// groups holds one value per group.
type groups[T any] map[Group]*T

func (m groups[T]) findOrAdd(g Group) *T {
	if x := m[g]; x != nil {
		return x
	}
	if len(m) >= maxGroups && g != Gateways && g != Relayed {
		g = others
	}
	if m[g] == nil {
		m[g] = new(T)
	}
	return m[g]
}

// Counts is what one report contains about an instance or a revision.
type Counts struct {
	Requests, Errors uint64 // requests that ended
	// Latency covers 2xx and 3xx responses, and overdue requests. It may be empty.
	Latency outcome.Histogram
	// Overdue counts the entries of Latency that are the age of a request without a response.
	Overdue uint64
	// ClientErrors counts 4xx responses. They are part of Requests, but not of Errors.
	ClientErrors uint64
	// Route, if set, names the routing rules of these requests. They must be added without it too.
	Route string
}

func (c Counts) empty() bool { return c.Requests == 0 && len(c.Latency) == 0 }

// CountsOfStats converts the sums of clients' reports.
func CountsOfStats(s *outcome.Stats) Counts {
	return Counts{Requests: uint64(s.Requests), Errors: uint64(s.Errors), ClientErrors: uint64(s.ClientErrors), Latency: s.Latency, Overdue: uint64(s.Overdue)}
}

// CountsOfLoad converts the counts of a client that does not report which instances served it.
func CountsOfLoad(l *outcome.Load) Counts {
	return Counts{Requests: uint64(l.OK) + uint64(l.Failed), Errors: uint64(l.Failed)}
}

const (
	buckets = 32 // of an [outcome.Histogram]
	// maxCount limits each number in Counts, so that sums cannot overflow.
	maxCount = 1 << 30
)

// sample is a sum of [Counts]. The zero value is empty.
type sample struct {
	requests, errors uint64
	clientErrors     uint64
	overdue          uint64
	timed            uint64 // the sum of latency
	latency          [buckets]uint64
}

// add adds untrusted counts.
func (s *sample) add(c Counts) {
	requests := min(c.Requests, maxCount)
	s.requests += requests
	errors := min(c.Errors, requests)
	s.errors += errors
	s.overdue += min(c.Overdue, maxCount)
	s.clientErrors += min(c.ClientErrors, requests-errors)
	for _, entry := range c.Latency[:min(len(c.Latency), buckets)] {
		n := min(entry/buckets, maxCount)
		s.latency[entry%buckets] += n
		s.timed += n
	}
}

func (s *sample) histogram() (h outcome.Histogram) {
	for i, n := range &s.latency {
		if n > 0 {
			h = append(h, n*buckets+uint64(i))
		}
	}
	return h
}

func (s *sample) merge(o *sample) {
	s.requests, s.errors, s.timed = s.requests+o.requests, s.errors+o.errors, s.timed+o.timed
	s.clientErrors += o.clientErrors
	s.overdue += o.overdue
	for i, n := range &o.latency {
		s.latency[i] += n
	}
}

func (s *sample) subtract(o *sample) {
	s.requests, s.errors, s.timed = s.requests-min(o.requests, s.requests), s.errors-min(o.errors, s.errors), 0
	s.clientErrors -= min(o.clientErrors, s.clientErrors)
	s.overdue -= min(o.overdue, s.overdue)
	for i, n := range &o.latency {
		s.latency[i] -= min(n, s.latency[i])
		s.timed += s.latency[i]
	}
}

func (s *sample) counts() Counts {
	return Counts{Requests: s.requests, Errors: s.errors, ClientErrors: s.clientErrors, Latency: s.histogram(), Overdue: s.overdue}
}

func (s *sample) halve() {
	s.requests, s.errors, s.timed = s.requests/2, s.errors/2, 0
	s.clientErrors /= 2
	s.overdue /= 2
	for i := range s.latency {
		s.latency[i] /= 2
		s.timed += s.latency[i]
	}
}

// size returns the number of requests, including those that are overdue and have not ended.
func (s *sample) size() uint64 { return max(s.requests, s.errors+s.clientErrors+s.timed) }

func (s *sample) summary() Summary {
	h := s.histogram()
	return Summary{
		Requests: s.size(), Errors: s.errors, ClientErrors: s.clientErrors, P50: h.Quantile(0.5), P95: h.Quantile(0.95),
		Overdue: s.overdue, Unfinished: min(s.size()-s.requests, s.overdue),
	}
}

// lowerBounds holds the least latency of each bucket.
var lowerBounds = func() (bounds [buckets]time.Duration) {
	for i := range bounds {
		bounds[i] = outcome.Histogram{buckets + uint64(i)}.Quantile(0)
	}
	return bounds
}()

// pair holds the requests of both revisions during the same period.
type pair struct{ revision, baseline sample }

func (p *pair) merge(o *pair) {
	p.revision.merge(&o.revision)
	p.baseline.merge(&o.baseline)
}

func (p *pair) errors() table {
	return table{float64(p.revision.errors), float64(p.revision.size()), float64(p.baseline.errors), float64(p.baseline.size())}
}
