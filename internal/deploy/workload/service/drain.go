package service

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/fairlead-platform/fairlead/internal/model/alert"
	"github.com/fairlead-platform/fairlead/internal/model/fleet"
)

// ErrNoCapacity indicates that hosts are connected, but none accepts new instances.
var ErrNoCapacity = errors.New("no host can accept new instances")

// DrainReason returns why instances must move off the host, or "" if it is not draining.
func (w *World) DrainReason(host string) string {
	switch {
	case w.Hosts[host].Leaving:
		return "shutting down"
	case w.Draining[host]:
		return "drain requested"
	}
	return ""
}

// UnschedulableReason returns why a reachable host cannot accept new instances, or "" if it can.
func (w *World) UnschedulableReason(host string) string {
	return cmp.Or(w.DrainReason(host), w.Hosts[host].UnschedulableReason)
}

// placementError explains why no host can take an instance. It returns [ErrNoHost], which may be
// transient, or [ErrNoCapacity] with each host's reason.
func (w *World) placementError() error {
	var reason []string
	for _, name := range slices.Sorted(maps.Keys(w.Hosts)) {
		if h := w.Hosts[name]; h.Reachable() && !h.Leaving {
			reason = append(reason, fmt.Sprintf("%s: %s", name, w.UnschedulableReason(name)))
		}
	}
	if len(reason) == 0 {
		return ErrNoHost
	}
	return fmt.Errorf("%w (%s)", ErrNoCapacity, strings.Join(reason, "; "))
}

// CheckCapacity returns an error if no host accepts new instances.
func (w *World) CheckCapacity() error {
	_, err := pickHostForNewSlot(nil, w)
	return err
}

// SlotsOnDrainingHosts returns the slots to move off draining hosts, or nil if no host accepts new
// instances. If r is [MayRouteToRevision.Exclusive], it skips unreachable hosts, which cannot confirm a stop.
func (r Revision) SlotsOnDrainingHosts(w *World) []Slot {
	out := filter(r.Slots, func(s Slot) bool {
		return w.DrainReason(s.Host) != "" && !w.Lost(s.Host) && (!r.Exclusive() || w.Hosts[s.Host].Reachable())
	})
	if len(out) == 0 || w.CheckCapacity() != nil {
		return nil
	}
	return out
}

func (r Revision) slotsExcept(slots []Slot) []Slot {
	if len(slots) == 0 {
		return r.Slots
	}
	return slices.DeleteFunc(slices.Clone(r.Slots), func(s Slot) bool { return slices.Contains(slots, s) })
}

// SlotsStayingInPlace returns r's slots, except those that must move off draining hosts.
func (r Revision) SlotsStayingInPlace(w *World) []Slot {
	return r.slotsExcept(r.SlotsOnDrainingHosts(w))
}

// Resize returns the revision scaled to n instances. Those on lost hosts are marked to stop. Those on
// draining hosts do not count toward n, but keep serving until [MayRouteToRevision.EvictDraining].
func (r Revision) Resize(n int, w *World) (Revision, error) {
	r = r.EvictLost(w)
	drains := r.SlotsOnDrainingHosts(w)
	r.Slots = r.slotsExcept(drains)
	r, err := r.ShrinkEjectedFirst(n, w).Grow(n, w)
	r.Slots = append(r.Slots, drains...)
	return r, err
}

// EvictDraining marks instances on draining hosts to be stopped, if at least n others remain.
func (r Revision) EvictDraining(n int, w *World) Revision {
	drains := r.SlotsOnDrainingHosts(w)
	if stay := r.slotsExcept(drains); len(stay) >= n {
		r.Slots, r.Leaving = stay, append(slices.Clone(r.Leaving), drains...)
	}
	return r
}

// DrainStatus reports the progress of a drain, or the zero value if the host is not draining.
func (w *World) DrainStatus(host string) alert.Alert {
	reason := w.DrainReason(host)
	if reason == "" {
		return alert.Alert{}
	}
	running := map[string]int{} // process count by service
	for _, i := range w.Hosts[host].Instances {
		if i.State != fleet.InstanceExited {
			running[i.Service]++
		}
	}
	if len(running) == 0 {
		return alert.New("HostDrained", "No instances remain ({cause}).", reason)
	}
	var counts []string
	for _, name := range slices.Sorted(maps.Keys(running)) {
		counts = append(counts, fmt.Sprintf("%s=%d", name, running[name]))
	}
	if err := w.CheckCapacity(); err != nil {
		return alert.New("DrainBlocked", "Draining is blocked ({cause}): {error}. Instances left per service: {instances}.", reason, err, counts)
	}
	return alert.New("HostDraining", "Moving instances to other hosts ({cause}). Instances left per service: {instances}.", reason, counts)
}
