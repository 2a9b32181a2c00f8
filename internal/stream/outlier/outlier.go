// Package outlier provides the rules by which gateways, resolvers and Envoy avoid slow and failing
// instances without the control plane, which evaluates health separately in package eligibility.
//
// A [Detector] penalizes an instance that is slower or fails more than comparable ones, which then
// receives only a trickle of requests. Ejection, by [EjectionRules], covers failing instances that
// have no comparable peer. The package reads no clock and starts no goroutines.
package outlier

import "math"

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
	// slowDecayThreshold is the request total below which [Counts.Decayed] uses its longer half-life.
	slowDecayThreshold = 32
	// minLogLikelihoodRatio is the threshold for deciding that two failure rates differ. Chance alone
	// reaches it in fewer than one of a million comparisons.
	minLogLikelihoodRatio = 14
)

// Decayed returns the counts one second later. The half-life is 7 s, or 69 s for a small sample,
// so that a quiet client still has a baseline.
func (c Counts) Decayed() Counts {
	factor := 0.9
	if c.Total() < slowDecayThreshold {
		factor = 0.99
	}
	return Counts{c.OK * factor, c.Failed * factor}
}

// WorseThan reports whether the instance with counts c fails more than twice as often as its peers.
// It returns false if the difference could be chance, given the counts and the instance's history.
func (c Counts) WorseThan(peers Counts, consecutiveFailures, earlierEjections int) bool {
	// No significance test is needed if the instance has not succeeded since an earlier ejection,
	// or if no peer has failed recently.
	relapsed := earlierEjections > 0 && c.OK == 0
	return c.FailureRate() > 2*peers.FailureRate() &&
		(relapsed || peers.Failed < 0.25 || failsSignificantlyMore(c, peers) || failsSignificantlyMore(Counts{Failed: float64(consecutiveFailures)}, peers))
}

// failsSignificantlyMore reports whether c has a higher failure rate than baseline, by a one-sided
// likelihood-ratio test.
func failsSignificantlyMore(c, baseline Counts) bool {
	return c.logLikelihoodRatio(baseline) >= minLogLikelihoodRatio
}

// logLikelihoodRatio measures the evidence that c has a higher failure rate than baseline.
func (c Counts) logLikelihoodRatio(baseline Counts) float64 {
	if c.Failed*baseline.OK <= baseline.Failed*c.OK {
		return 0
	}
	return c.logLikelihood() + baseline.logLikelihood() - c.Plus(baseline).logLikelihood()
}

// logLikelihood returns the log-likelihood of c if requests fail independently at c.FailureRate().
func (c Counts) logLikelihood() float64 {
	if c.OK <= 0 || c.Failed <= 0 {
		return 0
	}
	n := c.OK + c.Failed
	return c.OK*math.Log(c.OK/n) + c.Failed*math.Log(c.Failed/n)
}
