package credits

import (
	"cmp"
	"maps"
	"slices"
)

// eligibleGateways returns the sorted names of the gateways that may be granted credits from p.
func (l *ledger) eligibleGateways(p *instanceCredits) []string {
	if p.withdrawn || l.free(p) < 0 {
		return nil
	}
	var out []string
	for name, g := range l.gateways {
		if g.connected && !g.barred && !p.suspended[name] && (p.strict || !l.withholds(p, name)) {
			out = append(out, name)
		}
	}
	slices.Sort(out)
	return out
}

// redistribute returns the grants and recalls that even out the shares after the eligible gateways have changed.
func (l *ledger) redistribute() []creditMessage {
	var out []creditMessage
	for _, instance := range slices.Sorted(maps.Keys(l.instances)) {
		p := l.instances[instance]
		out = append(out, l.recallExcess(instance, p)...)
		out = append(out, l.grantFreeCredits(instance, p)...)
		out = append(out, l.recallSurplus(instance, p)...)
	}
	return out
}

// recallExcess recalls all credits of barred gateways. If the other connected gateways exceed the instance's
// capacity, it recalls the difference from those that own the most.
func (l *ledger) recallExcess(instance string, p *instanceCredits) []creditMessage {
	owners := slices.DeleteFunc(slices.Sorted(maps.Keys(p.owned)), func(name string) bool {
		return !l.gateways[name].connected || !p.strict && l.withholds(p, name)
	})
	kept, total := map[string]int{}, 0
	for _, name := range owners {
		if !l.gateways[name].barred {
			kept[name] = p.owned[name]
			total += kept[name]
		}
	}
	for range total - p.capacity {
		kept[slices.MaxFunc(owners, func(a, b string) int { return kept[a] - kept[b] })]--
	}
	var out []creditMessage
	for _, name := range owners {
		if n := p.owned[name] - kept[name]; n > 0 {
			p.recalled[name] = n
			out = append(out, creditMessage{gateway: name, instance: instance, recall: n})
		}
	}
	return out
}

// grantAllFreeCredits divides the unowned credits of every instance among the gateways.
func (l *ledger) grantAllFreeCredits() []creditMessage {
	var out []creditMessage
	for _, instance := range slices.Sorted(maps.Keys(l.instances)) {
		out = append(out, l.grantFreeCredits(instance, l.instances[instance])...)
	}
	return out
}

// grantFreeCredits divides an instance's unowned credits among the gateways, in grantPriority order.
// Ties go to the gateway that least recently returned a credit.
func (l *ledger) grantFreeCredits(instance string, p *instanceCredits) []creditMessage {
	eligible := l.eligibleGateways(p)
	if len(eligible) == 0 {
		return nil
	}
	granted := map[string]int{} // keyed by gateway
	for range l.free(p) {
		name := slices.MinFunc(eligible, func(a, b string) int {
			return cmp.Or(l.grantPriority(p, a, granted[a])-l.grantPriority(p, b, granted[b]), cmp.Compare(p.lastReturn[a], p.lastReturn[b]))
		})
		p.owned[name]++
		granted[name]++
	}
	var out []creditMessage
	for _, name := range eligible {
		if granted[name] > 0 {
			out = append(out, creditMessage{gateway: name, instance: instance, grant: granted[name]})
		}
	}
	return out
}

// grantPriority ranks a gateway for the next free credit; the lowest value wins. Gateways with queued
// requests come first, until they have been granted one credit for each. Next, fewer credits beat more.
func (l *ledger) grantPriority(p *instanceCredits, gateway string, granted int) int {
	owned, hasQueue := p.owned[gateway], l.gateways[gateway].queueLengths[p.group] > granted
	switch {
	case !hasQueue:
		return owned + p.capacity // after all gateways with queued requests
	case owned == 0:
		return -1
	default:
		return owned
	}
}

// recallSurplus asks gateways with empty queues to return credits beyond an even share. This frees
// credits for a gateway that has just connected.
func (l *ledger) recallSurplus(instance string, p *instanceCredits) []creditMessage {
	eligible := l.eligibleGateways(p)
	if len(eligible) < 2 {
		return nil
	}
	share := (p.capacity + len(eligible) - 1) / len(eligible)
	var out []creditMessage
	for _, name := range eligible {
		surplus := p.owned[name] - share - p.recalled[name]
		if surplus > 0 && l.gateways[name].queueLengths[p.group] == 0 {
			p.recalled[name] += surplus
			out = append(out, creditMessage{gateway: name, instance: instance, recall: surplus})
		}
	}
	return out
}

// recallForQueue asks other gateways to return up to queueLength credits, for a gateway that has
// requests queued in a request group. Normally it asks only for spare credits. With preempt, it also
// asks for credits that busy gateways need, so that no gateway starves.
func (l *ledger) recallForQueue(gateway, group string, queueLength int, preempt bool) []creditMessage {
	var out []creditMessage
	recalled := 0
	for _, instance := range slices.Sorted(maps.Keys(l.instances)) {
		p := l.instances[instance]
		eligible := l.eligibleGateways(p)
		if p.group != group || !slices.Contains(eligible, gateway) {
			continue
		}
		for _, name := range eligible {
			if name == gateway || queueLength <= recalled {
				continue
			}
			n := min(l.spareCredits(p, name, len(eligible)), queueLength-recalled)
			if n <= 0 && preempt && p.owned[name] > p.recalled[name] && l.isUnfairSplit(group, name, gateway, recalled) {
				n = 1
			}
			if n > 0 {
				p.recalled[name] += n
				recalled += n
				out = append(out, creditMessage{gateway: name, instance: instance, recall: n})
			}
		}
	}
	return out
}

// spareCredits returns how many credits a gateway can be asked to return. A gateway with queued
// requests keeps an even share. Any other gateway can spare half of its credits, rounded up.
func (l *ledger) spareCredits(p *instanceCredits, gateway string, gatewayCount int) int {
	owned := p.owned[gateway] - p.recalled[gateway]
	if l.gateways[gateway].queueLengths[p.group] > 0 {
		return owned - (p.capacity+gatewayCount-1)/gatewayCount
	}
	return (owned + 1) / 2
}

// isUnfairSplit reports whether the donor gateway must give a credit to the recipient gateway to even
// out their shares in a request group. incoming counts credits already on their way to the recipient.
func (l *ledger) isUnfairSplit(group, donor, recipient string, incoming int) bool {
	owned, other, all, eligible := incoming, 0, 0, 0
	for _, p := range l.instances {
		eligibleCount := len(l.eligibleGateways(p))
		if p.group != group || eligibleCount == 0 {
			continue
		}
		owned += p.owned[recipient] - p.recalled[recipient]
		other += p.owned[donor] - p.recalled[donor]
		all += p.capacity
		eligible = max(eligible, eligibleCount)
	}
	if all < eligible {
		return owned <= 0 && other > 0 // too few credits for one each, so gateways take turns
	}
	return other-owned >= 2
}
