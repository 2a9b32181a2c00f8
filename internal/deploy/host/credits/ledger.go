package credits

import (
	"maps"
	"slices"
)

// ledger tracks which gateway owns each credit: a permit for one concurrent request to an instance.
// An instance's owned and free credits always add up to its concurrency limit. The ledger has no
// clock or I/O; its methods return the messages to send.
type ledger struct {
	pools    map[string]*pool         // keyed by instance ID
	gateways map[string]*gatewayState // keyed by name
}

// pool holds one instance's credits. A credit lets a gateway send one request at a time.
type pool struct {
	group string         // names the instances that share a gateway request queue
	size  int            // total credits: the instance's concurrency
	owned map[string]int // positive credit counts, keyed by gateway
	// unreported is the set of gateways that have yet to report their credits for an adopted instance.
	// No credits are granted until it is empty.
	unreported map[string]bool
	// suspended is the set of gateways whose connections the instance refused. They get no credits
	// until it passes a readiness check.
	suspended map[string]bool
	// recalled counts the credits that each gateway has been asked to return.
	recalled map[string]int
	// lastReturn has the sequence number of each gateway's latest return, for breaking ties.
	lastReturn map[string]uint64
	returns    uint64 // sequence number of the latest return
	withdrawn  bool   // no further credits are granted
}

// gatewayState records whether a gateway is connected and how many requests it has queued.
type gatewayState struct {
	connected bool
	waiting   map[string]int // queue lengths by group of instances; always positive
}

// transfer gives a gateway some of an instance's capacity, or asks it to return unused capacity.
type transfer struct {
	gateway, instance string
	grant, recall     int // concurrent requests to give, and to ask back
}

func newLedger() *ledger {
	return &ledger{pools: map[string]*pool{}, gateways: map[string]*gatewayState{}}
}

// outstanding returns how many concurrent requests all gateways together may send to the instance.
func (p *pool) outstanding() int {
	sum := 0
	for _, n := range p.owned {
		sum += n
	}
	return sum
}

// free returns the instance's capacity, in concurrent requests, that no gateway has been given.
func (p *pool) free() int { return p.size - p.outstanding() }

// set records that the gateway may send n concurrent requests to the instance.
func (p *pool) set(gateway string, n int) {
	if n <= 0 {
		delete(p.owned, gateway)
		return
	}
	p.owned[gateway] = n
}

// setGateways replaces the known gateways and redistributes the capacity that removed ones held.
func (l *ledger) setGateways(names []string) []transfer {
	for _, name := range names {
		if l.gateways[name] == nil {
			l.gateways[name] = &gatewayState{waiting: map[string]int{}}
		}
	}
	for name := range l.gateways {
		if slices.Contains(names, name) {
			continue
		}
		delete(l.gateways, name)
		for _, p := range l.pools {
			p.removeGateway(name)
		}
	}
	return l.balanceAll()
}

func (p *pool) removeGateway(gateway string) {
	delete(p.owned, gateway)
	delete(p.unreported, gateway)
	delete(p.suspended, gateway)
	delete(p.recalled, gateway)
	delete(p.lastReturn, gateway)
}

// addInstance divides a capacity of size concurrent requests among gateways. For an instance adopted
// from an earlier host process, that is postponed until all gateways report what they already hold.
func (l *ledger) addInstance(instance, group string, size int, adopted bool) []transfer {
	p := &pool{
		group: group, size: max(size, 1), owned: map[string]int{},
		unreported: map[string]bool{}, suspended: map[string]bool{}, recalled: map[string]int{}, lastReturn: map[string]uint64{},
	}
	l.pools[instance] = p
	if adopted {
		for name := range l.gateways {
			p.unreported[name] = true
		}
	}
	return l.balance(instance, p)
}

// withdraw stops sharing out an instance's capacity. Gateways return theirs as requests finish.
func (l *ledger) withdraw(instance string) {
	if p := l.pools[instance]; p != nil {
		p.withdrawn = true
	}
}

func (l *ledger) removeInstance(instance string) { delete(l.pools, instance) }

// outstanding returns how many concurrent requests gateways may still send to an instance. A gateway
// that has not reported its share since the host restarted counts as one.
func (l *ledger) outstanding(instance string) int {
	p := l.pools[instance]
	if p == nil {
		return 0
	}
	return p.outstanding() + len(p.unreported)
}

// mayOwn reports whether the gateway holds some of the instance's capacity, or has not said yet.
func (l *ledger) mayOwn(gateway, instance string) bool {
	p := l.pools[instance]
	return p != nil && (p.owned[gateway] > 0 || p.unreported[gateway])
}

// unavailable returns how many concurrent requests each disconnected gateway may still send to the
// instance, keyed by gateway name, or nil if there are none.
func (l *ledger) unavailable(instance string) map[string]int {
	p := l.pools[instance]
	if p == nil {
		return nil
	}
	var out map[string]int
	for name, g := range l.gateways {
		n := p.owned[name]
		if p.unreported[name] {
			n = p.free()
		}
		if g.connected || n == 0 {
			continue
		}
		if out == nil {
			out = map[string]int{}
		}
		out[name] = n
	}
	return out
}

// reclaim gives an exited gateway's share of an instance's capacity to the other gateways.
func (l *ledger) reclaim(gateway, instance string) []transfer {
	p := l.pools[instance]
	if p == nil {
		return nil
	}
	p.removeGateway(gateway)
	return l.balance(instance, p)
}

// connect marks a gateway as connected. balances is the capacity that it says it holds, by instance
// ID (none after a restart). It is asked to return any that exceeds an instance's limit.
func (l *ledger) connect(gateway string, balances map[string]int) []transfer {
	g := l.gateways[gateway]
	if g == nil {
		return nil
	}
	g.connected, g.waiting = true, map[string]int{}
	var out []transfer
	for _, instance := range slices.Sorted(maps.Keys(l.pools)) {
		p := l.pools[instance]
		p.removeGateway(gateway)
		reported := max(balances[instance], 0)
		accepted := min(reported, p.free())
		p.set(gateway, accepted)
		if reported > accepted {
			out = append(out, transfer{gateway: gateway, instance: instance, recall: reported - accepted})
		}
		out = append(out, l.balance(instance, p)...)
		out = append(out, l.recallSurplus(instance, p)...)
	}
	return out
}

// disconnect forgets a gateway's queued requests. It may still be serving, so it keeps its capacity.
func (l *ledger) disconnect(gateway string) {
	if g := l.gateways[gateway]; g != nil {
		g.connected, g.waiting = false, map[string]int{}
	}
}

// returnCredits records that a gateway gave back capacity for n concurrent requests to the instance,
// and redistributes it. n is capped at what the gateway held.
func (l *ledger) returnCredits(gateway, instance string, n int) []transfer {
	p := l.pools[instance]
	if p == nil || n <= 0 || l.gateways[gateway] == nil {
		return nil
	}
	p.set(gateway, p.owned[gateway]-n)
	p.recalled[gateway] = max(p.recalled[gateway]-n, 0)
	p.returns++
	p.lastReturn[gateway] = p.returns
	return l.balance(instance, p)
}

// suspend takes back capacity for n concurrent requests from a gateway whose connection the instance
// refused. The gateway gets no more of that instance's capacity until resume is called.
func (l *ledger) suspend(gateway, instance string, n int) []transfer {
	p := l.pools[instance]
	if p == nil || l.gateways[gateway] == nil {
		return nil
	}
	p.suspended[gateway] = true
	p.set(gateway, p.owned[gateway]-max(n, 0))
	return l.balance(instance, p)
}

// resume shares an instance's capacity again with the gateways that had failed to connect to it.
func (l *ledger) resume(instance string) []transfer {
	p := l.pools[instance]
	if p == nil || len(p.suspended) == 0 {
		return nil
	}
	clear(p.suspended)
	return l.balance(instance, p)
}

// Limits on how many request queues a gateway may report, and on the length of their names.
const (
	maxDemandGroups = 4096
	maxGroupName    = 256
)

// setDemand records how many requests a gateway has queued for a group of instances, and returns the
// transfers that move capacity to that gateway.
func (l *ledger) setDemand(gateway, group string, waiting int) []transfer {
	g := l.gateways[gateway]
	if g == nil || !g.connected {
		return nil
	}
	if waiting <= 0 {
		delete(g.waiting, group)
		return nil
	}
	if len(group) > maxGroupName || g.waiting[group] == 0 && len(g.waiting) >= maxDemandGroups {
		return nil
	}
	g.waiting[group] = waiting
	out := l.balanceAll()
	return append(out, l.recallFor(gateway, group, waiting, false)...)
}

// rebalance asks gateways again to give up capacity for those with queued requests, because some may
// have become idle. It also makes busy gateways take turns. It is called every rebalanceInterval.
func (l *ledger) rebalance() []transfer {
	var out []transfer
	for _, p := range l.pools {
		clear(p.recalled)
	}
	for _, name := range slices.Sorted(maps.Keys(l.gateways)) {
		waiting := l.gateways[name].waiting
		for _, group := range slices.Sorted(maps.Keys(waiting)) {
			out = append(out, l.recallFor(name, group, waiting[group], true)...)
		}
	}
	return out
}
