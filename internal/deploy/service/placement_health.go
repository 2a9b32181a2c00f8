package service

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
)

// RunningRevision answers questions about the processes in the slots of a revision.
type RunningRevision struct {
	Revision
	cluster *ClusterState
}

// In returns r with its processes as the cluster reports them.
func (r Revision) In(cs *ClusterState) RunningRevision { return RunningRevision{r, cs} }

// slotEjected reports whether the slot has running processes and all of them were taken out of
// rotation, as unhealthy or by an override.
func (r RunningRevision) slotEjected(s Slot) bool {
	running := filter(r.Processes(s, r.cluster), func(i fleet.Instance) bool { return i.State.HasProcess() })
	return len(running) > 0 && !slices.ContainsFunc(running, func(i fleet.Instance) bool { return !r.cluster.Ejected(i.Service, i.ID) })
}

// slotDown reports whether the slot's host is reachable and reports no live process in it.
func (r RunningRevision) slotDown(s Slot) bool {
	isLive := func(i fleet.Instance) bool { return i.State == fleet.InstanceLive }
	return r.cluster.Hosts[s.Host].Reachable() && !slices.ContainsFunc(r.Processes(s, r.cluster), isLive)
}

// slotFailed reports whether the slot is down, and not just starting for the first time.
func (r RunningRevision) slotFailed(s Slot) bool {
	failed := func(i fleet.Instance) bool { return i.State == fleet.InstanceUnhealthy || i.Restarts > 0 }
	return r.slotDown(s) && slices.ContainsFunc(r.Processes(s, r.cluster), failed)
}

// isSilent reports whether the leader has lost contact with the host, and no gateway is connected to it.
func (cs *ClusterState) isSilent(host string) bool {
	h, known := cs.Hosts[host]
	return known && !h.Reachable() && cs.ReachableOnlyVia(host) == ""
}

// ShrinkUnhealthyFirst marks instances to be stopped until n remain. It starts with those that are not
// live, reachable or in rotation, newest first, and continues with those in evacuated zones. A
// healthy instance in such a zone outlasts an unhealthy one elsewhere, because it can still serve.
// [Revision.Shrink] chooses the rest, among the idle ones first.
func (r Revision) ShrinkUnhealthyFirst(n int, cs *ClusterState) Revision {
	if len(r.Slots) <= n {
		return r.Shrink(n)
	}
	limits := cs.ZoneLimits
	unhealthy := filter(r.Slots, func(s Slot) bool { return r.In(cs).slotDown(s) || r.In(cs).slotEjected(s) || cs.isSilent(s.Host) })
	slices.Reverse(unhealthy)
	slices.SortStableFunc(unhealthy, func(a, b Slot) int { return limits.withheld(b.Zone) - limits.withheld(a.Zone) })
	r = r.Evict(unhealthy[:min(len(unhealthy), len(r.Slots)-n)])
	if busy := r.In(cs).BusySlots(); len(busy) > 0 && len(r.Slots) > n {
		idle := SlotsExcept(surplusSlots(r.Slots, len(r.Slots), limits), busy)
		r = r.Evict(idle[:min(len(idle), len(r.Slots)-n)])
	}
	return r.shrink(n, limits)
}

// WorstFirst returns the slots in restart order: those with no process or an unhealthy one, then
// those whose health is unconfirmed, then healthy ones. The sort is stable.
func (r RunningRevision) WorstFirst(slots []Slot) []Slot {
	var byRank [3][]Slot
	for _, s := range slots {
		rank := r.healthRank(s)
		byRank[rank] = append(byRank[rank], s)
	}
	return slices.Concat(byRank[:]...)
}

// healthRank returns 0 for an empty or unhealthy slot, 1 if health is unconfirmed, or else 2.
func (r RunningRevision) healthRank(s Slot) int {
	running := slices.DeleteFunc(slices.Clone(r.Processes(s, r.cluster)), func(i fleet.Instance) bool { return i.State == fleet.InstanceExited })
	switch {
	case len(running) == 0 || r.slotEjected(s):
		return 0
	case slices.ContainsFunc(running, func(i fleet.Instance) bool { return r.cluster.Unverified(i.Service, i.ID) }):
		return 1
	}
	return 2
}

// minEjectedPerHost is how many instances must be unhealthy before their host is suspected.
const minEjectedPerHost = 2

// UnhealthyHosts returns an alert message for each suspect host, keyed by name. A host is suspect if
// all of its live instances are failing, although one of their services is healthy elsewhere.
func (cs *ClusterState) UnhealthyHosts() map[string]string {
	unhealthy := map[string]string{}
	hasVerdict := func(i fleet.Instance) bool { return i.State == fleet.InstanceLive && i.Address != "" }
	healthy := func(i fleet.Instance) bool {
		return hasVerdict(i) && !cs.Ejected(i.Service, i.ID) && !cs.Failing(i.Service, i.ID)
	}
	healthyServices := map[string]bool{}
	isServiceHealthy := func(name string) bool {
		if _, known := healthyServices[name]; !known {
			healthyServices[name] = slices.ContainsFunc(cs.InstancesOf(name), healthy)
		}
		return healthyServices[name]
	}
	for host, h := range cs.Hosts {
		if cs.Expired[host] || h.Kubernetes || slices.ContainsFunc(h.Instances, func(i *fleet.Instance) bool { return healthy(*i) }) {
			continue // that usually needs only one verdict
		}
		var services []string // of each ejected instance
		for _, i := range h.Instances {
			if hasVerdict(*i) && !cs.Overridden(i.Service, i.ID) {
				services = append(services, i.Service)
			}
		}
		slices.Sort(services)
		if elsewhere := slices.Compact(filter(services, isServiceHealthy)); len(services) >= minEjectedPerHost && len(elsewhere) > 0 {
			unhealthy[host] = fmt.Sprintf("Host %s has no healthy instances (0/%d), although its services (%s) are "+
				"healthy elsewhere. New instances avoid it. Run `fairlead cluster hosts drain %[1]s`.",
				host, len(services), strings.Join(elsewhere, ", "))
		}
	}
	return unhealthy
}

// failingHosts returns the set of hosts on which all live instances of r's service are failing, although their
// revision works on at least as many others. r itself may be new.
func (r RunningRevision) failingHosts() (out map[string]bool) {
	instances := r.cluster.InstancesOf(r.Service)
	hasVerdict := func(i fleet.Instance) bool { return i.State == fleet.InstanceLive && i.Address != "" }
	if !slices.ContainsFunc(instances, func(i fleet.Instance) bool { return hasVerdict(i) && r.cluster.Failing(i.Service, i.ID) }) {
		return nil // the common case, which must be cheap
	}
	worksOn, works := map[string]map[string]bool{}, map[string]bool{} // by revision and host, and by host
	for _, i := range filter(instances, hasVerdict) {
		if worksOn[i.Revision] == nil {
			worksOn[i.Revision] = map[string]bool{}
		}
		ok := !r.cluster.Failing(i.Service, i.ID)
		worksOn[i.Revision][i.Host], works[i.Host] = worksOn[i.Revision][i.Host] || ok, works[i.Host] || ok
	}
	out = map[string]bool{}
	for _, hosts := range worksOn {
		failing := filter(slices.Collect(maps.Keys(hosts)), func(host string) bool { return !hosts[host] })
		for _, host := range failing {
			out[host] = out[host] || !works[host] && 2*len(failing) <= len(hosts)
		}
	}
	return out
}

// Avoiding returns cs with placement using the given hosts only as a last resort.
func (cs *ClusterState) Avoiding(hosts map[string]bool) *ClusterState {
	next := *cs
	next.avoided = hosts
	return &next
}

// OtherHosts returns up to n hosts that can take another instance of r, and that it does not avoid.
func (r Revision) OtherHosts(n int, cs *ClusterState) (names []string) {
	f := newHostFilter(r, cs)
	_, slots := countSlots(r.Slots)
	for name, h := range cs.Hosts {
		if len(names) < n && h.Reachable() && !cs.MassOutage && !f.avoids(name) && f.rejection(name, slots[name]) == "" {
			names = append(names, name)
		}
	}
	return names
}
