package dispatch

import (
	"cmp"
	"math/rand/v2"
)

// SetRandom replaces the source of the queue's random choices, to make a simulation repeatable.
func (q *Queue) SetRandom(source rand.Source) { q.random = rand.New(source) }

func (q *Queue) randomBelow(n uint64) uint64 {
	if q.random != nil {
		return q.random.Uint64N(n)
	}
	return rand.Uint64N(n)
}

// pick chooses an instance with a free credit, preferring healthy and local ones. Apart from their
// trickle, penalized instances are chosen only if no other has a free credit. lastResort comes after
// them.
func (q *Queue) pick(lastResort *Instance) *Instance {
	for prio := range priority(numPriorities) {
		if inst := q.pickAtPriority(prio, lastResort); inst != nil {
			return inst
		}
	}
	for prio := range priority(numPriorities) {
		if inst := q.weightedRandom(q.compared(prio), func(inst *Instance) bool { return inst.isFree(prio, lastResort) }); inst != nil {
			return inst
		}
	}
	return lastResort
}

// pickAtPriority chooses an instance with the given priority and a free credit, by weight and load.
// It never chooses the excluded instance, and returns nil if there is no other without a penalty.
func (q *Queue) pickAtPriority(prio priority, excluded *Instance) *Instance {
	// Start at random. With a fixed order, a periodic pattern of failing requests would reach the
	// same instance every time and make it look unhealthy.
	drawn, maxWeight := q.randomCandidate(prio)
	if drawn == nil {
		return nil
	}
	if drawn.History.Penalized() {
		if drawn.isFree(prio, excluded) && drawn.History.Admit() {
			return drawn
		}
		drawn = q.substitute(drawn)
	}
	reduced := drawn.weight < maxWeight // if so, it gets only its share, however idle it is
	usable := drawn.isCandidate(prio, excluded) && (!reduced || drawn.inFlight < drawn.softLimit())
	if usable && (reduced || drawn.inFlight == 0) {
		return drawn
	}
	compared := q.compared(prio)
	best := q.leastBusy(compared, prio, maxWeight, excluded)
	if usable && (best == nil || drawn.lessBusy(best)) { // a sample may omit it
		return drawn
	}
	if best == nil {
		return q.leastBusy(compared, prio, 0, excluded)
	}
	if !best.History.FailedRecently() {
		return best
	}
	// Fast failures keep an instance idle, so its load would attract the next failure too. Keep
	// the first draw if possible: a second one would distort the shares.
	if usable {
		return drawn
	}
	return q.weightedRandom(compared, func(inst *Instance) bool { return inst.weight == maxWeight && inst.isCandidate(prio, excluded) })
}

// substitute draws an instance of the same revision and priority to take a penalized instance's place.
// It returns penalized if there is none.
func (q *Queue) substitute(penalized *Instance) *Instance {
	return cmp.Or(q.weightedRandom(q.compared(penalized.priority), func(inst *Instance) bool {
		return inst.Revision == penalized.Revision && !inst.History.Penalized()
	}), penalized)
}

// randomCandidate returns a random instance with the given priority, regardless of load, or nil. It
// also returns the highest weight at that priority.
func (q *Queue) randomCandidate(prio priority) (drawn *Instance, maxWeight int) {
	if !q.uneven {
		drawn = q.selectable[q.randomBelow(uint64(len(q.selectable)))]
		return drawn, drawn.weight
	}
	t := &q.tiers[prio]
	return t.at(q.randomBelow(max(t.total, 1))), t.maxWeight
}

// leastBusy returns the least loaded of the instances with the given priority, a free credit and at
// least minWeight, or nil. It skips the excluded instance and breaks ties at random.
func (q *Queue) leastBusy(instances []*Instance, prio priority, minWeight int, excluded *Instance) *Instance {
	ties := q.ties[:0]
	for _, inst := range instances {
		switch {
		case !inst.isCandidate(prio, excluded) || inst.weight < minWeight:
		case len(ties) == 0 || inst.lessBusy(ties[0]):
			ties = append(ties[:0], inst)
		case !ties[0].lessBusy(inst):
			ties = append(ties, inst)
		}
	}
	if q.ties = ties; len(ties) == 0 {
		return nil
	}
	return ties[q.randomBelow(uint64(len(ties)))]
}

// weightedRandom picks one of the instances that satisfies matches, or returns nil if there is none.
// Each instance's probability is proportional to its credits multiplied by its weight.
func (q *Queue) weightedRandom(instances []*Instance, matches func(*Instance) bool) *Instance {
	var total uint64
	for _, inst := range instances {
		if matches(inst) {
			total += inst.weightedCredits()
		}
	}
	at := q.randomBelow(max(total, 1))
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

// isFree reports whether inst has the given priority and a free credit, and is not excluded.
func (inst *Instance) isFree(prio priority, excluded *Instance) bool {
	return inst.priority == prio && inst.inFlight < inst.credits && inst != excluded
}

// isCandidate reports whether inst is free and has no penalty.
func (inst *Instance) isCandidate(prio priority, excluded *Instance) bool {
	return inst.isFree(prio, excluded) && !inst.History.Penalized()
}
