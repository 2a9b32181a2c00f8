package routing

import (
	"maps"
	"slices"

	"github.com/fairlead-platform/fairlead/internal/schema/viewdiff"
	"github.com/fairlead-platform/fairlead/view"
)

// TableSnapshot is the on-disk form of a Cache.
type TableSnapshot struct {
	Version view.Version `json:"version"`
	Epoch   view.Epoch   `json:"epoch"`
	// Routes holds the routes as received. Fallbacks holds the older routes that are served in place of
	// invalid or missing ones.
	Routes    []Route         `json:"routes"`
	Fallbacks []FallbackRoute `json:"retained,omitempty"`
	// HighWaterMarks has the highest epoch and version accepted from each store, most recent last.
	HighWaterMarks []viewdiff.HighestEpoch `json:"marks"`
}

// FallbackRoute is an earlier route that is served in place of a rejected or missing one.
type FallbackRoute struct {
	Route Route `json:"route"`
	// OrphanedAfter is set only if the service is missing from the received table. It is the
	// last table version that included it.
	OrphanedAfter view.Version `json:"orphaned,omitzero"`
}

// Snapshot returns the cache's state for use with [RestoreTable].
func (c *TableCache) Snapshot() TableSnapshot {
	s, _ := c.SnapshotSince(nil)
	return s
}

// SnapshotSince is like [TableCache.Snapshot], but omits the received routes that are the same in base,
// which may be nil. It also returns the services that only base has.
func (c *TableCache) SnapshotSince(base *Table) (s TableSnapshot, dropped []string) {
	if c == nil {
		return TableSnapshot{}, nil
	}
	s.HighWaterMarks = c.marks
	s.Routes, dropped = c.received.Diff(base)
	if c.received != nil {
		s.Version, s.Epoch = c.received.Version, c.received.Epoch
	}
	for _, service := range slices.Sorted(maps.Keys(c.NackReasons())) {
		if r, ok := c.serving.Route(service); ok {
			s.Fallbacks = append(s.Fallbacks, FallbackRoute{Route: r, OrphanedAfter: c.orphaned[service]})
		}
	}
	return s, dropped
}

// RestoreTable rebuilds a Cache from s. Routes that no longer pass validation are not served.
func RestoreTable(s TableSnapshot, validate func(Route) error) *TableCache {
	if s.Version.IsZero() {
		return &TableCache{marks: s.HighWaterMarks}
	}
	received, w := NewTable(s.Version, s.Epoch, s.Routes), newServingBuilder(&emptyCache)
	for _, shard := range &received.shards {
		for _, e := range shard.entriesOrNil() {
			w.add(e, validate)
		}
	}
	for _, fallback := range s.Fallbacks {
		w.restoreFallback(fallback, received, validate)
	}
	return w.cache(received, s.HighWaterMarks)
}

// restoreFallback resumes serving an older route that was saved to disk. It does nothing if that
// route is invalid, or if receivedTable has a valid route for the same service that is to replace it.
func (s *servingBuilder) restoreFallback(fallback FallbackRoute, receivedTable *Table, validate func(Route) error) {
	service := fallback.Route.Service
	_, replaces := s.rejected[service]
	keptProtection := fallback.Route.Rules != "" && !fallback.OrphanedAfter.IsZero()
	if (!replaces && !keptProtection && receivedTable.entry(service) != nil) || validateRoute(fallback.Route, validate) != nil {
		return
	}
	s.put(&entry{route: fallback.Route, digest: DigestOf(fallback.Route)})
	if !replaces {
		s.orphaned[service] = fallback.OrphanedAfter
	}
}
