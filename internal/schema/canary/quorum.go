package canary

import (
	"maps"
	"slices"
)

// This file weighs the groups against each other. Only gateways are trusted, so one workload can neither fail nor pass
// a revision while others have a say.

const (
	// minContrary is the number of compared requests that a group needs to overrule a workload.
	minContrary = 100
	// soleCallerTicks is how long other callers have to appear before one workload decides alone.
	soleCallerTicks = 5
	// currentTicks is how long a group is a current caller after its last request. It is also how long
	// current callers have to reach the revision before one workload can reject it.
	currentTicks = 60
	// minWitnessed is how often the other groups must call each revision before the largest workload counts.
	minWitnessed = 3
)

// reliesOnRevision reports whether a group keeps another from rejecting the revision alone. It must be a
// current caller that the revision has served, or that has had too little time to try it.
func (c *comparison) reliesOnRevision(g *groupComparison) bool {
	yetToTry := c.ticks < currentTicks && g.total.revision.size() < minWitnessed
	return g.current() && (g.served || yetToTry)
}

// dissenter returns the only convinced group, if that is a workload and the service has other callers.
func (c *comparison) dissenter(convinced []Group) Group {
	if len(convinced) != 1 || convinced[0] == Gateways || !c.anyOther(convinced[0], (*groupComparison).current) {
		return ""
	}
	return convinced[0]
}

// decidesAlone reports whether names is a single group, and no other one has a say.
func (c *comparison) decidesAlone(names []Group, hasSay func(*groupComparison) bool) bool {
	return len(names) == 1 && c.ticks >= soleCallerTicks && !c.anyOther(names[0], hasSay)
}

// anyOther reports whether a group other than the given one satisfies a condition.
func (c *comparison) anyOther(than Group, condition func(*groupComparison) bool) bool {
	for name, g := range c.groups {
		if name != than && condition(g) {
			return true
		}
	}
	return false
}

// quorum returns the groups that satisfy a condition, and whether they suffice for a decision: they are
// the gateways, several workloads, or the only current caller.
func (c *comparison) quorum(condition func(*groupComparison) bool) (names []Group, ok bool) {
	for name, g := range c.groups {
		if condition(g) {
			names = append(names, name)
		}
	}
	if slices.Contains(names, Gateways) {
		return []Group{Gateways}, true
	}
	slices.Sort(names)
	return names, len(names) > 1 || c.decidesAlone(names, (*groupComparison).current)
}

// undecided reports whether some group sees signs of a regression and is not overruled. The gateways, or
// two other workloads, overrule a single workload's weak signs.
func (c *comparison) undecided() bool {
	objecting, contrary := 0, 0
	for name, g := range c.groups {
		votes := 1
		if name == Gateways {
			votes = 2
		}
		seesOutageAlone := g.bothFailing() && !c.result.BothFailing && c.strictness == 0
		switch {
		case g.hasSigns(), seesOutageAlone:
			objecting += votes
		case g.compared() >= minContrary && g.activity >= minActivity:
			contrary += votes
		}
	}
	overruled := objecting == 1 && contrary >= 2
	return objecting > 0 && !overruled
}

// count advances Result.Compared. The largest workload's requests are withheld until it is credible.
func (c *comparison) count() {
	var all, most uint64
	var largest Group
	for _, name := range slices.Sorted(maps.Keys(c.groups)) {
		n := c.groups[name].compared()
		all += n
		if name != Gateways && n > most {
			most, largest = n, name
		}
	}
	if most > c.countedLargest && c.credible(largest) {
		c.countedLargest = most
	}
	c.result.Compared = all - most + c.countedLargest
}

// credible reports whether a workload's successes may pass a step. The other groups must not see the
// revision fail, and must either have called both revisions or hardly call the service.
func (c *comparison) credible(workload Group) bool {
	var rest table
	quiet := true
	for name, g := range c.groups {
		if name == workload {
			continue
		}
		r, b := &g.total.revision, &g.total.baseline
		unanswered := g.silence.revision.timed
		own := table{float64(r.errors + unanswered), float64(r.size()), float64(b.errors), float64(b.size())}
		if rate, baselineRate := own.rates(); rate >= failingRate/4 && rate > 2*baselineRate {
			return false
		}
		rest.total, rest.baselineTotal = rest.total+own.total, rest.baselineTotal+own.baselineTotal
		quiet = quiet && g.activity < min(minActivity, float64(c.ticks)/10)
	}
	alone := quiet && c.ticks >= soleCallerTicks
	return alone || min(rest.total, rest.baselineTotal) >= minWitnessed
}
