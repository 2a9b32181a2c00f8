package dispatch

import (
	"cmp"
	"math/rand/v2"

	"github.com/fairlead-platform/fairlead/internal/stream/outlier"
)

// picker holds a queue's selectable instances, and chooses among them.
type picker struct {
	members      []*Instance         // sorted by ID
	tiers        [numPriorities]tier // the members by priority
	uneven       bool                // the members differ in weight or priority
	random       *rand.Rand          // nil means the runtime's unpredictable generator
	ties, sample []*Instance         // scratch space for leastBusy and compared
	failing      map[string]int      // the number of members that fail each route, if any do

	// These describe the request of the current pick.
	route         string
	avoidsFailing bool // see picker.avoids
	excluded      *Instance
}

func (p *picker) reset() {
	p.members, p.uneven = p.members[:0], false
	clear(p.failing)
	for i := range p.tiers {
		p.tiers[i].reset()
	}
}

func (p *picker) add(inst *Instance) {
	p.members = append(p.members, inst)
	p.tiers[inst.priority].add(inst)
	for _, route := range inst.failingRoutes {
		if p.failing == nil {
			p.failing = map[string]int{}
		}
		p.failing[route]++
	}
	p.uneven = p.uneven || inst.weight != p.members[0].weight || inst.priority != p.members[0].priority
}

func (p *picker) randomBelow(n uint64) uint64 {
	if p.random != nil {
		return p.random.Uint64N(n)
	}
	return rand.Uint64N(n)
}

// avoids reports whether a route's requests must keep away from some members, because others do not fail it.
func (p *picker) avoids(route string) bool {
	n := p.failing[route]
	return n > 0 && n < len(p.members)
}

// pick chooses an instance with a free credit, preferring healthy and local ones. Apart from their
// trickle, penalized instances are chosen only if no other has a free credit. lastResort comes after
// them. Some member must have a free credit. The result is nil if the route avoids all that do.
func (p *picker) pick(route string, lastResort *Instance) *Instance {
	p.route, p.avoidsFailing, p.excluded = route, p.avoids(route), lastResort
	for prio := range priority(numPriorities) {
		if inst := p.pickAtPriority(prio); inst != nil {
			return inst
		}
	}
	for prio := range priority(numPriorities) {
		if inst := p.weightedRandom(p.compared(prio), func(inst *Instance) bool { return p.isFree(inst, prio) }); inst != nil {
			return inst
		}
	}
	if !p.avoidsFailing {
		return lastResort
	}
	for _, p.excluded = range []*Instance{lastResort, nil} {
		for prio := range priority(numPriorities) { // a sample may have had only failing instances
			if inst := p.weightedRandom(p.tiers[prio].free, func(inst *Instance) bool { return p.isFree(inst, prio) }); inst != nil {
				return inst
			}
		}
	}
	return nil
}

// pickAtPriority chooses an instance with the given priority and a free credit, by weight and load.
// It never chooses the excluded instance, and returns nil if there is no other without a penalty.
func (p *picker) pickAtPriority(prio priority) *Instance {
	// Start at random. With a fixed order, a periodic pattern of failing requests would reach the
	// same instance every time and make it look unhealthy.
	drawn, maxWeight := p.randomCandidate(prio)
	if drawn == nil {
		return nil
	}
	if p.history(drawn).Penalized() {
		if p.isFree(drawn, prio) && p.history(drawn).Admit() {
			return drawn
		}
		drawn = p.substitute(drawn)
	}
	reduced := drawn.weight < maxWeight // if so, it gets only its share, however idle it is
	usable := p.isCandidate(drawn, prio) && (!reduced || drawn.inFlight < drawn.softLimit())
	if usable && (reduced || drawn.inFlight == 0) {
		return drawn
	}
	compared := p.compared(prio)
	best := p.leastBusy(compared, prio, maxWeight)
	if usable && (best == nil || drawn.lessBusy(best)) { // a sample may omit it
		return drawn
	}
	if best == nil {
		return p.leastBusy(compared, prio, 0)
	}
	if !p.history(best).FailedRecently() {
		return best
	}
	// Fast failures keep an instance idle, so its load would attract the next failure too. Keep
	// the first draw if possible: a second one would distort the shares.
	if usable {
		return drawn
	}
	return p.weightedRandom(compared, func(inst *Instance) bool { return inst.weight == maxWeight && p.isCandidate(inst, prio) })
}

// substitute draws an instance of the same revision and priority to take a penalized instance's place.
// It returns penalized if there is none.
func (p *picker) substitute(penalized *Instance) *Instance {
	return cmp.Or(p.weightedRandom(p.compared(penalized.priority), func(inst *Instance) bool {
		return inst.Revision == penalized.Revision && !p.history(inst).Penalized()
	}), penalized)
}

// randomCandidate returns a random instance with the given priority, regardless of load, or nil. It
// also returns the highest weight at that priority.
func (p *picker) randomCandidate(prio priority) (drawn *Instance, maxWeight int) {
	if !p.uneven {
		drawn = p.members[p.randomBelow(uint64(len(p.members)))]
		return drawn, drawn.weight
	}
	t := &p.tiers[prio]
	return t.at(p.randomBelow(max(t.total, 1))), t.maxWeight
}

// leastBusy returns the least loaded of the instances with the given priority, a free credit and at
// least minWeight, or nil. It skips the excluded instance and breaks ties at random.
func (p *picker) leastBusy(instances []*Instance, prio priority, minWeight int) *Instance {
	ties := p.ties[:0]
	for _, inst := range instances {
		switch {
		case !p.isCandidate(inst, prio) || inst.weight < minWeight:
		case len(ties) == 0 || inst.lessBusy(ties[0]):
			ties = append(ties[:0], inst)
		case !ties[0].lessBusy(inst):
			ties = append(ties, inst)
		}
	}
	if p.ties = ties; len(ties) == 0 {
		return nil
	}
	return ties[p.randomBelow(uint64(len(ties)))]
}

// weightedRandom picks one of the instances that satisfies matches, or returns nil if there is none.
// Each instance's probability is proportional to its credits multiplied by its weight.
func (p *picker) weightedRandom(instances []*Instance, matches func(*Instance) bool) *Instance {
	var total uint64
	for _, inst := range instances {
		if matches(inst) {
			total += inst.weightedCredits()
		}
	}
	at := p.randomBelow(max(total, 1))
	for _, inst := range instances {
		if !matches(inst) {
			continue
		}
		if at < inst.weightedCredits() {
			return inst
		}
		at -= inst.weightedCredits()
	}
	return nil
}

// isFree reports whether inst has the given priority and a free credit, and is not excluded or avoided.
func (p *picker) isFree(inst *Instance, prio priority) bool {
	return inst.priority == prio && inst.inFlight < inst.credits && inst != p.excluded &&
		(!p.avoidsFailing || !inst.failsRoute(p.route))
}

// isCandidate reports whether inst is free and has no penalty.
func (p *picker) isCandidate(inst *Instance, prio priority) bool {
	return p.isFree(inst, prio) && !p.history(inst).Penalized()
}

// history returns inst's results for the route of the current pick.
func (p *picker) history(inst *Instance) *outlier.History { return inst.History.Route(p.route) }

// reindex records a change in inst's credits or requests in flight.
func (p *picker) reindex(inst *Instance) {
	if inst.selectable {
		p.tiers[inst.priority].update(inst)
	}
}

// compared returns the instances of a priority among which a pick chooses: all of a small tier, and
// otherwise up to maxCompared of those with a free credit. The result is valid until the next call.
func (p *picker) compared(prio priority) []*Instance {
	t := &p.tiers[prio]
	if len(t.members) <= maxCompared {
		return t.members
	}
	n := len(t.free)
	if n <= maxCompared {
		return t.free
	}
	// The sample is evenly spaced, because neighbors often started together and have the same weight.
	start := int(p.randomBelow(uint64(n)))
	p.sample = p.sample[:0]
	for i := range maxCompared {
		p.sample = append(p.sample, t.free[(start+i*n/maxCompared)%n])
	}
	return p.sample
}
