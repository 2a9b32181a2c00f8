package service

import (
	"fmt"
	"slices"
	"strings"

	"github.com/fairlead-platform/fairlead/internal/model/fleet"
)

// slotEjected reports whether the slot has running processes and all of them were taken out of
// rotation, as unhealthy or by an override.
func (r Revision) slotEjected(s Slot, cs *ClusterState) bool {
	if cs == nil || cs.Ejected == nil {
		return false
	}
	some := false
	for _, i := range r.Processes(s.ID, cs) {
		if !i.State.HasProcess() {
			continue
		}
		if some = true; !cs.Ejected(i.Service, i.ID) {
			return false
		}
	}
	return some
}

// slotDown reports whether the slot's host is reachable and reports no live process in it.
func (r Revision) slotDown(s Slot, cs *ClusterState) bool {
	isLive := func(i fleet.Instance) bool { return i.State == fleet.InstanceLive }
	return cs != nil && cs.Hosts[s.Host].Reachable() && !slices.ContainsFunc(r.Processes(s.ID, cs), isLive)
}

// isSilent reports whether the leader has lost contact with the host, and no gateway is connected to it.
func (cs *ClusterState) isSilent(host string) bool {
	h, known := cs.Hosts[host]
	return known && !h.Reachable() && cs.ReachableOnlyVia(host) == ""
}

// ShrinkUnhealthyFirst marks instances to be stopped until n remain. It starts with those that are not
// live, reachable or in rotation, newest first, and continues with those in evacuated zones. A
// healthy instance in such a zone outlasts an unhealthy one elsewhere, because it can still serve.
// [Revision.Shrink] chooses the rest.
func (r Revision) ShrinkUnhealthyFirst(n int, cs *ClusterState) Revision {
	if len(r.Slots) <= n {
		return r.Shrink(n)
	}
	limits := cs.ZoneLimits
	unhealthy := filter(r.Slots, func(s Slot) bool { return r.slotDown(s, cs) || r.slotEjected(s, cs) || cs.isSilent(s.Host) })
	slices.Reverse(unhealthy)
	slices.SortStableFunc(unhealthy, func(a, b Slot) int { return limits.withheld(b.Zone) - limits.withheld(a.Zone) })
	unhealthy = unhealthy[:min(len(unhealthy), len(r.Slots)-n)]
	r.Slots, r.Leaving = r.slotsExcept(unhealthy), append(slices.Clip(r.Leaving), unhealthy...)
	return r.shrink(n, limits)
}

// WorstFirst returns the slots in restart order: those with no process or an unhealthy one, then
// those whose health is unconfirmed, then healthy ones. The sort is stable.
func (r Revision) WorstFirst(slots []Slot, cs *ClusterState) []Slot {
	var byRank [3][]Slot
	for _, s := range slots {
		rank := r.healthRank(s, cs)
		byRank[rank] = append(byRank[rank], s)
	}
	return slices.Concat(byRank[:]...)
}

// healthRank returns 0 for an empty or unhealthy slot, 1 if health is unconfirmed, or else 2.
func (r Revision) healthRank(s Slot, cs *ClusterState) int {
	running := slices.DeleteFunc(slices.Clone(r.Processes(s.ID, cs)), func(i fleet.Instance) bool { return i.State == fleet.InstanceExited })
	switch {
	case len(running) == 0 || r.slotEjected(s, cs):
		return 0
	case cs.Unverified != nil && slices.ContainsFunc(running, func(i fleet.Instance) bool { return cs.Unverified(i.Service, i.ID) }):
		return 1
	}
	return 2
}

// minEjectedPerHost is how many instances must be unhealthy before their host is suspected.
const minEjectedPerHost = 2

// UnhealthyHosts returns an alert message for each suspect host, keyed by name. A host is suspect if
// all of its live instances are ejected, although one of their services is healthy elsewhere.
func (cs *ClusterState) UnhealthyHosts() map[string]string {
	unhealthy := map[string]string{}
	if cs.Ejected == nil {
		return unhealthy
	}
	hasVerdict := func(i fleet.Instance) bool { return i.State == fleet.InstanceLive && i.Address != "" }
	healthy := func(i fleet.Instance) bool { return hasVerdict(i) && !cs.Ejected(i.Service, i.ID) }
	healthyServices := map[string]bool{}
	isServiceHealthy := func(name string) bool {
		if _, known := healthyServices[name]; !known {
			healthyServices[name] = slices.ContainsFunc(cs.InstancesOf(name), healthy)
		}
		return healthyServices[name]
	}
	for host, h := range cs.Hosts {
		if cs.Expired[host] || slices.ContainsFunc(h.Instances, healthy) { // usually needs only one verdict
			continue
		}
		var services []string // of each ejected instance
		for _, i := range h.Instances {
			if hasVerdict(i) && (cs.Overridden == nil || !cs.Overridden(i.Service, i.ID)) {
				services = append(services, i.Service)
			}
		}
		slices.Sort(services)
		if elsewhere := slices.Compact(filter(services, isServiceHealthy)); len(services) >= minEjectedPerHost && len(elsewhere) > 0 {
			unhealthy[host] = fmt.Sprintf("Host %s has no healthy instances (0/%d), although its services (%s) are "+
				"healthy elsewhere. New instances avoid it. Run `fairlead hosts drain %[1]s`.",
				host, len(services), strings.Join(elsewhere, ", "))
		}
	}
	return unhealthy
}
