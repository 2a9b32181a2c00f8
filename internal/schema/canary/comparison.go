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
	// currentTicks is how long a group is a current caller after its last request. It is also how long
	// current callers have to reach the revision before one workload can reject it.
	currentTicks = 60
	// minWitnessed is how often the other groups must call each revision before the largest workload counts.
	minWitnessed = 3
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
	window, total          pair
	reported               uint64  // the size of total at the last tick
	fresh                  bool    // the last tick had requests
	activity               float64 // requests, decayed over activityTicks
	currentFor             int     // ticks until the group is no longer a current caller
	served                 bool    // the revision has served one of its requests
	recent, recentBaseline recentRate
	paired, pairedBaseline uint64 // requests in windows with both revisions
	trend                  trend
	mix                    mix
	allowSlower            bool
	silence                silence
	silent                 Regression // what silence establishes
	hangs                  bool       // the revision answers nothing, whatever the baseline does
	// convinced is set by significant evidence of a regression. Only the group's own later requests to the
	// revision clear it.
	convinced bool
}

func (g *groupComparison) tick(test latencyTest) {
	size := g.total.revision.size() + g.total.baseline.size()
	g.activity = g.activity*(1-1.0/activityTicks) + float64(size-g.reported)
	g.fresh, g.reported = size > g.reported, size
	g.currentFor--
	g.silence.tick()
	g.silent, g.hangs = g.silence.regression(test.firstSlow), g.silence.hangs(test.firstSlow)
	if g.window.revision.size()+g.window.baseline.size() >= minWindow {
		g.endWindow(test)
	}
	if g.conclusive() || g.trend.significant(g.strictness) {
		g.convinced = true
	} else if !g.hasSigns() && g.total.revision.size() >= minSuspectRequests {
		g.convinced = false
	}
}

func (g *groupComparison) endWindow(test latencyTest) {
	r, b := &g.window.revision, &g.window.baseline
	g.recent.add(r)
	g.recentBaseline.add(b)
	if !g.bothFailing() {
		g.trend.add(&g.window)
	}
	if r.size() > 0 && b.size() > 0 {
		g.rejectionsFail = g.mix.baselineRejectsMore()
		g.observe(&concurrent, &g.window, test.given(g.mix.differs()))
		if !g.bothFailing() {
			g.paired, g.pairedBaseline = g.paired+r.size(), g.pairedBaseline+b.size()
		}
	}
	g.mix.fade(min(r.size(), b.size()))
	g.window = pair{}
}

func (g *groupComparison) conclusive() bool {
	kind, _ := g.finding()
	return kind != ""
}

func (g *groupComparison) hasSigns() bool {
	slow := g.latency.level > none && !g.allowSlower
	// Among many routes, some would always be leaning.
	leaning := g.strictness == 0 && g.trend.leaning() || g.strictness > 0 && g.trend.significant(g.strictness/2)
	return g.errors.level > none || slow || g.silent != "" || g.hangs || leaning || g.rejecting()
}

func (g *groupComparison) current() bool { return g.currentFor > 0 }

func (g *groupComparison) slower() bool { return g.latency.level == conclusive }

func (g *groupComparison) rejecting() bool {
	return g.mix.revisionRejects(rejectionMargin, g.strictness)
}

func (g *groupComparison) baselineUnfit() bool { return g.mix.baselineUnfit() == conclusive }

// finding returns the regression that the group has found, if any, and the requests that show it. There is
// none while the baseline may be unable to serve the same requests.
func (g *groupComparison) finding() (Regression, *pair) {
	switch {
	case g.mix.baselineUnfit() > none, g.mix.baselineUnproven():
	case g.errors.level == conclusive:
		return ErrorRate, &g.errors.period
	case g.silent != "":
		return g.silent, &g.silence.pair
	case g.slower() && !g.allowSlower:
		return Latency, &g.latency.period
	}
	return "", nil
}

func (g *groupComparison) compared() uint64 { return min(g.paired, g.pairedBaseline) }

// bothFailing is false if the baseline fails far more, so that a partial fix can be rolled out.
func (g *groupComparison) bothFailing() bool {
	return g.recent.failing() && g.recentBaseline.failing() && g.recentBaseline.rate() < 2*g.recent.rate()
}

// comparison evaluates each group separately and combines their findings.
type comparison struct {
	key     Key
	options Options
	groups  groups[groupComparison]
	ticks   int
	result  Result
	// countedLargest is the part of result.Compared that comes from the largest workload.
	countedLargest uint64

	// These apply to a service with routes, and to its routes.
	strictness    float64
	held          groups[pair] // the requests of this tick
	split         split
	comparedApart uint64 // the requests compared on the routes that are not pooled
	credited      uint64 // a route's Compared when it was last pooled or left out
}

// newComparison starts a comparison. It takes over the service's current callers, the revision's
// unanswered requests, and a suspicion that one workload has raised alone.
func newComparison(key Key, past map[string]groups[history], w *watch, now int) *comparison {
	c := &comparison{key: key, groups: groups[groupComparison]{}, held: groups[pair]{}}
	for revision, callers := range past {
		for name, h := range callers {
			if left := h.calledAt + currentTicks - now; name != Relayed && left > 0 {
				g := c.groups.findOrAdd(name)
				g.currentFor = max(g.currentFor, left)
				g.served = g.served || revision == key.Revision && h.requests > h.errors
			}
		}
	}
	if w == nil || !w.raised {
		return c
	}
	for name, watched := range w.groups {
		if name != Relayed {
			g := c.groups.findOrAdd(name)
			g.convinced = watched.alone && severity(watched.suspicion()) > severity(ClientErrors)
			g.silence.revision.add(Counts{Latency: watched.silence.revision.histogram()})
			g.silence.worked = watched.silence.worked
		}
	}
	return c
}

func (c *comparison) add(revision string, name Group, counts Counts) {
	var x sample
	x.add(counts)
	switch revision {
	case c.key.Revision:
		g := c.groups.findOrAdd(name)
		g.window.revision.merge(&x)
		g.total.revision.merge(&x)
		g.mix.revision.add(&x)
		g.silence.addRevision(counts)
		g.currentFor, g.served = currentTicks, g.served || x.requests > x.errors
	case c.key.Baseline:
		g := c.groups.findOrAdd(name)
		g.window.baseline.merge(&x)
		g.total.baseline.merge(&x)
		g.mix.baseline.add(&x)
		g.silence.addBaseline(counts)
		g.currentFor = currentTicks
	}
}

func (c *comparison) tick(firstSlow int, http bool) {
	if c.result.Regression != "" {
		return
	}
	c.ticks++
	fresh := false
	_, works := c.quorum(func(g *groupComparison) bool { return g.total.revision.requests > 2*g.total.revision.errors })
	for name, g := range c.groups {
		// Among many callers, a few will have called only an instance or zone that has just failed.
		g.worksForOthers = works && name != Gateways
		g.silence.worked = g.silence.worked || g.worksForOthers
		g.allowSlower, g.strictness = c.options.AllowSlower, c.strictness
		g.mix.hidesRejections = http && name != Gateways && g.total.baseline.timed+g.total.baseline.clientErrors == 0
		g.tick(latencyTest{firstSlow, c.options.WarmingUp})
		fresh = fresh || g.fresh
	}
	c.count()
	if regressed, ok := c.quorum((*groupComparison).conclusive); fresh && (ok || c.decidesAlone(regressed, c.reliesOnRevision)) {
		c.conclude(regressed)
		return
	}
	_, c.result.BothFailing = c.quorum((*groupComparison).bothFailing)
	_, c.result.Slower = c.quorum((*groupComparison).slower)
	_, c.result.Rejecting = c.quorum((*groupComparison).rejecting)
	c.result.BaselineUnfit = c.baselineUnfit()
	convinced, _ := c.quorum(func(g *groupComparison) bool { return g.convinced })
	c.result.Undecided, c.result.Dissenter = len(convinced) > 0 || c.undecided(), ""
	if len(convinced) == 1 && convinced[0] != Gateways && c.anyOther(convinced[0], (*groupComparison).current) {
		c.result.Dissenter = string(convinced[0])
	}
}

// baselineUnfit reports whether the baseline cannot serve the current requests. One workload may be the only
// caller of a new endpoint, so it suffices unless another group sees signs of a regression.
func (c *comparison) baselineUnfit() bool {
	names, ok := c.quorum((*groupComparison).baselineUnfit)
	if ok || len(names) == 0 || c.ticks < soleCallerTicks {
		return ok
	}
	objecting, _ := c.quorum(func(g *groupComparison) bool { return g.hasSigns() && !g.baselineUnfit() })
	return len(objecting) == 0
}

// reliesOnRevision reports whether a group keeps another from rejecting the revision alone. It must be a
// current caller that the revision has served, or that has had too little time to try it.
func (c *comparison) reliesOnRevision(g *groupComparison) bool {
	return g.current() && (g.served || c.ticks < currentTicks && g.total.revision.size() < minWitnessed)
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
		if g.hasSigns() || g.bothFailing() && !c.result.BothFailing && c.strictness == 0 {
			objecting += votes
		} else if g.compared() >= minContrary && g.activity >= minActivity {
			contrary += votes
		}
	}
	return objecting > 1 || objecting == 1 && contrary < 2
}

// count advances Result.Compared. The largest workload's requests are withheld until it is credible.
func (c *comparison) count() {
	var all, most uint64
	var largest Group
	for _, name := range slices.Sorted(maps.Keys(c.groups)) {
		n := c.groups[name].compared()
		if all += n; name != Gateways && n > most {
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
	return quiet && c.ticks >= soleCallerTicks || min(rest.total, rest.baselineTotal) >= minWitnessed
}

// conclude records the regression that the groups found.
func (c *comparison) conclude(names []Group) {
	kind, _ := c.groups[names[0]].finding()
	var period pair
	for _, name := range names {
		if k, requests := c.groups[name].finding(); k == kind {
			period.merge(requests)
		}
	}
	c.result = Result{Regression: kind, Revision: period.revision.summary(), Baseline: period.baseline.summary(), Compared: c.result.Compared}
}

func (c *comparison) current() Result {
	r := c.result
	if r.Compared += c.comparedApart; r.Regression == "" {
		var total pair
		for _, g := range c.groups {
			total.merge(&g.total)
		}
		r.Revision, r.Baseline = total.revision.summary(), total.baseline.summary()
	}
	return r
}
