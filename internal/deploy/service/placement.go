package service

import (
	"errors"
	"fmt"
	"slices"

	"github.com/fairlead-platform/fairlead/internal/schema/alert"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
)

// ErrNoHost indicates that placement failed because no host is connected.
var ErrNoHost = errors.New("no host is connected")

// ErrMassOutage is the ErrNoHost of a [ClusterState.MassOutage].
var ErrMassOutage error = massOutageError{}

type massOutageError struct{}

func (massOutageError) Unwrap() error { return ErrNoHost }

func (massOutageError) Error() string {
	return "less than a quarter of the hosts are connected; waiting up to five minutes for the others (see `fairlead get hosts`)"
}

// ZoneLimits maps each evacuated zone to the percentage of its usual traffic that it admits.
type ZoneLimits map[string]int

// withheld returns the percentage of its usual traffic that the zone does not receive.
func (l ZoneLimits) withheld(zone string) int {
	if percent, limited := l[zone]; limited {
		return 100 - percent
	}
	return 0
}

// Grow returns the revision with instances added until it has n. Existing ones do not move. Among
// the hosts with its labels and enough memory and CPU, it prefers those outside evacuated zones, then healthy ones, then
// spreads across zones and hosts, and breaks ties by load and name.
func (r Revision) Grow(n int, cs *ClusterState) (Revision, error) {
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
		r.addSlot(Slot{Host: h.Name, Zone: h.Zone})
	}
	return r, nil
}

// addSlot gives s the next ID, and adds it. r.Slots must not be shared.
func (r *Revision) addSlot(s Slot) {
	s.ID = fleet.SlotID(r.Name, r.NextIndex)
	r.Slots = append(r.Slots, s)
	r.NextIndex++
}

// Shrink marks instances to be stopped until n remain. Each time, it takes the zone with the most
// instances, the host with the most in that zone, and the newest instance on that host.
func (r Revision) Shrink(n int) Revision { return r.shrink(n, nil) }

// shrink is like [Revision.Shrink], but starts with the zones that admit the least traffic.
func (r Revision) shrink(n int, limits ZoneLimits) Revision {
	if n == 0 {
		r.AwaitingReplacement = nil
	}
	if len(r.Slots) <= n {
		return r.Evict(nil)
	}
	return r.Evict(surplusSlots(r.Slots, len(r.Slots)-n, limits))
}

// Evict returns a copy of r in which the slots are marked to stop.
func (r Revision) Evict(slots []Slot) Revision {
	r.Slots, r.Leaving = slices.Clone(SlotsExcept(r.Slots, slots)), append(slices.Clone(r.Leaving), slots...)
	return r
}

// Reachable reports whether the gateway is connected and recently seen, so that its acknowledgements
// are current.
func (g KnownGateway) Reachable() bool { return g.State != nil && g.State.Connected && !g.Stale() }

// GatewaysByHost maps each host to a reachable gateway that reports a connection from it.
func GatewaysByHost(gateways []KnownGateway) map[string]string {
	out := map[string]string{}
	for _, g := range gateways {
		if !g.Reachable() {
			continue
		}
		for _, host := range g.State.ConnectedHosts {
			out[host] = g.Name
		}
	}
	return out
}

// ReachableOnlyVia names a gateway that can reach the host although the control plane cannot, or
// returns "". Such a host's instances keep serving, but cannot be stopped or replaced.
func (cs *ClusterState) ReachableOnlyVia(host string) string {
	if h := cs.Hosts[host]; h.Reachable() || h.Left || cs.Revoked[host] {
		return ""
	}
	return cs.GatewayByHost[host]
}

// Lost reports whether the host is considered gone: it is retired or revoked, or has been out of
// contact with the control plane for too long and no gateway is connected to it.
func (cs *ClusterState) Lost(host string) bool { return cs.Expired[host] || cs.IsRetired(host) }

// IsRetired reports whether an operator removed the host from the cluster and it has not reconnected.
func (cs *ClusterState) IsRetired(host string) bool {
	return cs.Retired[host] && !cs.Hosts[host].Connected
}

// SlotsOnLostHosts returns the slots to move off hosts that are considered gone, or nil if no host is
// reachable. If r forbids old and new instances to overlap, an operator must first remove the host
// from the cluster, because the old instances may still be running.
func (r Revision) SlotsOnLostHosts(cs *ClusterState) []Slot {
	exclusive := r.Exclusive()
	lost := filter(r.Slots, func(s Slot) bool { return cs.Lost(s.Host) && (!exclusive || cs.IsRetired(s.Host)) })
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

// SlotsOnPartitionedHosts returns the slots on hosts that only gateways can reach.
func (r Revision) SlotsOnPartitionedHosts(cs *ClusterState) []Slot {
	return filter(r.Slots, func(s Slot) bool { return cs.ReachableOnlyVia(s.Host) != "" })
}

// countSlots returns the number of slots per zone and per host.
func countSlots(slots []Slot) (zones, hosts map[string]int) {
	zones, hosts = map[string]int{}, map[string]int{}
	for _, s := range slots {
		zones[s.Zone]++
		hosts[s.Host]++
	}
	return zones, hosts
}

// ExpireRevokedHosts marks hosts whose identity was revoked as lost, since they cannot reconnect.
// Call it while building the ClusterState, after Hosts and Expired are filled.
func (cs *ClusterState) ExpireRevokedHosts() {
	for name := range cs.Revoked {
		cs.Expired[name] = true
		if h, seen := cs.Hosts[name]; seen {
			h.Connected = false // its stream may not be closed yet
			cs.Hosts[name] = h
		}
	}
}

// RevokedHostAdvice returns the message for a host that is revoked but not retired.
func RevokedHostAdvice(host string) string {
	return fmt.Sprintf(
		"host %s is revoked. Stop its processes, then run `fairlead cluster hosts retire %[1]s`.", host)
}

// NextMove returns the next slot to move to spread r evenly over zones and hosts, and its new host. ok is
// false if r is balanced, forbids old and new instances to overlap, or has a host that is unreachable
// or draining. It is also false if the best host is a last resort, such as one that has refused r.
func (r Revision) NextMove(cs *ClusterState) (from Slot, to fleet.Host, ok bool) {
	unsettled := func(s Slot) bool { return !cs.Hosts[s.Host].Reachable() || cs.DrainReason(s.Host) != "" }
	if r.Exclusive() || r.Template.KubernetesRuntime() != "" || r.evenlySpread(cs) || slices.ContainsFunc(r.Slots, unsettled) {
		return Slot{}, fleet.Host{}, false
	}
	surplus := surplusSlots(r.Slots, 1, nil)
	from = surplus[0]
	hosts := newPlacer(r.Evict(surplus), cs)
	to, err := hosts.next()
	suitable := err == nil && !hosts.filter.avoids(to.Name) && !hosts.filter.lacksRuntime(to.Name)
	return from, to, suitable && r.improvesSpread(from, to) && cs.ZoneLimits.withheld(to.Zone) <= cs.ZoneLimits.withheld(from.Zone)
}

// evenlySpread reports whether no host has two of r's slots, and no zone has two more than another.
func (r Revision) evenlySpread(cs *ClusterState) bool {
	zones, hosts := countSlots(r.Slots)
	most := 0
	for _, n := range zones {
		most = max(most, n)
	}
	if most < 2 || len(hosts) < len(r.Slots) {
		return most < 2
	}
	for _, h := range cs.Hosts {
		if most-zones[h.Zone] >= 2 {
			return false
		}
	}
	return true
}

// improvesSpread reports whether moving the slot reduces the imbalance between zones, or between
// hosts in one zone.
func (r Revision) improvesSpread(slot Slot, newHost fleet.Host) bool {
	zones, hosts := countSlots(r.Slots)
	if slot.Zone != newHost.Zone {
		return zones[slot.Zone]-zones[newHost.Zone] >= 2
	}
	return hosts[slot.Host]-hosts[newHost.Name] >= 2
}

// SpreadWarnings returns a warning if the revision's instances could be spread more evenly.
func (r Revision) SpreadWarnings(cs *ClusterState) alert.List {
	from, to, ok := r.NextMove(cs)
	if !ok || slices.ContainsFunc(cs.InstancesOf(r.Service), fleet.Instance.CrashLooping) { // a restart would fail
		return nil
	}
	_, hosts := countSlots(r.Slots)
	return alert.List{alert.New("UnevenPlacement", "{service}: {instances} of {total} instances are on host {host}, and {spare_host} has capacity. "+
		"They are spread after a few minutes; to do it now, run `"+r.Template.Kind.Command("restart")+" {service}`.",
		r.Service, hosts[from.Host], len(r.Slots), from.Host, to.Name)}
}

// ActiveSlots returns the slots that may receive the revision's traffic and use its identity. These
// are the current slots, and outgoing ones whose replacements are not ready yet.
func (r Revision) ActiveSlots() []Slot {
	return slices.Concat(r.Slots, r.slotsAwaitingReplacement())
}

func (r Revision) slotsAwaitingReplacement() []Slot {
	awaiting := make(map[string]bool, len(r.AwaitingReplacement))
	for _, id := range r.AwaitingReplacement {
		awaiting[id] = true
	}
	return filter(r.Leaving, func(s Slot) bool { return awaiting[s.ID] })
}

// RevokedSlots returns the slots that route must no longer use, because they were removed or their
// host is banned. bannedHostInUse is true if a slot on a banned host would otherwise get traffic.
func (s Routing) RevokedSlots(
	route routing.Route, isBanned func(host string) bool,
) (revoked []routing.SlotRange, bannedHostInUse bool) {
	for _, doc := range s.Revisions {
		r := doc.Value
		if !RoutesTo(route, r.Name) {
			continue
		}
		bounds := []int{r.NextIndex}
		for _, slot := range r.ActiveSlots() {
			if isBanned(slot.Host) {
				bannedHostInUse = true
			} else if index, ok := routing.SlotIndex(r.Name, slot.ID); ok {
				bounds = append(bounds, index)
			}
		}
		slices.Sort(bounds)
		start := 0
		for _, end := range bounds {
			if start < end {
				revoked = append(revoked, routing.SlotRange{Revision: r.Name, Start: start, End: end})
			}
			start = end + 1
		}
	}
	return revoked, bannedHostInUse
}
