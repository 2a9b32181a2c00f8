package outlier

import (
	"maps"
	"math"
	"time"
)

// Requests of a named routing rule have their own History for each instance, so that a route is compared only
// with the same route on other instances, and a penalty affects only that route. The instance's own History is
// for the requests without a name. A client records in [History.ForRoute], and picks by [History.Route].

// routeExpiry is how long the History of an instance's route outlasts its latest result.
const routeExpiry = 10 * time.Minute

// noResults stands for the routes that have no History. Nothing writes to it.
var noResults History

// Route returns the History that decides whether the instance gets a route's requests: h itself if the name is
// empty. Do not record results in it.
func (h *History) Route(name string) *History {
	if name == "" {
		return h
	}
	if own := h.routeMap()[name]; own != nil {
		return own
	}
	return &noResults
}

// ForRoute is like [History.Route], but creates the History if necessary, so that it can take results.
func (h *History) ForRoute(name string) *History {
	for {
		if own := h.Route(name); own != &noResults {
			return own
		}
		h.editRoutes(func(routes map[string]*History) {
			if routes[name] == nil {
				routes[name] = &History{evaluated: math.MaxUint32} // the first evaluation finds it active
			}
		})
	}
}

// AnyPenalty returns the penalty of h, or else that of one of its routes. Failing takes precedence among those.
func (h *History) AnyPenalty() Penalty {
	p := h.Penalty()
	for _, route := range h.routeMap() {
		if own := route.Penalty(); !h.Penalized() && own != None && p != Failing {
			p = own
		}
	}
	return p
}

// RecordConnectionFailure is like [Detector.RecordFailure] for a failure that says nothing about the request's route,
// such as a refused or reset connection. h is the instance's History. It counts against all of its routes.
func (d *Detector) RecordConnectionFailure(h *History) (evaluate bool) {
	for _, route := range h.routeMap() {
		evaluate = d.RecordFailure(route) || evaluate
	}
	return d.RecordFailure(h) || evaluate
}

func (h *History) routeMap() map[string]*History {
	if routes := h.routes.Load(); routes != nil {
		return *routes
	}
	return nil
}

// editRoutes replaces the routes with an edited copy, unless another goroutine replaces them first.
func (h *History) editRoutes(edit func(map[string]*History)) {
	old, routes := h.routes.Load(), map[string]*History{}
	if old != nil {
		maps.Copy(routes, *old)
	}
	edit(routes)
	h.routes.CompareAndSwap(old, &routes)
}

// expireRoutes forgets the routes that have had no results for routeExpiry.
func (h *History) expireRoutes(uptime time.Duration) {
	for name, route := range h.routeMap() {
		if route.count.Load() == route.evaluated && uptime-route.activeAt > routeExpiry && !route.Penalized() {
			h.editRoutes(func(routes map[string]*History) { delete(routes, name) })
		}
	}
}
