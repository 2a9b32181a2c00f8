// Package outlier provides the statistics that gateways and resolvers share for local ejection.
// The control plane's verdicts are computed in package eligibility.
package outlier

import "math"

// Counts are decayed numbers of request results.
type Counts struct{ OK, Failed float64 }

const (
	// minSample is the number of results below which counts decay slowly.
	minSample = 32
	// minLogLikelihoodRatio is reached by chance in fewer than one of a million comparisons.
	minLogLikelihoodRatio = 14
)

// Decay returns the factor by which a sample of n results decays each second. The half-life is
// 7 s, or 69 s for a small sample, so that a quiet client still has a baseline.
func Decay(n float64) float64 {
	if n < minSample {
		return 0.99
	}
	return 0.9
}

// Significant reports whether an instance's results, or its current streak of failures, are too
// much worse than its peers' results to be chance. That is assumed if no peer failed recently.
func Significant(own Counts, streak int, peers Counts) bool {
	return peers.Failed < 0.25 || exceeds(own, peers) || exceeds(Counts{Failed: float64(streak)}, peers)
}

// exceeds is a one-sided likelihood-ratio test that a has a higher failure rate than b.
func exceeds(a, b Counts) bool {
	both := Counts{a.OK + b.OK, a.Failed + b.Failed}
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
