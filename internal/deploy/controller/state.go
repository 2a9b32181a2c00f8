package controller

import (
	"github.com/fairlead-platform/fairlead/internal/model/routetable"
)

// State gives other leader tasks read access to deployments. It is safe for concurrent use.
type State struct{ m *mirror }

// State returns read access to the leader's deployment records. Call it only from a leader task that
// is run by the same elector as the controller.
func (c *Controller) State() State { return State{c.latest.Load().mirror} }

// Routes returns the published routes and the number of the store commit that last changed them.
func (s State) Routes() ([]routetable.Route, uint64) { return s.m.publishedRoutes() }

// RoutesChanged returns a channel that is closed when Routes next changes.
func (s State) RoutesChanged() <-chan struct{} { return s.m.rerouted.Wait() }

// HasService reports whether any record of the service exists.
func (s State) HasService(service string) bool { return !s.m.snapshot(service).Empty() }

// IsActive reports whether the service exists and is not being deleted.
func (s State) IsActive(service string) bool {
	d := s.m.snapshot(service).Desired
	return d.Exists() && !d.Value.Deleted
}

// StoppingSlots returns the slot IDs of the service's instances that are marked to be stopped.
func (s State) StoppingSlots(service string) (slots []string) {
	for _, r := range s.m.snapshot(service).Revisions {
		for _, slot := range r.Value.Leaving {
			slots = append(slots, slot.ID)
		}
	}
	return slots
}

// Excluded reports whether the host is barred from traffic because it was revoked or retired.
func (s State) Excluded(host string) bool {
	s.m.mu.Lock()
	defer s.m.mu.Unlock()
	return s.m.excludedLocked(host)
}

// Evicted reports whether a revision in the service's routes still has an instance placed on a
// revoked or retired host. When the answer changes, the sequence that Routes returns advances.
func (s State) Evicted(service string) bool {
	s.m.mu.Lock()
	defer s.m.mu.Unlock()
	return s.m.evicted[service]
}

// ReadyPath returns the path of the revision's readiness check, or "" if it has none.
func (s State) ReadyPath(service, revision string) string {
	return s.m.snapshot(service).Revision(revision).Value.Template.ReadyPath
}
