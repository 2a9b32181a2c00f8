package canary

const (
	// minWindow is the least number of requests that are scored together. At low traffic a window lasts
	// several seconds. Its end does not depend on which revision served the requests, or it would be biased.
	minWindow = 10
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
	switch {
	case g.conclusive(), g.trend.significant(g.strictness):
		g.convinced = true
	case !g.hasSigns() && g.total.revision.size() >= minSuspectRequests:
		g.convinced = false
	}
}

func (g *groupComparison) addRevision(counts Counts) {
	var x sample
	x.add(counts)
	g.window.revision.merge(&x)
	g.total.revision.merge(&x)
	g.mix.revision.add(&x)
	g.silence.addRevision(counts)
	g.currentFor = currentTicks
	g.served = g.served || x.requests > x.errors
}

func (g *groupComparison) addBaseline(counts Counts) {
	var x sample
	x.add(counts)
	g.window.baseline.merge(&x)
	g.total.baseline.merge(&x)
	g.mix.baseline.add(&x)
	g.silence.addBaseline(counts)
	g.currentFor = currentTicks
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
	failing := g.errors.level > none || g.leaning()
	unanswered := g.silent != "" || g.hangs
	return failing || unanswered || slow || g.rejecting()
}

func (g *groupComparison) leaning() bool {
	if g.strictness > 0 { // among many routes, some would always be leaning
		return g.trend.significant(g.strictness / 2)
	}
	return g.trend.leaning()
}

func (g *groupComparison) mostlySucceeds() bool {
	return g.total.revision.requests > 2*g.total.revision.errors
}

// reportsOnlyLoad reports whether the group's reports of the baseline have neither latencies nor 4xx responses.
func (g *groupComparison) reportsOnlyLoad() bool {
	return g.total.baseline.timed+g.total.baseline.clientErrors == 0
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
