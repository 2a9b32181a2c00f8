package canary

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
	window sample
	// muted is set once a workload has raised a suspicion that no other group shared. The number of checks
	// per deploy is limited, and one workload must not use them up.
	muted bool
}

// watch looks for signs of a regression in a revision that has all the traffic.
type watch struct {
	revision, baseline string
	groups             groups[groupWatch]
	total              sample
	raised             bool // a suspicion was returned, and has not been cleared
	checked            bool // a comparison followed, so the next call clears the suspicion
}

func (w *watch) tick(past groups[history], firstSlow int) {
	for name, g := range w.groups {
		if g.window.size() == 0 {
			continue
		}
		// Latency depends too much on the caller to use another group's.
		window, slow := pair{revision: g.window}, buckets
		if own := past[name]; own != nil && own.requests >= minHistory {
			window.baseline = own.sample
			if own.timed >= minHistory {
				slow = firstSlow
			}
		} else {
			for _, h := range past {
				window.baseline.merge(&h.sample)
			}
			if window.baseline.requests < minHistory {
				window.baseline = defaultHistory
			}
		}
		g.observe(&historical, &window, slow)
		g.window = sample{}
	}
}

// suspicion returns the kind of regression that some group suspects, or "".
func (w *watch) suspicion() (kind Regression) {
	if w.checked {
		w.raised, w.checked = false, false
		for _, g := range w.groups {
			g.detector = detector{}
		}
	}
	callers, objecting := 0, 0
	for name, g := range w.groups {
		if name != Relayed {
			callers++
			if g.level() > none {
				objecting++
			}
		}
	}
	for name, g := range w.groups {
		if g.level() < conclusive || g.requests < minSuspectRequests {
			continue
		}
		alone := name != Gateways && callers > 1 && objecting <= 1
		if alone && g.muted && !w.raised {
			continue
		}
		g.muted = g.muted || alone
		if kind != ErrorRate {
			kind, _ = g.strongest()
		}
	}
	w.raised = w.raised || kind != ""
	return kind
}
