package canary

import (
	"maps"
	"slices"

	ruleset "github.com/fairlead-platform/fairlead/internal/schema/rules"
)

// Each named route has a monitor of its own, so that a busy route cannot hide a regression on a quiet one. The
// service's comparison still pools the routes, which finds a small regression on all of them sooner. It leaves out those
// that would make its two samples differ.
const (
	// routeStrictness raises a route's thresholds by the logarithm of [ruleset.MaxNames], so that all routes together
	// raise false alarms about as often as one comparison.
	routeStrictness = 3.5
	// skewEvidence is the log-likelihood ratio from which a route's requests count as divided differently.
	skewEvidence = 3
	// Counts of requests lose 1/splitTicks each second while there are over splitRequests.
	splitTicks, splitRequests = 60, 1000
)

// route returns the monitor of a route, or nil if there are too many.
func (m *Monitor) route(name string) *Monitor {
	r := m.routes[name]
	if r != nil || len(m.routes) >= 2*ruleset.MaxNames { // some may have been renamed
		return r
	}
	if m.routes == nil {
		m.routes = map[string]*Monitor{}
	}
	r = &Monitor{strictness: routeStrictness, ticks: m.ticks}
	m.routes[name] = r
	if m.comparison != nil {
		r.Compare(m.comparison.key, m.comparison.options)
	}
	return r
}

// split counts the requests to each revision.
type split struct{ revision, baseline float64 }

func (s *split) add(p *pair) {
	s.revision, s.baseline = s.revision+float64(p.revision.requests), s.baseline+float64(p.baseline.requests)
}

func (s *split) scale(f float64) { s.revision, s.baseline = s.revision*f, s.baseline*f }

func (s split) paired() float64 { return min(s.revision, s.baseline) }

// differs reports whether the revisions share the two kinds of requests in different proportions.
func (s split) differs(o split) bool {
	a, b := s.revision*o.baseline, o.revision*s.baseline
	return max(a, b) > minOddsRatio*min(a, b) &&
		table{s.revision, s.revision + s.baseline, o.revision, o.revision + o.baseline}.separation() >= skewEvidence
}

// hold keeps a group's requests until the end of the tick.
func (c *comparison) hold(revision string, name Group, counts Counts) {
	switch revision {
	case c.key.Revision:
		c.held.findOrAdd(name).revision.add(counts)
	case c.key.Baseline:
		c.held.findOrAdd(name).baseline.add(counts)
	}
}

// pool adds the held requests to c, except those of the routes that the baseline rejects, or that the revisions share
// differently from the other requests. It empties the routes' held requests too.
func (c *comparison) pool(monitors map[string]*Monitor) {
	c.countHeld()
	var routes []*comparison
	for _, name := range slices.Sorted(maps.Keys(monitors)) {
		if r := monitors[name].comparison; r != nil && r.key == c.key {
			r.countHeld()
			routes = append(routes, r)
		}
	}
	usual, keep := c.usualSplit(routes), 1.0
	if c.split.revision+c.split.baseline > splitRequests {
		keep -= 1.0 / splitTicks
	}
	c.split.scale(keep)
	for _, r := range routes {
		if r.split.differs(usual) || r.isNewRoute() {
			c.leaveOut(r)
		}
		r.credited = r.result.Compared
		r.split.scale(keep)
		clear(r.held)
	}
	c.addHeld()
}

func (c *comparison) countHeld() {
	for _, p := range c.held {
		c.split.add(p)
	}
}

// usualSplit returns that of the requests outside the routes or, if those are few, of the busiest route.
func (c *comparison) usualSplit(routes []*comparison) split {
	unnamed, busiest := c.split, split{}
	for _, r := range routes {
		unnamed = split{max(unnamed.revision-r.split.revision, 0), max(unnamed.baseline-r.split.baseline, 0)}
		if r.split.paired() > busiest.paired() {
			busiest = r.split
		}
	}
	if unnamed.paired() <= busiest.paired()/20 {
		return busiest
	}
	return unnamed
}

// leaveOut removes a route's held requests from those of the service. They are compared apart.
func (c *comparison) leaveOut(route *comparison) {
	for name, p := range route.held {
		if all := c.held[name]; all != nil {
			all.revision.subtract(&p.revision)
			all.baseline.subtract(&p.baseline)
		}
	}
	c.comparedApart += route.result.Compared - route.credited
}

func (c *comparison) addHeld() {
	for name, p := range c.held {
		if p.revision.size() > 0 {
			c.add(c.key.Revision, name, p.revision.counts())
		}
		if p.baseline.size() > 0 {
			c.add(c.key.Baseline, name, p.baseline.counts())
		}
	}
	clear(c.held)
}

// isNewRoute reports whether the baseline rejects most requests of a route, and the revision does not.
func (c *comparison) isNewRoute() bool {
	var all mix
	for _, g := range c.groups {
		all.revision.add(&g.total.revision)
		all.baseline.add(&g.total.baseline)
	}
	r, b := all.revision.shares(), all.baseline.shares()
	return b.rejected > 0.5 && b.served < minServed && r.rejected < b.rejected/2
}

// withRoutes adds the findings of the routes' comparisons to the result of the service's.
func (m *Monitor) withRoutes(result Result, key Key, o Options) Result {
	failsNewRoute := false
	for _, name := range slices.Sorted(maps.Keys(m.routes)) {
		r, c := m.routes[name].Compare(key, o), m.routes[name].comparison
		switch {
		case result.Regression != "":
		case r.Regression != "":
			r.Revision.Route, r.Baseline.Route, r.Compared = name, name, result.Compared
			result, m.comparison.result = r, r
			m.comparison.comparedApart = 0
		case c.isNewRoute():
			_, failing := c.quorum(func(g *groupComparison) bool { return g.recent.failing() })
			failsNewRoute, result.BaselineUnfit = failsNewRoute || failing, result.BaselineUnfit || r.BaselineUnfit
		case r.Baseline.Requests == 0: // only the revision gets the route
		default:
			if r.Undecided && !result.Undecided {
				result.Undecided, result.Dissenter, result.DoubtedRoute = true, r.Dissenter, name
			}
			if r.Rejecting && !result.Rejecting {
				result.Rejecting, result.Undecided, result.DoubtedRoute = true, true, name
			}
			result.Slower = result.Slower || r.Slower
		}
	}
	if failsNewRoute && result.Regression == "" && !result.Undecided { // a rollback would not help, so an operator decides
		result.BaselineUnfit, result.Undecided = true, true
	}
	return result
}

// suspectRoutes returns the most serious of s and the suspicions about the routes that the baseline used to serve.
func (m *Monitor) suspectRoutes(s Suspicion, revision, baseline string, o Options) Suspicion {
	for _, name := range slices.Sorted(maps.Keys(m.routes)) {
		route := m.routes[name]
		if past := sum(route.past[baseline]); past.requests < past.clientErrors+minHistory {
			continue
		}
		if r := route.Suspect(revision, baseline, o); severity(r.Kind) > severity(s.Kind) {
			s = r
			s.Revision.Route, s.Baseline.Route = name, name
		}
	}
	return s
}
