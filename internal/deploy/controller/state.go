package controller

import (
	"slices"

	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
)

// State gives other leader tasks read access to deployments. It is safe for concurrent use.
type State struct {
	cache   *storeCache
	cluster *cluster
}

// Services returns the cached records of all deployed services by name, or nil if this replica is not the
// leader. They may lack the latest writes, and must not be modified.
func (c *Controller) Services() map[string]*service.Snapshot {
	t := c.term.Load()
	if t == nil {
		return nil
	}
	out := map[string]*service.Snapshot{}
	for _, s := range t.cache.serviceSnapshots() {
		if s.Desired.Exists() {
			out[s.Service] = s
		}
	}
	return out
}

// State returns read access to the leader's deployment records. Call it only from a leader task that
// is run by the same elector as the controller.
func (c *Controller) State() State {
	t := c.term.Latest()
	return State{t.cache, t.cluster}
}

// RoutesChanged returns a channel that is closed when a route next changes.
func (s State) RoutesChanged() <-chan struct{} { return s.cache.routesChanged.Wait() }

// HasService reports whether any record of the service exists.
func (s State) HasService(service string) bool { return !s.cache.snapshot(service).Empty() }

// IsWithheld reports whether the service's route is held back after a restore.
func (s State) IsWithheld(service string) bool {
	return s.cache.snapshot(service).Routes.Value.Withheld
}

// IsActive reports whether the service exists and is not being deleted.
func (s State) IsActive(service string) bool {
	d := s.cache.snapshot(service).Desired
	return d.Exists() && !d.Value.Deleted
}

// StoppingSlots returns the slot IDs of the service's instances that are marked to be stopped, except those that serve
// until their replacements are ready.
func (s State) StoppingSlots(service string) (slots []string) {
	for _, r := range s.cache.snapshot(service).Revisions {
		for _, slot := range r.Value.Leaving {
			if r.Value.Exclusive() || !slices.Contains(r.Value.AwaitingReplacement, slot.ID) {
				slots = append(slots, slot.ID)
			}
		}
	}
	return slots
}

// CurrentSlots returns the slot IDs of the service's instances that are meant to keep running.
func (s State) CurrentSlots(service string) (slots []string) {
	for _, r := range s.cache.snapshot(service).Revisions {
		for _, slot := range r.Value.Slots {
			slots = append(slots, slot.ID)
		}
	}
	return slots
}

// IsHostExcluded reports whether the host is barred from traffic because it was revoked or retired.
func (s State) IsHostExcluded(host string) bool { return s.cache.isHostExcluded(host) }

// HasInstancesOnExcludedHosts reports whether a revision in the service's routes still has an
// instance on a revoked or retired host. A change in the result also triggers RoutesChanged.
func (s State) HasInstancesOnExcludedHosts(service string) bool {
	s.cache.mu.Lock()
	defer s.cache.mu.Unlock()
	return s.cache.onExcludedHosts[service]
}

// ReadinessCheck returns the revision's readiness probe. Its type is empty if probers cannot run it.
func (s State) ReadinessCheck(service, revision string) fleet.NetworkCheck {
	return s.cache.snapshot(service).ReadinessCheck(revision)
}
