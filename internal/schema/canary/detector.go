package canary

import "math"

// A bet is one sequential test: that the odds of a bad request are alternative times the baseline's,
// against the hypothesis that they are at most null times the baseline's.
type bet struct {
	null, alternative float64
	// span, if set, is a number of windows that are scored together. This finds faults that come in
	// bursts, of which the limit on gains would otherwise discard too much.
	span int
	// rare skips windows with many bad requests. Otherwise, an outage of both revisions would erase the
	// evidence of a small error rate, which takes long to collect.
	rare bool
	// headStart, if set, is the initial score. A test that has not restarted needs a lower threshold, which
	// matters when the baseline has a small share and each error says little. Such a score rises by at most
	// steadyGain per window, and gives no hints.
	headStart float64
}

// rules configures the tests for one kind of regression. Scores are logarithms of likelihood ratios.
type rules struct {
	bets []bet
	// A score of hint is a sign of a regression, and one of threshold is conclusive.
	hint, threshold float64
	// A score rises by at most burst at once, and in the long run by at most perWindow and perRequest.
	// Requests are not independent when an instance pauses or is cold, so a fault must last to count.
	burst, perWindow, perRequest float64
	// In a window without bad requests, a score falls by decay per request, up to maxDecay. This ignores
	// very rare events, and clears hints.
	decay, maxDecay float64
}

// allowance returns how much a window may raise a score in the long run.
func (r *rules) allowance(t table) float64 { return min(r.perWindow, r.perRequest*t.total) }

// change returns what a window adds to the score of a bet.
func (r *rules) change(l likelihood, b bet, t table) float64 {
	bad := t.bad + t.baselineBad
	uneventful, skipped := bad == 0 && r.decay > 0, b.rare && bad > t.rareLimit()
	if uneventful || skipped {
		return -min(r.decay*t.weight(), r.maxDecay)
	}
	return l(t, b.null, b.alternative)
}

// A method is a way to evaluate windows of requests.
type method struct {
	likelihood      likelihood
	errors, latency rules
}

var (
	concurrent = method{
		likelihood: concurrentLikelihood,
		errors: rules{
			bets: []bet{
				{null: 1.2, alternative: 3},
				{null: 1.2, alternative: 30},
				{null: 1.2, alternative: 5, span: 15},
				{null: 1.2, alternative: 10, rare: true},
				{null: 1, alternative: 20, headStart: 4},
			},
			hint: 2.5, threshold: 11,
			burst: 2, perWindow: 1.5, perRequest: 2, decay: 0.003, maxDecay: 0.15,
		},
		latency: rules{
			bets: []bet{{null: 1, alternative: 1.8}, {null: 1, alternative: 6}}, hint: 2.5, threshold: 10,
			burst: 2, perWindow: 0.9, perRequest: 0.15, decay: 0.015, maxDecay: 0.5,
		},
	}
	historical = method{
		likelihood: historicalLikelihood,
		errors: rules{
			bets: []bet{{null: 1, alternative: 4}}, hint: 3, threshold: 10,
			burst: 3, perWindow: 2.5, perRequest: 0.5,
		},
		latency: rules{
			bets: []bet{{null: 1, alternative: 1.8}, {null: 1.5, alternative: 8}}, hint: 3, threshold: 12,
			burst: 2, perWindow: 0.3, perRequest: 0.1,
		},
	}
)

const (
	maxBets    = 5
	steadyGain = 0.7
	// hungGain replaces the limits on latency scores in windows in which no request succeeds.
	hungGain = 1.25
	// overshoot is how far a score may exceed its threshold. It lets the score fall back soon.
	overshoot = 3
	// minTotalFailure is the number of requests after which failing nearly all of them lifts the limits.
	minTotalFailure = 10
)

// score is the state of one bet. It never falls below zero, which restarts the test, so a long good
// period does not delay the detection of a later fault.
type score struct {
	value   float64
	spent   float64 // the part of rules.burst that recent gains have used
	pending float64 // the sum over the current span
}

// settle applies the pending change, limiting gains to the allowance plus the unused burst.
func (s *score) settle(allowance, burst, limit float64) {
	change := min(s.pending, allowance+burst-s.spent)
	s.pending = 0
	s.spent = max(0, s.spent+change-allowance)
	s.value = min(max(0, s.value+change), limit)
}

// level is the strength of the evidence for a regression.
type level int

const (
	none level = iota
	hinted
	conclusive
)

// finding is the evidence for one kind of regression.
type finding struct {
	level  level
	period pair // the requests since the scores were last near zero
}

// detector runs all tests on one group's requests.
type detector struct {
	windows          int
	requests, failed uint64 // of the revision
	errorScores      [maxBets]score
	latencyScores    [buckets][maxBets]score // by the first bucket that counts as slow
	errors, latency  finding
	worksForOthers   bool // the revision serves other groups, so it is not failing totally
	// rejectionsFail counts the baseline's 4xx responses as its failures, so that the test of errors also
	// bounds the chance of rolling back to a baseline that lacks the failing endpoint.
	rejectionsFail bool
	strictness     float64 // is added to the thresholds of hints and conclusions
}

// latencyTest says how to score the latencies of a window.
type latencyTest struct {
	// Buckets from firstSlow on may count as slow. A value of buckets disables the test.
	firstSlow int
	// provisional keeps scores just above a hint. If the slowness lasts, the hint holds a step until it is
	// conclusive, and otherwise it soon clears.
	provisional bool
}

// given adapts the test to the evidence that the revisions serve different requests.
func (t latencyTest) given(differs level) latencyTest {
	if differs == conclusive {
		t.firstSlow = buckets
	}
	t.provisional = t.provisional || differs == hinted
	return t
}

// observe scores a window in which both revisions have requests.
func (d *detector) observe(m *method, w *pair, test latencyTest) {
	d.windows++
	d.requests += w.revision.size()
	d.failed += w.revision.errors
	d.scoreErrors(m, w)
	d.scoreLatency(m, w, test)
}

func (d *detector) scoreErrors(m *method, w *pair) {
	t := w.errors()
	if d.rejectionsFail {
		t.baselineBad += float64(w.baseline.clientErrors)
	}
	allowance := m.errors.allowance(t)
	if m == &concurrent && d.neverWorked() {
		allowance = math.Inf(1)
	}
	best := d.update(m, &m.errors, &d.errorScores, t, allowance, d.threshold(&m.errors)+overshoot)
	d.conclude(&d.errors, &m.errors, w, best)
}

// neverWorked reports whether the revision has failed nearly all of its requests.
func (d *detector) neverWorked() bool {
	return !d.worksForOthers && d.failed >= minTotalFailure && 10*d.failed >= 9*d.requests
}

func (d *detector) scoreLatency(m *method, w *pair, test latencyTest) {
	r, b := &w.revision, &w.baseline
	if test.firstSlow >= buckets {
		d.latency, d.latencyScores = finding{}, [buckets][maxBets]score{}
		return
	}
	if r.timed == 0 || b.timed == 0 {
		return
	}
	limit := d.threshold(&m.latency) + overshoot
	if test.provisional {
		limit = m.latency.hint + d.strictness + 1
	}
	t := table{total: float64(r.timed), baselineTotal: float64(b.timed), baselineBad: float64(b.latency[buckets-1])}
	allowance := m.latency.allowance(t)
	if r.requests == r.errors {
		allowance = hungGain
	}
	// The baseline counts as slow one bucket earlier, so a revision must be over 1.41 times slower to score.
	var best float64
	for i := buckets - 1; i >= test.firstSlow; i-- {
		t.bad += float64(r.latency[i])
		t.baselineBad += float64(b.latency[i-1])
		best = max(best, d.update(m, &m.latency, &d.latencyScores[i], t, allowance, limit))
	}
	d.conclude(&d.latency, &m.latency, w, best)
}

// threshold rises slowly with time, which keeps the chance of a false alarm bounded however long a
// comparison lasts.
func (d *detector) threshold(r *rules) float64 {
	return r.threshold + d.strictness + 1.1*math.Log1p(float64(d.windows)/600)
}

// update scores a table for each bet, and returns the highest score, which is at most limit.
func (d *detector) update(m *method, r *rules, scores *[maxBets]score, t table, allowance, limit float64) (best float64) {
	for i, b := range r.bets {
		s := &scores[i]
		if b.headStart > 0 && d.windows == 1 {
			s.value = b.headStart
		}
		if b.span == 0 && s.value == 0 && t.noWorse() {
			s.spent = 0
			continue // the score would stay zero
		}
		s.pending += r.change(m.likelihood, b, t)
		switch {
		case b.headStart > 0:
			s.settle(steadyGain, 0, limit)
		case b.span == 0:
			s.settle(allowance, r.burst, limit)
		case d.windows%b.span == 0:
			s.settle(r.perWindow, 0, limit)
		}
		if b.headStart == 0 || s.value >= d.threshold(r) {
			best = max(best, s.value)
		}
	}
	return best
}

func (d *detector) conclude(f *finding, r *rules, w *pair, best float64) {
	const nearZero = 0.5
	f.level = none
	if best < nearZero {
		f.period = pair{}
		return
	}
	f.period.merge(w)
	if best >= d.threshold(r) {
		f.level = conclusive
	} else if best >= r.hint+d.strictness {
		f.level = hinted
	}
}
