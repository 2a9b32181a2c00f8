package outlier

import (
	"iter"
	"sync/atomic"
	"time"

	"github.com/fairlead-platform/fairlead/view"
)

const (
	// Evaluations that results trigger are at least minInterval apart, and further for large services.
	minInterval         = 20 * time.Millisecond
	intervalPerInstance = time.Millisecond

	// A penalized instance is due a request after firstTrial, and then at doubling intervals. With a tick
	// every second, the longest interval is 4 s.
	firstTrial   = 500 * time.Millisecond
	longestTrial = 3500 * time.Millisecond
	// idleExpiry ends the penalty of an instance that has had no requests.
	idleExpiry = time.Minute
	// weightedIdleExpiry replaces it under Policy.Weighted, where requests are never forced.
	weightedIdleExpiry = 10 * time.Minute
)

// Detector penalizes the instances of one service that are slower or fail more than their peers. The
// zero value is ready to use. Calls to Evaluate must not overlap. The other methods are safe for
// concurrent use.
//
// The caller records each result, and calls Evaluate when that is requested and [Detector.Due]. Once
// a second, it calls [Detector.Tick], [Detector.RecordOverdue] for each busy instance, and Evaluate.
type Detector struct {
	// clock advances with each tick and each bad result. It orders the results of different instances
	// without the cost of reading the time for every request.
	clock       atomic.Uint32
	active      atomic.Bool  // there are new results or penalized instances
	unconfirmed atomic.Bool  // a penalty lacks only concurrent results from the instance's peers
	dueAt       atomic.Int64 // the earliest uptime for an evaluation that a result triggers
	penalties   atomic.Uint64
}

// RecordSuccess adds a successful request, and reports whether an evaluation could change a penalty.
// latency is the time to first byte, or zero if that is unknown.
func (d *Detector) RecordSuccess(h *History, latency time.Duration) (evaluate bool) {
	return d.record(h, levelOf(latency))
}

// RecordFailure is like [Detector.RecordSuccess] for a failed request.
func (d *Detector) RecordFailure(h *History) (evaluate bool) {
	h.cleanAfter.Store(h.count.Load() + failureMemory)
	return d.record(h, failure)
}

// RecordUnanswered is like [Detector.RecordFailure] for a request that has had no response for age. It
// counts only if that is slow.
func (d *Detector) RecordUnanswered(h *History, age time.Duration) (evaluate bool) {
	return h.isSlow(age) && d.RecordFailure(h)
}

func (d *Detector) record(h *History, l level) (evaluate bool) {
	if !d.active.Load() {
		d.active.Store(true)
	}
	threshold := h.slowAbove()
	if l > threshold {
		n := h.add(newSample(d.clock.Add(1), l))
		return !h.Penalized() && h.at(n-1).level() > threshold && h.at(n-2).level() > threshold
	}
	h.add(newSample(d.clock.Load(), l))
	if h.Penalized() {
		h.skips.Store(0) // it may have recovered, so send the next request too
		return true
	}
	return d.unconfirmed.Load()
}

// Due reports whether enough time has passed since the last evaluation for a result to trigger another.
func (d *Detector) Due(uptime time.Duration) bool { return int64(uptime) >= d.dueAt.Load() }

// Tick separates the results recorded so far from later ones.
func (d *Detector) Tick() { d.clock.Add(1) }

// Penalties returns the number of penalties imposed so far.
func (d *Detector) Penalties() uint64 { return d.penalties.Load() }

// Member is an instance in rotation.
type Member struct {
	History *History
	Group   Group
	// Ejected is set if the client has ejected the instance, which counts toward the limit on penalties.
	Ejected bool
	// FailsRoute, if set, reports whether the client already avoids the instance for a route. That counts like Ejected.
	FailsRoute func(name string) bool
}

// Group identifies instances that are compared with each other.
type Group struct {
	Revision string
	// Tier separates instances that the client does not treat alike, such as local and remote ones.
	Tier int
}

// Policy configures an evaluation.
type Policy struct {
	Slow view.SlowThreshold
	// Disabled ends all penalties. Overdue requests are still reported.
	Disabled bool
	// Weighted is set for a client that follows [History.WeightFactor] instead of calling Admit. It learns
	// of a relapse late, so a penalty ends only when all recent results are good.
	Weighted bool
}

// Evaluate starts and ends penalties, and reports whether the set of penalized instances changed. At
// most half of each group is penalized or ejected, for any one route.
func (d *Detector) Evaluate(members iter.Seq[Member], policy Policy, uptime time.Duration) (changed bool) {
	if !d.active.Swap(false) {
		return false
	}
	type key struct {
		Group
		route string
	}
	groups, size := map[key]*comparison{}, 0
	add := func(k key, h *History, ejected bool) {
		c := groups[k]
		if c == nil {
			c = &comparison{clock: d.clock.Load(), weighted: policy.Weighted}
			groups[k] = c
		}
		if h.Penalized() {
			d.active.Store(true)
		}
		if size++; ejected {
			c.ejected++
		} else {
			c.members = append(c.members, h)
		}
	}
	for m := range members {
		if add(key{Group: m.Group}, m.History, m.Ejected); m.Ejected {
			continue
		}
		m.History.expireRoutes(uptime)
		for name, h := range m.History.routeMap() {
			add(key{m.Group, name}, h, m.FailsRoute != nil && m.FailsRoute(name))
		}
	}
	for k, c := range groups {
		if whole := groups[key{Group: k.Group}]; c != whole {
			c.absent, c.ejected = len(whole.members)-len(c.members)-c.ejected, c.ejected+whole.ejected
		}
	}
	d.dueAt.Store(int64(uptime + max(minInterval, time.Duration(size)*intervalPerInstance)))
	unconfirmed := false
	for _, c := range groups {
		for i, penalty := range c.evaluate(policy, uptime) {
			changed = d.apply(c.members[i], penalty, uptime) || changed
		}
		unconfirmed = unconfirmed || c.unconfirmed
	}
	d.unconfirmed.Store(unconfirmed)
	return changed
}

// apply sets an instance's penalty and schedules its trickle. It reports whether a penalty started or
// ended.
func (d *Detector) apply(h *History, penalty Penalty, uptime time.Duration) (changed bool) {
	before := h.Penalty()
	switch {
	case penalty == None:
	case before == None:
		d.penalties.Add(1)
		d.active.Store(true)
		h.skips.Store(trickleInterval)
		h.trialInterval, h.trialAt = firstTrial, uptime+firstTrial
	case uptime >= h.trialAt:
		h.skips.Store(0)
		h.trialInterval = min(2*h.trialInterval, longestTrial)
		h.trialAt = uptime + h.trialInterval
	}
	if penalty != before {
		h.penalty.Store(uint32(penalty))
	}
	return (penalty == None) != (before == None)
}
