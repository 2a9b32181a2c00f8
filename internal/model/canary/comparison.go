package canary

import (
	"maps"
	"slices"
)

const (
	// minWindow is the least number of requests that are scored together. At low traffic a window lasts
	// several seconds. Its end does not depend on which revision served the requests, or it would be biased.
	minWindow = 10
	// minContrary is the number of compared requests that a group needs to overrule a workload.
	minContrary = 100
	// soleCallerTicks is how long other callers have to appear before one workload decides alone.
	soleCallerTicks = 5
	// A group is active with minActivity requests in about the last activityTicks.
	minActivity, activityTicks = 10, 60
	// failingRate is the error rate from which a revision counts as failing.
	failingRate = 0.2
)

// recentRate is a revision's error rate over about 5 windows or 30 requests, whichever is more.
type recentRate struct{ requests, errors float64 }

func (r *recentRate) add(s *sample) {
	n := float64(s.size())
	keep := max(0.8, 1-n/30)
	r.requests, r.errors = r.requests*keep+n, r.errors*keep+float64(s.errors)
}

func (r *recentRate) rate() float64 { return r.errors / r.requests }

func (r *recentRate) failing() bool { return r.errors >= 3 && r.rate() >= failingRate }

// groupComparison compares the revisions as one group sees them.
type groupComparison struct {
	detector
	window                 pair
	reported               uint64  // the size of window at the last tick
	activity               float64 // requests, decayed over activityTicks
	recent, recentBaseline recentRate
	paired, pairedBaseline uint64 // requests in windows with both revisions
}

func (g *groupComparison) tick(firstSlow int) {
	r, b := &g.window.revision, &g.window.baseline
	size := r.size() + b.size()
	g.activity = g.activity*(1-1.0/activityTicks) + float64(size-g.reported)
	if g.reported = size; size < minWindow {
		return
	}
	g.recent.add(r)
	g.recentBaseline.add(b)
	if r.size() > 0 && b.size() > 0 {
		g.observe(&concurrent, &g.window, firstSlow)
		if !g.bothFailing() {
			g.paired, g.pairedBaseline = g.paired+r.size(), g.pairedBaseline+b.size()
		}
	}
	g.window, g.reported = pair{}, 0
}

func (g *groupComparison) compared() uint64 { return min(g.paired, g.pairedBaseline) }

// bothFailing is false if the baseline fails far more, so that a partial fix can be rolled out.
func (g *groupComparison) bothFailing() bool {
	return g.recent.failing() && g.recentBaseline.failing() && g.recentBaseline.rate() < 2*g.recent.rate()
}

// comparison evaluates each group separately and combines their findings.
type comparison struct {
	key    Key
	groups groups[groupComparison]
	total  pair
	ticks  int
	result Result
	// The compared requests at the last tick: of all groups, and of all but the largest workload.
	counted, countedWithoutLargest uint64
}

func (c *comparison) add(revision string, g Group, counts Counts) {
	switch revision {
	case c.key.Revision:
		c.groups.findOrAdd(g).window.revision.add(counts)
		c.total.revision.add(counts)
	case c.key.Baseline:
		c.groups.findOrAdd(g).window.baseline.add(counts)
		c.total.baseline.add(counts)
	}
}

func (c *comparison) tick(firstSlow int) {
	if c.result.Regression != "" {
		return
	}
	c.ticks++
	for _, g := range c.groups {
		g.tick(firstSlow)
	}
	c.count()
	if regressed, ok := c.quorum(func(g *groupComparison) bool { return g.level() == conclusive }); ok {
		c.conclude(regressed)
		return
	}
	_, c.result.BothFailing = c.quorum((*groupComparison).bothFailing)
	c.result.Undecided = c.undecided()
}

// isSoleCaller reports whether no other group sends enough requests to confirm or contradict a workload.
func (c *comparison) isSoleCaller(workload Group) bool {
	for name, g := range c.groups {
		if name != workload && g.activity >= min(minActivity, float64(c.ticks)/10) {
			return false
		}
	}
	return c.ticks >= soleCallerTicks
}

// quorum returns the groups that satisfy a condition, and whether they suffice for a decision: they are
// the gateways, several workloads, or the sole caller.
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
	return names, len(names) > 1 || len(names) == 1 && c.isSoleCaller(names[0])
}

// undecided reports whether some group sees signs of a regression and is not overruled. The gateways, or
// two other workloads, overrule a single workload.
func (c *comparison) undecided() bool {
	objecting, contrary := 0, 0
	for name, g := range c.groups {
		votes := 1
		if name == Gateways {
			votes = 2
		}
		if g.level() > none || g.bothFailing() && !c.result.BothFailing {
			objecting += votes
		} else if g.compared() >= minContrary && g.activity >= minActivity {
			contrary += votes
		}
	}
	return objecting > 1 || objecting == 1 && contrary < 2
}

// count advances Result.Compared. The largest workload counts only while it is the sole caller, so that
// it cannot pass a step with invented requests.
func (c *comparison) count() {
	var all, most uint64
	var largest Group
	for _, name := range slices.Sorted(maps.Keys(c.groups)) {
		n := c.groups[name].compared()
		if all += n; name != Gateways && n > most {
			most, largest = n, name
		}
	}
	if c.isSoleCaller(largest) {
		c.result.Compared += all - c.counted
	} else {
		c.result.Compared += all - most - c.countedWithoutLargest
	}
	c.countedWithoutLargest = all - most
	if c.ticks >= soleCallerTicks {
		c.counted = all
	} else {
		c.counted = all - most // the rest may count later
	}
}

// conclude records the regression that the groups found.
func (c *comparison) conclude(names []Group) {
	kind, _ := c.groups[names[0]].strongest()
	var period pair
	for _, name := range names {
		if k, f := c.groups[name].strongest(); k == kind {
			period.merge(&f.period)
		}
	}
	c.result = Result{Regression: kind, Revision: period.revision.summary(), Baseline: period.baseline.summary(), Compared: c.result.Compared}
}

func (c *comparison) current() Result {
	r := c.result
	if r.Regression == "" {
		r.Revision, r.Baseline = c.total.revision.summary(), c.total.baseline.summary()
	}
	return r
}
