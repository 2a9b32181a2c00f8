package credits

import (
	"cmp"
	"maps"
	"slices"
)

// eligibleGateways returns the sorted names of the gateways that may be given p's request capacity.
func (l *ledger) eligibleGateways(p *pool) []string {
	if p.withdrawn || len(p.unreported) > 0 {
		return nil
	}
	var out []string
	for name, g := range l.gateways {
		if g.connected && !p.suspended[name] {
			out = append(out, name)
		}
	}
	slices.Sort(out)
	return out
}

// balanceAll divides every instance's unallocated request capacity among the gateways.
func (l *ledger) balanceAll() []transfer {
	var out []transfer
	for _, instance := range slices.Sorted(maps.Keys(l.pools)) {
		out = append(out, l.balance(instance, l.pools[instance])...)
	}
	return out
}

// balance gives gateways all of an instance's unowned credits (permits for one concurrent request).
// Gateways with queued requests come first, then those with the fewest credits. Ties go to the
// gateway that least recently returned a credit.
func (l *ledger) balance(instance string, p *pool) []transfer {
	eligible := l.eligibleGateways(p)
	if len(eligible) == 0 {
		return nil
	}
	granted := map[string]int{} // keyed by gateway
	for range p.free() {
		name := slices.MinFunc(eligible, func(a, b string) int {
			return cmp.Or(l.rank(p, a)-l.rank(p, b), cmp.Compare(p.lastReturn[a], p.lastReturn[b]))
		})
		p.owned[name]++
		granted[name]++
	}
	var out []transfer
	for _, name := range eligible {
		if granted[name] > 0 {
			out = append(out, transfer{gateway: name, instance: instance, grant: granted[name]})
		}
	}
	return out
}

// rank returns a gateway's priority for receiving p's spare capacity; the lowest is served first.
// Gateways with queued requests come before idle ones, then those with less capacity come first.
func (l *ledger) rank(p *pool, gateway string) int {
	owned, hasQueue := p.owned[gateway], l.gateways[gateway].waiting[p.group] > 0
	switch {
	case !hasQueue:
		return owned + p.size // after all gateways with queued requests
	case owned == 0:
		return -1
	default:
		return owned
	}
}

// recallSurplus asks gateways with no queued requests to return what they hold beyond an even share
// of the instance's capacity. It makes room for a gateway that has just connected.
func (l *ledger) recallSurplus(instance string, p *pool) []transfer {
	eligible := l.eligibleGateways(p)
	if len(eligible) < 2 {
		return nil
	}
	share := (p.size + len(eligible) - 1) / len(eligible)
	var out []transfer
	for _, name := range eligible {
		surplus := p.owned[name] - share - p.recalled[name]
		if surplus > 0 && l.gateways[name].waiting[p.group] == 0 {
			p.recalled[name] += surplus
			out = append(out, transfer{gateway: name, instance: instance, recall: surplus})
		}
	}
	return out
}

// recallFor asks other gateways to return capacity for a gateway whose requests are queued for a
// group of instances. waiting is the queue's length, and limits how much is requested. Normally only
// spare capacity is requested. With rotate, busy gateways also give some up, so that none starves.
func (l *ledger) recallFor(gateway, group string, waiting int, rotate bool) []transfer {
	var out []transfer
	recalled := 0
	for _, instance := range slices.Sorted(maps.Keys(l.pools)) {
		p := l.pools[instance]
		eligible := l.eligibleGateways(p)
		if p.group != group || !slices.Contains(eligible, gateway) {
			continue
		}
		for _, name := range eligible {
			if name == gateway || waiting <= recalled {
				continue
			}
			n := min(l.spareCredits(p, name, len(eligible)), waiting-recalled)
			if n <= 0 && rotate && p.owned[name] > p.recalled[name] && l.shouldTransfer(gateway, recalled, name, group) {
				n = 1
			}
			if n > 0 {
				p.recalled[name] += n
				recalled += n
				out = append(out, transfer{gateway: name, instance: instance, recall: n})
			}
		}
	}
	return out
}

// spareCredits returns how much of p's capacity, in concurrent requests, a gateway can be asked to
// return. A gateway with queued requests keeps an even share among the eligible gateways. Any other
// gateway returns half of what it holds, rounded up.
func (l *ledger) spareCredits(p *pool, gateway string, eligible int) int {
	owned := p.owned[gateway] - p.recalled[gateway]
	if l.gateways[gateway].waiting[p.group] > 0 {
		return owned - (p.size+eligible-1)/eligible
	}
	return (owned + 1) / 2
}

// shouldTransfer reports whether fairness requires moving one credit (a permit for one concurrent
// request to the group's instances) between two gateways. The donor, from, must hold at least two
// more than the recipient. If credits are fewer than gateways, the donor must hold some and the
// recipient none. recalled counts credits that are already on their way to the recipient.
func (l *ledger) shouldTransfer(to string, recalled int, from, group string) bool {
	owned, other, all, eligible := recalled, 0, 0, 0
	for _, p := range l.pools {
		eligibleCount := len(l.eligibleGateways(p))
		if p.group != group || eligibleCount == 0 {
			continue
		}
		owned += p.owned[to] - p.recalled[to]
		other += p.owned[from] - p.recalled[from]
		all += p.size
		eligible = max(eligible, eligibleCount)
	}
	if all < eligible {
		return owned <= 0 && other > 0
	}
	return other-owned >= 2
}
