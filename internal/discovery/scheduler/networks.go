package scheduler

import (
	"maps"
	"net/netip"
	"slices"

	"github.com/fairlead-platform/fairlead/internal/discovery/eligibility"
)

// minLostTargets is the fewest unreachable targets that make a lost network.
const minLostTargets = 3

// findLostNetworks records the networks in which a prober reaches no target, although one of them serves requests.
// Only requests tell that from the loss of a node or a rack, whose instances their source still calls ready.
func (sc *Scheduler) findLostNetworks(m *registeredProber) {
	tick := sc.lastTick + 1
	maps.DeleteFunc(m.lostNetworks, func(_ netip.Prefix, until int64) bool { return tick >= until })
	if failed, _ := m.health.Counts(tick); failed < minLostTargets {
		return
	}
	addresses := func(o eligibility.TargetOutcome, servingOnly bool) (out []netip.Addr) {
		for id := range m.health.Targets(o) {
			if x := sc.targets[id]; x != nil && (!servingOnly || x.condition.ServesDespiteProbes) && x.ip().IsValid() {
				out = append(out, x.ip())
			}
		}
		slices.SortFunc(out, netip.Addr.Compare)
		return out
	}
	serving := addresses(eligibility.TargetUnreachable, true)
	if len(serving) == 0 {
		return
	}
	reached, sizes := addresses(eligibility.TargetReached, false), map[netip.Prefix]int{}
	if len(reached) == 0 { // it is cut off altogether; see [eligibility.ProberHealth.Suspect]
		return
	}
	for _, ip := range addresses(eligibility.TargetUnreachable, false) {
		sizes[widestNetwork(ip, reached)]++
	}
	for _, ip := range serving {
		if network := widestNetwork(ip, reached); network.IsValid() && sizes[network] >= minLostTargets {
			m.lostNetworks[network] = tick + suspicionTicks
		}
	}
}

// widestNetwork returns the widest network of ip, up to a /8, that contains none of the sorted others. It is invalid
// if ip is one of them.
func widestNetwork(ip netip.Addr, others []netip.Addr) netip.Prefix {
	for bits := 8; bits <= ip.BitLen(); bits++ {
		network := netip.PrefixFrom(ip, bits).Masked()
		if i, _ := slices.BinarySearchFunc(others, network.Addr(), netip.Addr.Compare); i == len(others) || !network.Contains(others[i]) {
			return network
		}
	}
	return netip.Prefix{}
}

// hasLost reports whether x is in one of the prober's lost networks.
func (m *registeredProber) hasLost(x *Target) bool {
	for network := range m.lostNetworks {
		if network.Contains(x.ip()) {
			return true
		}
	}
	return false
}

// ip is invalid if the target's address is a name.
func (t *Target) ip() netip.Addr {
	address, _ := netip.ParseAddrPort(t.address)
	return address.Addr().Unmap().WithZone("")
}
