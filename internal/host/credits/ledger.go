package credits

import (
	"maps"
	"slices"

	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

// ledger tracks which gateway owns each credit. It never records fewer credits than a gateway holds. It has no
// clock or I/O; its methods return the messages to send.
type ledger struct {
	instances map[string]*instanceCredits // keyed by instance ID
	gateways  map[string]*gatewayState    // keyed by name
}

// instanceCredits records how one instance's credits are divided among the gateways.
type instanceCredits struct {
	group    string         // the instance's request group
	capacity int            // total credits: the instance's concurrency
	owned    map[string]int // positive credit counts, keyed by gateway
	// strict is set if the user chose the limit. Credits that a gateway withholds then count against it.
	strict bool
	// suspended is the set of gateways whose connections the instance refused. They get no credits
	// until it passes a readiness check.
	suspended map[string]bool
	// recalled counts the credits that each gateway has been asked to return.
	recalled map[string]int
	// unanswered counts, by gateway, the rebalances that found a recall outstanding since it last returned a credit.
	unanswered map[string]int
	// lastReturn orders the gateways by when they last returned credits. Values come from returnCount.
	lastReturn  map[string]uint64
	returnCount uint64 // how many times gateways have returned credits
	withdrawn   bool   // no further credits are granted
}

// gatewayState records whether a gateway is connected and how many requests it has queued.
type gatewayState struct {
	connected    bool
	barred       bool           // it gets no credits
	queueLengths map[string]int // by request group; always positive
}

// creditMessage grants a gateway credits for an instance, or asks it to return unused ones.
type creditMessage struct {
	gateway, instance string
	grant, recall     int // number of credits to give, and to ask back
}

func newLedger() *ledger {
	return &ledger{instances: map[string]*instanceCredits{}, gateways: map[string]*gatewayState{}}
}

// totalOwned returns the number of credits that all gateways hold together.
func (c *instanceCredits) totalOwned() int {
	sum := 0
	for _, n := range c.owned {
		sum += n
	}
	return sum
}

// maxUnanswered is the number of rebalances, 10 s, for which a gateway may return none of the credits that others need.
const maxUnanswered = 40

// withholds reports whether credits cannot be recalled from a gateway, because it is disconnected or ignores recalls.
// Its requests may just be long, so it keeps the credits.
func (l *ledger) withholds(p *instanceCredits, gateway string) bool {
	return !l.gateways[gateway].connected || p.unanswered[gateway] >= maxUnanswered
}

// free returns the number of credits that can be granted. It is negative while gateways may hold too many.
func (l *ledger) free(p *instanceCredits) int {
	n := p.capacity
	for name, owned := range p.owned {
		if p.strict || !l.withholds(p, name) {
			n -= owned
		}
	}
	return n
}

func (c *instanceCredits) setOwned(gateway string, credits int) {
	if credits <= 0 {
		delete(c.owned, gateway)
		return
	}
	c.owned[gateway] = credits
}

// setGateways replaces the known gateways and redistributes the credits of removed ones. Those that are also in
// barred must return their credits.
func (l *ledger) setGateways(names []string, barred ...string) []creditMessage {
	for name := range l.gateways {
		if slices.Contains(names, name) {
			continue
		}
		delete(l.gateways, name)
		for _, p := range l.instances {
			p.removeGateway(name)
		}
	}
	changed := false
	for _, name := range names {
		if l.gateways[name] == nil {
			l.gateways[name] = &gatewayState{queueLengths: map[string]int{}}
		}
		if g, bar := l.gateways[name], slices.Contains(barred, name); g.barred != bar {
			g.barred, changed = bar, changed || g.connected
		}
	}
	if changed {
		return l.redistribute()
	}
	return l.grantAllFreeCredits()
}

func (c *instanceCredits) removeGateway(gateway string) {
	delete(c.owned, gateway)
	delete(c.suspended, gateway)
	delete(c.recalled, gateway)
	delete(c.unanswered, gateway)
	delete(c.lastReturn, gateway)
}

// addInstance creates an instance's credits and returns the grants to send. concurrency is the limit in the
// instance's template, which may be zero. owned holds the credits that gateways got from an earlier host process.
func (l *ledger) addInstance(instance, requestGroup string, concurrency int, owned map[string]int) []creditMessage {
	p := &instanceCredits{
		group: requestGroup, capacity: workload.Template{Concurrency: concurrency}.MaxConcurrency(), strict: concurrency > 0,
		owned: map[string]int{}, suspended: map[string]bool{}, lastReturn: map[string]uint64{},
		recalled: map[string]int{}, unanswered: map[string]int{},
	}
	l.instances[instance] = p
	for name := range l.gateways {
		p.setOwned(name, owned[name])
	}
	return l.grantFreeCredits(instance, p)
}

// strictBalances returns a copy of the credits that each gateway owns, by ID of each instance with a strict limit.
func (l *ledger) strictBalances() balances {
	out := balances{}
	for instance, p := range l.instances {
		if p.strict {
			out[instance] = maps.Clone(p.owned)
		}
	}
	return out
}

// withdraw stops granting an instance's credits. Gateways return theirs as requests finish.
func (l *ledger) withdraw(instance string) {
	if p := l.instances[instance]; p != nil {
		p.withdrawn = true
	}
}

func (l *ledger) removeInstance(instance string) { delete(l.instances, instance) }

// outstandingCredits returns how many of an instance's credits gateways may hold.
func (l *ledger) outstandingCredits(instance string) int {
	p := l.instances[instance]
	if p == nil {
		return 0
	}
	return p.totalOwned()
}

// mayOwnCredits reports whether the gateway may hold credits for the instance.
func (l *ledger) mayOwnCredits(gateway, instance string) bool {
	p := l.instances[instance]
	return p != nil && p.owned[gateway] > 0
}

// strandedCredits returns how many of an instance's credits are reserved for each gateway that withholds them.
func (l *ledger) strandedCredits(instance string) map[string]int {
	p := l.instances[instance]
	if p == nil || !p.strict {
		return nil
	}
	out := maps.Clone(p.owned)
	maps.DeleteFunc(out, func(name string, _ int) bool { return !l.withholds(p, name) })
	return out
}

// withheldCount returns for how many pairs of instance and gateway the recalls have gone unanswered for too long.
func (l *ledger) withheldCount() (n int) {
	for _, p := range l.instances {
		for _, unanswered := range p.unanswered {
			if unanswered >= maxUnanswered {
				n++
			}
		}
	}
	return n
}

// reclaim gives an exited gateway's credits for an instance to the other gateways.
func (l *ledger) reclaim(gateway, instance string) []creditMessage {
	p := l.instances[instance]
	if p == nil {
		return nil
	}
	p.removeGateway(gateway)
	return l.grantFreeCredits(instance, p)
}

// connect marks a gateway as connected, and returns the grants and recalls that give it a fair share.
// heldCredits is the gateway's own count of its credits, by instance ID.
func (l *ledger) connect(gateway string, heldCredits map[string]int) []creditMessage {
	g := l.gateways[gateway]
	if g == nil {
		return nil
	}
	g.connected, g.queueLengths = true, map[string]int{}
	for instance, p := range l.instances {
		owned, unanswered := p.owned[gateway], p.unanswered[gateway]
		p.removeGateway(gateway)
		if p.setOwned(gateway, min(heldCredits[instance], p.capacity)); owned > 0 && p.owned[gateway] >= owned {
			p.unanswered[gateway] = unanswered // reconnecting is not an answer
		}
	}
	return l.redistribute()
}

// disconnect marks a gateway as disconnected. It may still be serving, so it keeps its credits.
func (l *ledger) disconnect(gateway string) {
	if g := l.gateways[gateway]; g != nil {
		g.connected, g.queueLengths = false, map[string]int{}
	}
}

// returnCredits records that a gateway gave back n of an instance's credits, and grants them again.
// A negative n takes one credit of a withdrawn instance, which makes the drain wait for upgraded connections.
func (l *ledger) returnCredits(gateway, instance string, n int) []creditMessage {
	p := l.instances[instance]
	if p == nil || l.gateways[gateway] == nil {
		return nil
	}
	if n < 0 && p.withdrawn {
		p.setOwned(gateway, max(p.owned[gateway], 1))
	}
	if n <= 0 {
		return nil
	}
	p.setOwned(gateway, p.owned[gateway]-n)
	p.recalled[gateway] = max(p.recalled[gateway]-n, 0)
	p.returnCount++
	p.lastReturn[gateway] = p.returnCount
	withheld := p.unanswered[gateway] >= maxUnanswered
	if delete(p.unanswered, gateway); withheld && l.free(p) < 0 {
		return l.recallExcess(instance, p)
	}
	return l.grantFreeCredits(instance, p)
}

// suspendGrants takes back n credits from a gateway that could not connect to the instance. The
// gateway gets no more credits for that instance until resumeGrants is called.
func (l *ledger) suspendGrants(gateway, instance string, n int) []creditMessage {
	p := l.instances[instance]
	if p == nil || l.gateways[gateway] == nil {
		return nil
	}
	p.suspended[gateway] = true
	delete(p.unanswered, gateway)
	p.setOwned(gateway, p.owned[gateway]-max(n, 0))
	return l.grantFreeCredits(instance, p)
}

// resumeGrants grants an instance's credits again to gateways that had failed to connect to it.
func (l *ledger) resumeGrants(instance string) []creditMessage {
	p := l.instances[instance]
	if p == nil || len(p.suspended) == 0 {
		return nil
	}
	clear(p.suspended)
	return l.grantFreeCredits(instance, p)
}

// Limits on how many request groups a gateway may report queues for, and on their names' length.
const (
	maxQueuesPerGateway = 4096
	maxGroupName        = 256
)

// setQueueLength records how many requests a gateway has queued in a request group. It returns the
// grants and recalls that move credits to that gateway.
func (l *ledger) setQueueLength(gateway, group string, length int) []creditMessage {
	g := l.gateways[gateway]
	if g == nil || !g.connected {
		return nil
	}
	if length <= 0 {
		delete(g.queueLengths, group)
		return nil
	}
	if len(group) > maxGroupName || g.queueLengths[group] == 0 && len(g.queueLengths) >= maxQueuesPerGateway {
		return nil
	}
	g.queueLengths[group] = length
	out := l.grantAllFreeCredits()
	return append(out, l.recallForQueue(gateway, group, length, false)...)
}

// rebalance takes credits back from other gateways on behalf of each gateway with queued requests.
// Even a busy gateway must give up an unfair share. Unanswered recalls are counted, and then forgotten.
func (l *ledger) rebalance() []creditMessage {
	var out []creditMessage
	for _, instance := range slices.Sorted(maps.Keys(l.instances)) {
		p := l.instances[instance]
		for name, n := range p.recalled {
			if n > 0 {
				p.unanswered[name]++
			}
		}
		if clear(p.recalled); l.free(p) < 0 {
			out = append(out, l.recallExcess(instance, p)...)
		}
		out = append(out, l.grantFreeCredits(instance, p)...)
		for _, name := range slices.Sorted(maps.Keys(p.unanswered)) {
			if l.gateways[name].connected && l.withholds(p, name) { // keep asking, because only an answer ends that state
				out = append(out, creditMessage{gateway: name, instance: instance, recall: 1})
			}
		}
	}
	for _, name := range slices.Sorted(maps.Keys(l.gateways)) {
		waiting := l.gateways[name].queueLengths
		for _, group := range slices.Sorted(maps.Keys(waiting)) {
			out = append(out, l.recallForQueue(name, group, waiting[group], true)...)
		}
	}
	return out
}
