package evidence

import (
	"cmp"
	"slices"

	"github.com/fairlead-platform/fairlead/internal/schema/outcome"
)

// routeBuffer holds the evidence about one route of a service. Only the instances that fail it cost anything.
type routeBuffer struct {
	current, total outcome.Counts // of all instances, in this tick and up to it
	failing        map[outcome.InstanceKey]*failingRoute
	// served has this tick's rows without failures. A later report may show that some are about failing instances.
	served  outcome.RouteRows
	reports []servedRows
}

type servedRows struct {
	end        int // offset in routeBuffer.served
	numReports uint32
}

// failingRoute holds the outcomes of an instance that fails a route, or did recently.
type failingRoute struct {
	outcome.RouteOutcomes
	lastTotal outcome.Counts // the route's total when the instance last had outcomes
}

func (s *service) addRoute(r *outcome.RouteReport, numReports uint32) {
	b := s.routes[r.Route]
	if b == nil {
		if b = (&routeBuffer{failing: map[outcome.InstanceKey]*failingRoute{}}); s.routes == nil {
			s.routes = map[string]*routeBuffer{}
		}
		s.routes[r.Route] = b
	}
	b.current.Add(r.Total)
	b.served = append(b.served, r.Served...)
	b.reports = append(b.reports, servedRows{len(b.served), numReports})
	for key, x := range r.Failing.Plausible(numReports) {
		if s.byKey[key] == nil {
			continue
		}
		if b.failing[key] == nil {
			b.failing[key] = &failingRoute{lastTotal: b.total}
		}
		b.failing[key].Add(x)
	}
}

// compareRoutes adds the outcomes of the failing routes to the evidence of their instances.
func (c *Collector) compareRoutes(s *service) {
	for name, b := range s.routes {
		if len(b.failing)+len(b.reports) == 0 {
			delete(s.routes, name)
		}
		b.endTick()
		for key, f := range b.failing {
			o := s.byKey[key]
			if o == nil || f.Failed+f.PartFailed == 0 && (c.FollowsRoute == nil || !c.FollowsRoute(o.numericID, name)) {
				delete(b.failing, key)
				continue
			}
			x := f.take(name, b.total, len(s.byKey))
			if t := o.current; t != nil && t.callerFault == nil && o.earlyEjectionTick != c.tick && x.OK+x.Failed+x.PartOK+x.PartFailed > 0 {
				t.routes = append(t.routes, x)
				slices.SortFunc(t.routes, func(a, b outcome.RouteOutcomes) int { return cmp.Compare(a.Route, b.Route) })
			}
		}
	}
}

func (b *routeBuffer) endTick() {
	for i, start := 0, 0; i < len(b.reports) && len(b.failing) > 0; i, start = i+1, b.reports[i].end {
		for key, x := range b.served[start:b.reports[i].end].Plausible(b.reports[i].numReports) {
			if f := b.failing[key]; f != nil {
				f.Add(x)
			}
		}
	}
	b.total.Add(b.current)
	b.current, b.served, b.reports = outcome.Counts{}, b.served[:0], b.reports[:0]
}

// take removes and returns this tick's outcomes. total is the route's, including them.
func (f *failingRoute) take(name string, total outcome.Counts, instances int) outcome.RouteOutcomes {
	x := f.RouteOutcomes
	if x.Route, x.Span, f.RouteOutcomes = name, 1, (outcome.RouteOutcomes{}); x.OK+x.Failed > 0 {
		countPeers(&x.Outcomes, total, &f.lastTotal, instances)
	}
	return x
}
