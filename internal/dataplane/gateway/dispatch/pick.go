package dispatch

import "math/rand/v2"

// loadBlindRate is the failure rate at which picks stop preferring an instance for its low load. An
// instance that fails quickly looks idle, and would otherwise attract more requests.
const loadBlindRate = 0.1

// SetRandom replaces the source of the queue's random choices, to make a simulation repeatable.
func (q *Queue) SetRandom(source rand.Source) { q.random = rand.New(source) }

func (q *Queue) randomBelow(n uint64) uint64 {
	if q.random != nil {
		return q.random.Uint64N(n)
	}
	return rand.Uint64N(n)
}

// pick chooses an instance with spare capacity, preferring healthy and local ones. It returns avoid
// only if no other has capacity. Choices are random: with a fixed order, a periodic pattern of
// failing requests would reach the same instance every time and make it look unhealthy.
func (q *Queue) pick(avoid *Instance) *Instance {
	for r := range rank(numRanks) {
		if in := q.pickInRank(r, avoid); in != nil {
			return in
		}
	}
	return avoid
}

// pickInRank chooses a random instance of priority r other than avoid or, if that one is busy, the
// least busy one. An instance with reduced weight gets only its share of the requests, however idle
// it is. The result is nil if no instance of that priority has spare capacity.
func (q *Queue) pickInRank(r rank, avoid *Instance) *Instance {
	drawn, highest := q.candidate(r)
	if drawn == nil {
		return nil
	}
	reduced := drawn.weight < highest
	usable := drawn.available(r, avoid) && (!reduced || drawn.inUse < drawn.maxPermits())
	if usable && (reduced || drawn.inUse == 0) {
		return drawn
	}
	best := q.leastBusy(r, highest, avoid)
	if best == nil {
		return q.leastBusy(r, 0, avoid)
	}
	if rec := q.records[best.ID]; rec == nil || rec.FailureRate() < loadBlindRate {
		return best
	}
	// Fast failures keep an instance idle, so its load would attract the next failure too. Keep
	// the first draw if possible: a second one would distort the shares.
	if usable {
		return drawn
	}
	return q.draw(func(in *Instance) bool { return in.weight == highest && in.available(r, avoid) })
}

// candidate draws a random instance of priority r, regardless of load. It also returns the highest
// weight among the instances of that priority.
func (q *Queue) candidate(r rank) (drawn *Instance, highest int) {
	if !q.uneven {
		drawn = q.selectable[q.randomBelow(uint64(len(q.selectable)))]
		return drawn, drawn.weight
	}
	for _, in := range q.selectable {
		if in.rank == r {
			highest = max(highest, in.weight)
		}
	}
	return q.draw(func(in *Instance) bool { return in.rank == r }), highest
}

// leastBusy returns the least loaded instance, other than avoid, that has priority r, spare capacity
// and a weight of at least minWeight. It breaks ties at random, and may return nil.
func (q *Queue) leastBusy(r rank, minWeight int, avoid *Instance) *Instance {
	ties := q.ties[:0]
	for _, in := range q.selectable {
		switch {
		case !in.available(r, avoid) || in.weight < minWeight:
		case len(ties) == 0 || in.lessBusy(ties[0]):
			ties = append(ties[:0], in)
		case !ties[0].lessBusy(in):
			ties = append(ties, in)
		}
	}
	if q.ties = ties; len(ties) == 0 {
		return nil
	}
	return ties[q.randomBelow(uint64(len(ties)))]
}

// draw picks a matching selectable instance at random, by capacity times weight, or returns nil.
func (q *Queue) draw(matches func(*Instance) bool) *Instance {
	var total uint64
	for _, in := range q.selectable {
		if matches(in) {
			total += in.share()
		}
	}
	at := q.randomBelow(max(total, 1))
	for _, in := range q.selectable {
		if !matches(in) {
			continue
		}
		if at < in.share() {
			return in
		}
		at -= in.share()
	}
	return nil
}

// available reports whether in has selection priority r, has spare capacity, and is not avoid.
func (in *Instance) available(r rank, avoid *Instance) bool {
	return in.rank == r && in.inUse < in.owned && in != avoid
}
