package lease

import "math/rand/v2"

// loadBlindRate is the recent failure rate from which an instance's low load is ignored.
const loadBlindRate = 0.1

// SetRandom replaces the source of the queue's random choices, to make a simulation repeatable.
func (q *Queue) SetRandom(source rand.Source) { q.random = rand.New(source) }

func (q *Queue) randomBelow(n uint64) uint64 {
	if q.random != nil {
		return q.random.Uint64N(n)
	}
	return rand.Uint64N(n)
}

// pick chooses an instance with a free credit, from the best rank that has one. It returns avoid
// only if no other instance has a free credit.
//
// No choice follows a fixed order. If it did, a periodic pattern of failing requests would reach
// the same instance every time and get it ejected.
func (q *Queue) pick(avoid *Instance) *Instance {
	for r := range rank(ranks) {
		in := q.pickByLoad(r, avoid)
		if in == nil {
			continue
		}
		// Fast failures keep an instance idle, so its load would attract the next failure too.
		if rec := q.records[in.ID]; rec != nil && rec.rate() >= loadBlindRate {
			return q.draw(func(in *Instance) bool { return in.available(r, avoid) })
		}
		return in
	}
	return avoid
}

// pickByLoad returns the least busy instance of a rank, or nil if none is available. An instance
// with reduced weight gets only its share of the requests, however idle it is.
func (q *Queue) pickByLoad(r rank, avoid *Instance) *Instance {
	if !q.uneven {
		// No instance is less busy than an idle one, which usually saves the scan.
		if in := q.open[q.randomBelow(uint64(len(q.open)))]; in.inUse == 0 && in.available(r, avoid) {
			return in
		}
		return q.leastBusy(r, 0, avoid)
	}
	highest := 0
	for _, in := range q.open {
		if in.rank == r {
			highest = max(highest, in.weight)
		}
	}
	in := q.draw(func(in *Instance) bool { return in.rank == r })
	if in != nil && in.weight < highest && in.inUse < in.most() && in.available(r, avoid) {
		return in
	}
	if in = q.leastBusy(r, highest, avoid); in != nil {
		return in
	}
	return q.leastBusy(r, 0, avoid)
}

// leastBusy returns the least busy available instance of at least minWeight. Ties are broken at
// random.
func (q *Queue) leastBusy(r rank, minWeight int, avoid *Instance) *Instance {
	ties := q.ties[:0]
	for _, in := range q.open {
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

// draw returns a matching open instance at random, in proportion to its share, or nil.
func (q *Queue) draw(matches func(*Instance) bool) *Instance {
	var total uint64
	for _, in := range q.open {
		if matches(in) {
			total += in.share()
		}
	}
	at := q.randomBelow(max(total, 1))
	for _, in := range q.open {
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

func (in *Instance) available(r rank, avoid *Instance) bool {
	return in.rank == r && in.inUse < in.owned && in != avoid
}
