package canary

import "slices"

const (
	// minHistory is the number of past requests that can serve as a reference.
	minHistory = 30
	// minSuspectRequests is the number of requests that a group must send before it raises a suspicion.
	minSuspectRequests = 20
)

// defaultHistory is the reference for a baseline without history. It stands for an error rate of 1%.
var defaultHistory = sample{requests: 100}

// groupWatch compares one group's requests with the baseline's past.
type groupWatch struct {
	detector
	calledAt int // the tick of the last request
	window   sample
	silence  silence
	mix      mix  // against the baseline's past
	hangs    bool // the revision answers nothing, although the baseline used to answer promptly
	// alone is set once a workload has raised a suspicion that no other group shared. It is muted if its own
	// requests then refute that, because the checks per deploy are limited and it must not use them up.
	alone, muted bool
}

func (g *groupWatch) suspicion() Regression {
	enough := g.requests >= minSuspectRequests
	switch {
	case enough && g.errors.level == conclusive:
		return ErrorRate
	case g.hangs:
		return Unresponsive
	case enough && g.mix.revisionRejects(historicalRejectionMargin, g.strictness):
		return ClientErrors
	case enough && g.latency.level == conclusive:
		return Latency
	}
	return ""
}

// severity orders suspicions, so that one which is tolerated does not hide another.
func severity(kind Regression) int {
	return slices.Index([]Regression{"", Latency, ClientErrors, Unresponsive, ErrorRate}, kind)
}

// watch looks for signs of a regression in a revision that has all the traffic.
type watch struct {
	baseline  string
	round     string
	groups    groups[groupWatch]
	total     sample
	warmingUp bool
	askedAt   int         // the tick of the last request for a result
	raised    bool        // a suspicion was returned, and has not been cleared
	check     *comparison // the comparison that followed, whose result the next call applies
}

func (w *watch) tick(past groups[history], firstSlow int) {
	for name, g := range w.groups {
		own := past[name]
		answeredPromptly := own == nil || 2*own.atLeast(firstLateBucket) <= own.timed
		g.silence.tick()
		g.hangs = g.silence.hangs(firstSlow) && answeredPromptly
		if g.window.size() > 0 {
			g.endWindow(own, past, latencyTest{firstSlow, w.warmingUp})
		}
	}
}

// endWindow compares the window with the group's own history, or else with that of all groups. Latency and the mix of
// statuses depend too much on the caller for the latter.
func (g *groupWatch) endWindow(own *history, all groups[history], test latencyTest) {
	window := pair{revision: g.window}
	g.mix.fade(g.window.size())
	g.mix.revision.add(&g.window)
	g.mix.baseline = statuses{}
	known := own != nil && own.requests >= minHistory
	if known {
		window.baseline = own.sample
		g.mix.baseline.add(&own.sample)
	} else {
		window.baseline = sharedHistory(all)
	}
	if !known || own.timed < minHistory {
		test.firstSlow = buckets
	}
	g.observe(&historical, &window, test.given(g.mix.differs()))
	g.window = sample{}
}

func sharedHistory(all groups[history]) sample {
	if s := sum(all); s.requests >= minHistory {
		return s
	}
	return defaultHistory
}

// applyCheck clears the suspicions that the last comparison has settled.
func (w *watch) applyCheck() {
	check := w.check
	w.check = nil
	if check == nil || check.result.BothFailing {
		return
	}
	w.raised = false
	for name, g := range w.groups {
		if compared := check.groups[name]; compared != nil && compared.convinced && g.suspicion() != "" {
			continue
		}
		g.detector, g.silence = detector{}, silence{worked: g.silence.worked}
		g.hangs, g.muted = false, g.alone
	}
}

// census counts the current callers, and those of them that see signs of a regression.
func (w *watch) census() (callers, objecting int) {
	for name, g := range w.groups {
		current := w.askedAt-g.calledAt < currentTicks || g.suspicion() != ""
		if name == Relayed || !current {
			continue
		}
		callers++
		if max(g.errors.level, g.latency.level) > none || g.hangs {
			objecting++
		}
	}
	return callers, objecting
}

// suspicion returns the kind of regression that some group suspects, or "".
func (w *watch) suspicion() (kind Regression) {
	w.applyCheck()
	callers, objecting := w.census()
	for name, g := range w.groups {
		if g.suspicion() == "" {
			continue
		}
		alone := name != Gateways && callers > 1 && objecting <= 1
		if alone && g.muted && !w.raised {
			continue
		}
		g.alone = g.alone || alone
		if severity(g.suspicion()) > severity(kind) {
			kind = g.suspicion()
		}
	}
	w.raised = w.raised || kind != ""
	return kind
}
