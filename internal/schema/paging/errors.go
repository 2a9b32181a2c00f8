// Package paging holds the rules that decide when a person is told: whether a service fails more requests than it
// usually does, whether a disk will fill, where a failure most likely comes from, and which alerts share one page.
// It has no clock and performs no I/O.
package paging

import (
	"math"
	"time"
)

// Period is the time that each call to [ErrorWatch.Add] covers.
const Period = 5 * time.Second

const (
	// A service fails too much if its error rate is both twice its usual one, and minExcess above it.
	minExcess = 0.03
	// The usual rate is taken to be within these bounds. The upper one also applies until it has been measured.
	minUsual, maxUsual = 0.001, 0.1
	// warmUpPeriods and usualHalfLife count only the periods that have requests.
	warmUpPeriods = 6
	usualHalfLife = int(time.Hour / Period)

	// A spell is reported once it has this many bad periods and failures, and chance is e^minEvidence times less
	// likely to explain it than a higher error rate.
	minBadPeriods, minFailures, minEvidence = 3, 5, 12
	// lastingPeriods is the distance between bad periods that tells a lasting spell from a burst.
	lastingPeriods = 5
	// A spell ends after calmPeriods, provided that it would have failed minFailures of their requests.
	calmPeriods = 3
	// It also ends after idlePeriods without a request.
	idlePeriods = int(90 * time.Second / Period)
	// settlingPeriods is how long the failures of a revision keep arriving after it has lost its traffic.
	settlingPeriods = 2
	// unusedPeriods is how long the usual rate of a service without requests is worth keeping.
	unusedPeriods = int(24 * time.Hour / Period)
)

// Requests counts a service's requests, or gives their rates. Total includes Failed.
type Requests struct{ Total, Failed float64 }

// Plus returns the sum of r and o.
func (r Requests) Plus(o Requests) Requests { return Requests{r.Total + o.Total, r.Failed + o.Failed} }

func (r Requests) times(f float64) Requests { return Requests{r.Total * f, r.Failed * f} }

// ErrorRate returns the fraction that failed, or zero if there are no requests.
func (r Requests) ErrorRate() float64 {
	if r.Total == 0 {
		return 0
	}
	return r.Failed / r.Total
}

// evidenceAgainst returns the logarithm of how much better r's own error rate explains r than the given one does.
func (r Requests) evidenceAgainst(rate float64) float64 {
	term := func(n, expected float64) float64 {
		if n == 0 {
			return 0
		}
		return n * math.Log(n/expected)
	}
	return term(r.Failed, rate*r.Total) + term(r.Total-r.Failed, (1-rate)*r.Total)
}

// ErrorWatch compares a service's error rate with its usual one. It works at any request rate, and never
// learns from the failures that it reports. The zero value knows nothing yet.
type ErrorWatch struct {
	usual   Requests // decayed
	learned int      // the periods in usual
	idle    int      // consecutive periods without a request
	spell   *spell   // nil while the service fails no more than usual
}

// spell is a sequence of periods that begins with a bad one, in which too many requests failed.
type spell struct {
	failing  Requests // up to the last bad period
	calm     Requests // since then
	recent   Requests // decayed, for display
	periods  int
	bad      int // periods
	lastBad  int // the value of periods at that time
	reported bool
	// doubtedAt is the value of periods when a possible cause was removed. It is zero unless the spell awaits the result.
	doubtedAt int
}

func (s *spell) all() Requests { return s.failing.Plus(s.calm) }

func (s *spell) paused() bool { return s.periods-s.lastBad >= calmPeriods }

func (s *spell) recovered() bool {
	return s.paused() && s.calm.Total*s.failing.ErrorRate() >= minFailures
}

func (s *spell) add(r Requests, bad bool) {
	const recentDecay = 0.7
	s.periods++
	s.calm = s.calm.Plus(r)
	if bad {
		s.recent = s.recent.times(recentDecay).Plus(s.calm)
		s.failing, s.calm = s.all(), Requests{}
		s.bad++
		s.lastBad = s.periods
	}
}

func (s *spell) convincing(usual float64) bool {
	return s.bad >= minBadPeriods && s.failing.Failed >= minFailures && s.all().evidenceAgainst(usual) >= minEvidence
}

func (w *ErrorWatch) usualRate() float64 {
	if w.learned < warmUpPeriods {
		return maxUsual
	}
	return min(max(w.usual.ErrorRate(), minUsual), maxUsual)
}

// limit returns the error rate above which a period is bad. It is lower during a reported spell, so that a rate
// near the limit is not reported again and again.
func (w *ErrorWatch) limit() float64 {
	usual := w.usualRate()
	excess := max(usual, minExcess)
	if w.spell != nil && w.spell.reported {
		excess /= 2
	}
	return usual + excess
}

func (w *ErrorWatch) learn(r Requests, periods int) {
	if r.Total > 0 {
		w.usual = w.usual.times(math.Exp2(-float64(periods) / float64(usualHalfLife))).Plus(r)
		w.learned += periods
	}
}

// Add records the requests of the next [Period]. It must also be called for periods without any.
func (w *ErrorWatch) Add(r Requests) {
	w.idle++
	if r.Total > 0 {
		w.idle = 0
	}
	limit := w.limit()
	bad := r.ErrorRate() > limit
	if w.spell == nil && !bad {
		w.learn(r, 1)
		return
	}
	if w.spell == nil {
		w.spell = &spell{}
	}
	s := w.spell
	if s.doubtedAt > 0 {
		tellsNothing := s.periods < s.doubtedAt+settlingPeriods || r.Total == 0 && w.idle < idlePeriods
		switch {
		case tellsNothing:
			s.periods++
			return
		case !bad:
			w.Dismiss()
			return
		}
		s.doubtedAt = 0
	}
	s.add(r, bad)
	over := s.recovered() || s.all().ErrorRate() <= limit || w.idle >= idlePeriods
	switch {
	case over && s.reported:
		w.spell = nil
	case over:
		w.spell = nil
		w.learn(s.all(), s.bad)
	case s.convincing(w.usualRate()):
		s.reported = true
	}
}

// ResumeErrorWatch returns a watch that starts from what [ErrorWatch.Usual] returned for an earlier one.
func ResumeErrorWatch(usual float64) *ErrorWatch {
	const weight = 1000 // in requests
	return &ErrorWatch{usual: Requests{Total: weight, Failed: usual * weight}, learned: warmUpPeriods}
}

// Usual returns the fraction of requests that usually fails. The rate is meaningful only if known is true.
func (w *ErrorWatch) Usual() (rate float64, known bool) {
	return w.usual.ErrorRate(), w.learned >= warmUpPeriods
}

// Dismiss forgets the current failures, because their cause is known to be over.
func (w *ErrorWatch) Dismiss() { w.spell = nil }

// Doubt records that a possible cause of the current failures has been removed. They are not reported until later
// requests fail too, and are forgotten if those succeed. Failures that have lasted for pagesAfter stay reported,
// because a person has been told of them, and would take a gap for a recovery.
func (w *ErrorWatch) Doubt(pagesAfter time.Duration) {
	if excess, failing := w.Excess(); failing && excess.For >= pagesAfter {
		return
	}
	if s := w.spell; s != nil && s.doubtedAt == 0 {
		s.doubtedAt = s.periods
	}
}

// Excess describes a service that fails too many requests.
type Excess struct {
	// Rate is the fraction of recent requests that failed.
	Rate float64
	// Usual is the fraction that failed before. It is valid only if UsualKnown is set.
	Usual      float64
	UsualKnown bool
	// For is the time since the failures began.
	For time.Duration
}

// Excess reports whether the service fails too many requests. A burst stops counting soon after its last failure, and
// a lasting spell only once enough requests have succeeded.
func (w *ErrorWatch) Excess() (Excess, bool) {
	s := w.spell
	if s == nil || !s.reported || s.doubtedAt > 0 {
		return Excess{}, false
	}
	if burst := s.lastBad <= lastingPeriods; burst && s.paused() {
		return Excess{}, false
	}
	usual, known := w.Usual()
	return Excess{Rate: s.recent.ErrorRate(), Usual: usual, UsualKnown: known, For: time.Duration(s.periods) * Period}, true
}

// Unused reports whether the service has had no requests for so long that the watch can be dropped.
func (w *ErrorWatch) Unused() bool { return w.idle >= unusedPeriods }
