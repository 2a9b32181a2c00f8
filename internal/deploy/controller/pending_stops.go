package controller

import (
	"cmp"
	"maps"
	"slices"
	"sync"

	"github.com/fairlead-platform/fairlead/internal/deploy/service"
)

// pendingStops tracks the stops that are waiting for callers, for status output.
type pendingStops struct {
	mu  sync.Mutex
	all map[string]map[string]service.PendingStop // by service, then first instance
}

func (s *pendingStops) set(name string, w service.PendingStop) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.all == nil {
		s.all = map[string]map[string]service.PendingStop{}
	}
	if s.all[name] == nil {
		s.all[name] = map[string]service.PendingStop{}
	}
	s.all[name][w.Instances[0]] = w
}

func (s *pendingStops) remove(name, instance string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if delete(s.all[name], instance); len(s.all[name]) == 0 {
		delete(s.all, name)
	}
}

// list returns a service's pending stops, earliest deadline first.
func (s *pendingStops) list(name string) []service.PendingStop {
	s.mu.Lock()
	defer s.mu.Unlock()
	out := slices.Collect(maps.Values(s.all[name]))
	slices.SortFunc(out, func(a, b service.PendingStop) int {
		return cmp.Or(a.Until.Compare(b.Until), cmp.Compare(a.Instances[0], b.Instances[0]))
	})
	return out
}
