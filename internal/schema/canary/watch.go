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
		g.silence.tick()
		own := past[name]
		g.hangs = g.silence.hangs(firstSlow) && (own == nil || 2*own.atLeast(firstLateBucket) <= own.timed)
		if g.window.size() == 0 {
			continue
		}
		// Latency and the mix of statuses depend too much on the caller to use another group's.
		window, test := pair{revision: g.window}, latencyTest{buckets, w.warmingUp}
		g.mix.fade(g.window.size())
		g.mix.revision.add(&g.window)
		g.mix.baseline = statuses{}
		if own != nil && own.requests >= minHistory {
			window.baseline = own.sample
			g.mix.baseline.add(&own.sample)
			if own.timed >= minHistory {
				test.firstSlow = firstSlow
			}
		} else {
			for _, h := range past {
				window.baseline.merge(&h.sample)
			}
			if window.baseline.requests < minHistory {
				window.baseline = defaultHistory
			}
		}
		g.observe(&historical, &window, test.given(g.mix.differs()))
		g.window = sample{}
	}
}

// applyCheck clears the suspicions that the last comparison has settled.
func (w *watch) applyCheck() {
	check := w.check
	if w.check = nil; check == nil || check.result.BothFailing {
		return
	}
	w.raised = false
	for name, g := range w.groups {
		if compared := check.groups[name]; compared != nil && compared.convinced && g.suspicion() != "" {
			continue
		}
		g.detector, g.silence, g.hangs, g.muted = detector{}, silence{worked: g.silence.worked}, false, g.alone
	}
}

// suspicion returns the kind of regression that some group suspects, or "".
func (w *watch) suspicion() (kind Regression) {
	w.applyCheck()
	callers, objecting := 0, 0
	for name, g := range w.groups {
		if name != Relayed && (w.askedAt-g.calledAt < currentTicks || g.suspicion() != "") {
			callers++
			if max(g.errors.level, g.latency.level) > none || g.hangs {
				objecting++
			}
		}
	}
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
