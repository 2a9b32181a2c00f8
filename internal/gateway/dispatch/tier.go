package dispatch

import "math/bits"

// maxCompared is the number of instances that one pick compares. In a tier with more instances, a
// sample stands for all of them.
const maxCompared = 32

// tier indexes the selectable instances of one priority, so that a pick takes logarithmic time.
type tier struct {
	members   []*Instance // sorted by ID
	free      []*Instance // the members with a free credit, in no order
	maxWeight int
	// sums is a Fenwick tree over the members' weighted credits. Element i holds the sum for the
	// members from i&(i+1) to i.
	sums  []uint64
	total uint64
}

// tierEntry is an instance's place in its tier. It is valid while the instance is selectable.
type tierEntry struct {
	member   int    // index in members
	free     int    // index in free, or -1
	capacity uint64 // the weighted credits that sums includes
}

func (t *tier) reset() {
	clear(t.members)
	clear(t.free)
	*t = tier{members: t.members[:0], free: t.free[:0], sums: t.sums[:0]}
}

// add appends an instance in amortized constant time.
func (t *tier) add(inst *Instance) {
	i := len(t.members)
	inst.entry = tierEntry{member: i, free: -1, capacity: inst.weightedCredits()}
	sum := inst.entry.capacity
	for child := i - 1; child >= i&(i+1); child = child&(child+1) - 1 {
		sum += t.sums[child]
	}
	t.members, t.sums = append(t.members, inst), append(t.sums, sum)
	t.total, t.maxWeight = t.total+inst.entry.capacity, max(t.maxWeight, inst.weight)
	t.update(inst)
}

// update records a change in a member's credits or requests in flight.
func (t *tier) update(inst *Instance) {
	e := &inst.entry
	if change := inst.weightedCredits() - e.capacity; change != 0 { // a decrease wraps around
		for i := e.member; i < len(t.sums); i |= i + 1 {
			t.sums[i] += change
		}
		t.total, e.capacity = t.total+change, e.capacity+change
	}
	switch isFree := inst.inFlight < inst.credits; {
	case isFree && e.free < 0:
		e.free, t.free = len(t.free), append(t.free, inst)
	case !isFree && e.free >= 0:
		last := len(t.free) - 1
		t.free[e.free], t.free[last].entry.free = t.free[last], e.free
		t.free[last], e.free = nil, -1
		t.free = t.free[:last]
	}
}

// at returns the member that covers an offset, if the members' weighted credits are laid end to end.
// It returns nil if offset is not below total.
func (t *tier) at(offset uint64) *Instance {
	if offset >= t.total {
		return nil
	}
	n := 0 // members that end at or before the offset
	for step := 1 << bits.Len(uint(len(t.sums))); step > 0; step /= 2 {
		if next := n + step; next <= len(t.sums) && t.sums[next-1] <= offset {
			n, offset = next, offset-t.sums[next-1]
		}
	}
	return t.members[n]
}
