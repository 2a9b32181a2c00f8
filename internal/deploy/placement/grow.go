package placement

import (
	"fmt"
	"slices"

	"github.com/fairlead-platform/fairlead/internal/base/list"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
)

func (massOutageError) Unwrap() error { return ErrNoHost }

func (massOutageError) Error() string {
	return "less than a quarter of the hosts are connected; waiting up to five minutes for the others (see `fairlead get hosts`)"
}

// Grow returns the revision with instances added until it has n. Existing ones do not move. Among
// the hosts with its labels and enough memory and CPU, it prefers those outside evacuated zones, then healthy ones, then
// spreads across zones and hosts, and breaks ties by load and name.
func Grow(r service.Revision, n int, cs *service.ClusterState) (service.Revision, error) {
	r.Slots = slices.Clone(r.Slots)
	if len(r.Slots) >= n {
		return r, nil
	}
	if n > 1 && r.Template.SingleWriter() {
		return r, fmt.Errorf("cannot place %d instances of %s%s: %w", n, r.Name, r.Template.ExclusiveCause(), ErrNoCapacity)
	}
	hosts := newPlacer(r, cs)
	for len(r.Slots) < n {
		h, err := hosts.next()
		if err != nil {
			return r, fmt.Errorf("cannot place an instance of %s: %w", r.Name, err)
		}
		addSlot(&r, service.Slot{Host: h.Name, Zone: h.Zone})
	}
	return r, nil
}

// addSlot gives s the next ID, and adds it. r.Slots must not be shared.
func addSlot(r *service.Revision, s service.Slot) {
	s.ID = fleet.SlotID(r.Name, r.NextIndex)
	r.Slots = append(r.Slots, s)
	r.NextIndex++
}

// Shrink marks instances to be stopped until n remain. Each time, it takes the zone with the most
// instances, the host with the most in that zone, and the newest instance on that host.
func Shrink(r service.Revision, n int) service.Revision { return shrink(r, n, nil) }

// shrink is like [Shrink], but starts with the zones that admit the least traffic.
func shrink(r service.Revision, n int, limits service.ZoneLimits) service.Revision {
	if n == 0 {
		r.AwaitingReplacement = nil
	}
	if len(r.Slots) <= n {
		return Evict(r, nil)
	}
	return Evict(r, surplusSlots(r.Slots, len(r.Slots)-n, limits))
}

// Evict returns a copy of r in which the slots are marked to stop.
func Evict(r service.Revision, slots []service.Slot) service.Revision {
	r.Slots, r.Leaving = slices.Clone(service.SlotsExcept(r.Slots, slots)), append(slices.Clone(r.Leaving), slots...)
	return r
}

// SlotsOnLostHosts returns the slots to move off hosts that are considered gone, or nil if no host is
// reachable. If r forbids old and new instances to overlap, an operator must first remove the host
// from the cluster, because the old instances may still be running.
func SlotsOnLostHosts(r service.Revision, cs *service.ClusterState) []service.Slot {
	exclusive := r.Exclusive()
	lost := list.Filter(r.Slots, func(s service.Slot) bool { return cs.Lost(s.Host) && (!exclusive || cs.IsRetired(s.Host)) })
	if len(lost) == 0 {
		return nil
	}
	for _, h := range cs.Hosts {
		if h.Reachable() && !h.Kubernetes {
			return lost
		}
	}
	return nil
}

// countSlots returns the number of slots per zone and per host.
func countSlots(slots []service.Slot) (zones, hosts map[string]int) {
	zones, hosts = map[string]int{}, map[string]int{}
	for _, s := range slots {
		zones[s.Zone]++
		hosts[s.Host]++
	}
	return zones, hosts
}
