package canary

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
	switch revision {
	case c.key.Revision:
		c.groups.findOrAdd(name).addRevision(counts)
	case c.key.Baseline:
		c.groups.findOrAdd(name).addBaseline(counts)
	}
}

func (c *comparison) tick(firstSlow int, http bool) {
	if c.result.Regression != "" {
		return
	}
	c.ticks++
	fresh := c.tickGroups(firstSlow, http)
	c.count()
	regressed, agreed := c.quorum((*groupComparison).conclusive)
	if fresh && (agreed || c.decidesAlone(regressed, c.reliesOnRevision)) {
		c.conclude(regressed)
		return
	}
	c.describeDoubts()
}

// tickGroups reports whether any group has had requests.
func (c *comparison) tickGroups(firstSlow int, http bool) (fresh bool) {
	_, works := c.quorum((*groupComparison).mostlySucceeds)
	for name, g := range c.groups {
		// Among many callers, a few will have called only an instance or zone that has just failed.
		g.worksForOthers = works && name != Gateways
		g.silence.worked = g.silence.worked || g.worksForOthers
		g.allowSlower, g.strictness = c.options.AllowSlower, c.strictness
		g.mix.hidesRejections = http && name != Gateways && g.reportsOnlyLoad()
		g.tick(latencyTest{firstSlow, c.options.WarmingUp})
		fresh = fresh || g.fresh
	}
	return fresh
}

// describeDoubts updates a result that has no regression.
func (c *comparison) describeDoubts() {
	_, c.result.BothFailing = c.quorum((*groupComparison).bothFailing)
	_, c.result.Slower = c.quorum((*groupComparison).slower)
	_, c.result.Rejecting = c.quorum((*groupComparison).rejecting)
	c.result.BaselineUnfit = c.baselineUnfit()
	convinced, _ := c.quorum(func(g *groupComparison) bool { return g.convinced })
	c.result.Undecided = len(convinced) > 0 || c.undecided()
	c.result.Dissenter = string(c.dissenter(convinced))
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
	r.Compared += c.comparedApart
	if r.Regression == "" {
		var total pair
		for _, g := range c.groups {
			total.merge(&g.total)
		}
		r.Revision, r.Baseline = total.revision.summary(), total.baseline.summary()
	}
	return r
}
