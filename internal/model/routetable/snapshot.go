package routetable

import (
	"slices"

	"github.com/fairlead-platform/fairlead/internal/model/fence"
	"github.com/fairlead-platform/fairlead/view"
)

// Snapshot is the on-disk form of a Cache.
type Snapshot struct {
	Version view.Version `json:"version"`
	Epoch   view.Epoch   `json:"epoch"`
	// Routes holds the routes as received.
	Routes   []Route         `json:"routes"`
	Retained []RetainedRoute `json:"retained,omitempty"`
	// Marks has the highest leader epoch and version accepted from each store, most recent last.
	Marks []fence.Mark `json:"marks"`
}

// RetainedRoute is an earlier route that is served in place of a rejected or missing one.
type RetainedRoute struct {
	Route Route `json:"route"`
	// Orphaned is the last table version that listed a now missing route. It is zero if the route is
	// kept because its replacement was invalid.
	Orphaned view.Version `json:"orphaned,omitzero"`
}

// Snapshot returns the cache's state for use with Restore.
func (c *Cache) Snapshot() Snapshot {
	if c == nil {
		return Snapshot{}
	}
	s := Snapshot{Routes: c.received.Routes(), Marks: c.marks}
	if c.received != nil {
		s.Version, s.Epoch = c.received.Version, c.received.Epoch
	}
	for service := range c.rejected {
		if r, ok := c.serving.Route(service); ok {
			s.Retained = append(s.Retained, RetainedRoute{Route: r})
		}
	}
	for service, v := range c.orphaned {
		if r, ok := c.serving.Route(service); ok {
			s.Retained = append(s.Retained, RetainedRoute{Route: r, Orphaned: v})
		}
	}
	slices.SortFunc(s.Retained, func(a, b RetainedRoute) int { return compareByService(a.Route, b.Route) })
	return s
}

// Restore rebuilds a Cache from s. Routes that no longer pass validation are not served.
func Restore(s Snapshot, validate func(Route) error) *Cache {
	c := &Cache{marks: s.Marks}
	if s.Version.IsZero() {
		return c
	}
	c.received = NewTable(s.Version, s.Epoch, s.Routes)
	w := servingBuilder{editor: edit(nil)}
	for i := range c.received.shards {
		for _, e := range c.received.shards[i].all() {
			w.add(e, validate)
		}
	}
	for _, k := range s.Retained {
		w.restore(k, c.received, validate)
	}
	c.serving, c.rejected, c.orphaned = w.build(s.Version, s.Epoch), w.rejected, w.orphaned
	return c
}

// restore serves the saved route k if it is valid and received has no valid route for its service.
func (s *servingBuilder) restore(k RetainedRoute, received *Table, validate func(Route) error) {
	service := k.Route.Service
	_, replaces := s.rejected[service]
	if (!replaces && received.entry(service) != nil) || validateRoute(k.Route, validate) != nil {
		return
	}
	s.put(&entry{route: k.Route, digest: DigestOf(k.Route)})
	if replaces {
		return
	}
	if s.orphaned == nil {
		s.orphaned = map[string]view.Version{}
	}
	s.orphaned[service] = k.Orphaned
}
