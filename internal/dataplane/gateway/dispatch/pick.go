package dispatch

import "math/rand/v2"

// ignoreLoadFailureRate is the failure rate at which an instance is no longer preferred for its low
// load. An instance that fails quickly looks idle, and would otherwise attract more requests.
const ignoreLoadFailureRate = 0.1

// SetRandom replaces the source of the queue's random choices, to make a simulation repeatable.
func (q *Queue) SetRandom(source rand.Source) { q.random = rand.New(source) }

func (q *Queue) randomBelow(n uint64) uint64 {
	if q.random != nil {
		return q.random.Uint64N(n)
	}
	return rand.Uint64N(n)
}

// pick chooses an instance with a free credit, preferring healthy and local ones. It returns
// lastResort only if no other instance has a free credit.
func (q *Queue) pick(lastResort *Instance) *Instance {
	for prio := range priority(numPriorities) {
		if inst := q.pickAtPriority(prio, lastResort); inst != nil {
			return inst
		}
	}
	return lastResort
}

// pickAtPriority chooses an instance with the given priority and a free credit, by weight and load.
// It never chooses the excluded instance, and returns nil if there is no other.
func (q *Queue) pickAtPriority(prio priority, excluded *Instance) *Instance {
	// Start at random. With a fixed order, a periodic pattern of failing requests would reach the
	// same instance every time and make it look unhealthy.
	drawn, maxWeight := q.randomCandidate(prio)
	if drawn == nil {
		return nil
	}
	reduced := drawn.weight < maxWeight // if so, it gets only its share, however idle it is
	usable := drawn.isCandidate(prio, excluded) && (!reduced || drawn.inFlight < drawn.softLimit())
	if usable && (reduced || drawn.inFlight == 0) {
		return drawn
	}
	best := q.leastBusy(prio, maxWeight, excluded)
	if best == nil {
		return q.leastBusy(prio, 0, excluded)
	}
	if rec := q.histories[best.ID]; rec == nil || rec.FailureRate() < ignoreLoadFailureRate {
		return best
	}
	// Fast failures keep an instance idle, so its load would attract the next failure too. Keep
	// the first draw if possible: a second one would distort the shares.
	if usable {
		return drawn
	}
	return q.weightedRandom(func(inst *Instance) bool { return inst.weight == maxWeight && inst.isCandidate(prio, excluded) })
}

// randomCandidate returns a random instance with the given priority, regardless of load, or nil. It
// also returns the highest weight at that priority.
func (q *Queue) randomCandidate(prio priority) (drawn *Instance, maxWeight int) {
	if !q.uneven {
		drawn = q.selectable[q.randomBelow(uint64(len(q.selectable)))]
		return drawn, drawn.weight
	}
	for _, inst := range q.selectable {
		if inst.priority == prio {
			maxWeight = max(maxWeight, inst.weight)
		}
	}
	return q.weightedRandom(func(inst *Instance) bool { return inst.priority == prio }), maxWeight
}

// leastBusy returns the least loaded instance with the given priority, a free credit and at least
// minWeight, or nil. It skips the excluded instance and breaks ties at random.
func (q *Queue) leastBusy(prio priority, minWeight int, excluded *Instance) *Instance {
	ties := q.ties[:0]
	for _, inst := range q.selectable {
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

// weightedRandom picks a selectable instance that satisfies matches, or returns nil if there is none.
// Each instance's probability is proportional to its credits multiplied by its weight.
func (q *Queue) weightedRandom(matches func(*Instance) bool) *Instance {
	var total uint64
	for _, inst := range q.selectable {
		if matches(inst) {
			total += inst.weightedCredits()
		}
	}
	at := q.randomBelow(max(total, 1))
	for _, inst := range q.selectable {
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

// isCandidate reports whether inst has the given priority and a free credit, and is not excluded.
func (inst *Instance) isCandidate(prio priority, excluded *Instance) bool {
	return inst.priority == prio && inst.inFlight < inst.credits && inst != excluded
}
