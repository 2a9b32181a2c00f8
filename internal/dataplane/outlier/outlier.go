// Package outlier provides the statistics that gateways and resolvers use to eject (temporarily
// avoid) failing instances. The control plane judges health separately, in package eligibility.
package outlier

import (
	"math"
	"time"
)

// Counts holds an instance's successful and failed requests, with older ones weighted less.
type Counts struct{ OK, Failed float64 }

// Total returns the number of requests.
func (c Counts) Total() float64 { return c.OK + c.Failed }

// Plus returns the sum of c and o.
func (c Counts) Plus(o Counts) Counts { return Counts{c.OK + o.OK, c.Failed + o.Failed} }

// Minus returns c without o. The result is never negative.
func (c Counts) Minus(o Counts) Counts { return Counts{max(0, c.OK-o.OK), max(0, c.Failed-o.Failed)} }

// FailureRate returns the fraction of requests that failed, or 0 if there were none.
func (c Counts) FailureRate() float64 {
	if c.Failed == 0 {
		return 0
	}
	return c.Failed / c.Total()
}

const (
	// minSample is the number of results below which counts decay slowly.
	minSample = 32
	// minLogLikelihoodRatio is the threshold for deciding that two failure rates differ. Chance alone
	// reaches it in fewer than one of a million comparisons.
	minLogLikelihoodRatio = 14
)

// Decayed returns the counts one second later. The half-life is 7 s, or 69 s for a small sample,
// so that a quiet client still has a baseline.
func (c Counts) Decayed() Counts {
	factor := 0.9
	if c.Total() < minSample {
		factor = 0.99
	}
	return Counts{c.OK * factor, c.Failed * factor}
}

// WorseThan reports whether an instance fails more than twice as often as peers, and not by chance.
// Chance is ruled out if c or streak (its consecutive failures) is statistically significant, if no
// peer failed recently, or if it was ejected before (ejections > 0) and has not succeeded since.
func (c Counts) WorseThan(peers Counts, streak, ejections int) bool {
	relapsed := ejections > 0 && c.OK == 0
	return c.FailureRate() > 2*peers.FailureRate() &&
		(relapsed || peers.Failed < 0.25 || exceeds(c, peers) || exceeds(Counts{Failed: float64(streak)}, peers))
}

// EjectionTime returns how long to avoid an instance: base, doubled for each earlier ejection, up to
// limit.
func EjectionTime(earlier int, base, limit time.Duration) time.Duration {
	for ; earlier > 0 && base < limit; earlier-- {
		base *= 2
	}
	return min(base, limit)
}

// exceeds is a one-sided likelihood-ratio test that a has a higher failure rate than b.
func exceeds(a, b Counts) bool {
	both := a.Plus(b)
	return a.Failed*b.OK > b.Failed*a.OK &&
		a.logLikelihood()+b.logLikelihood()-both.logLikelihood() >= minLogLikelihoodRatio
}

func (c Counts) logLikelihood() float64 {
	if c.OK <= 0 || c.Failed <= 0 {
		return 0
	}
	n := c.OK + c.Failed
	return c.OK*math.Log(c.OK/n) + c.Failed*math.Log(c.Failed/n)
}
