package canary

import "math"

// table counts the requests of both revisions, and the bad ones among them: those that failed, or those
// that exceeded some latency.
type table struct{ bad, total, baselineBad, baselineTotal float64 }

// weight is the effective number of requests for comparing the two rates.
func (t table) weight() float64 { return t.total * t.baselineTotal / (t.total + t.baselineTotal) }

// noWorse reports whether the revision's share of bad requests is at most the baseline's.
func (t table) noWorse() bool { return t.bad*t.baselineTotal <= t.baselineBad*t.total }

// A likelihood returns the logarithm of how much more likely t is if the odds of a bad request are
// alternative times the baseline's than if they are null times the baseline's.
type likelihood func(t table, null, alternative float64) float64

// maxTableSize bounds the cost of [concurrentLikelihood]. Larger tables are scaled down.
const maxTableSize = 100_000

// concurrentLikelihood compares requests from the same period. It conditions on the table's totals, so
// neither the traffic split nor anything that affects both revisions enters the result.
func concurrentLikelihood(t table, null, alternative float64) float64 {
	if f := maxTableSize / (t.total + t.baselineTotal); f < 1 {
		t = table{math.Round(t.bad * f), math.Round(t.total * f), math.Round(t.baselineBad * f), math.Round(t.baselineTotal * f)}
	}
	return t.bad*math.Log(alternative/null) + t.logPartition(null) - t.logPartition(alternative)
}

// logPartition returns the logarithm of the normalizing sum of Fisher's noncentral hypergeometric
// distribution with t's totals, up to a constant that does not depend on odds.
func (t table) logPartition(odds float64) float64 {
	bad := t.bad + t.baselineBad
	rest := t.baselineTotal - bad
	first, last := max(0, -rest), min(bad, t.total)
	// ratio returns term k+1 divided by term k. It falls as k rises.
	ratio := func(k float64) float64 { return odds * (t.total - k) * (bad - k) / ((k + 1) * (rest + k + 1)) }
	mode := first
	for end := last; mode < end; {
		if k := math.Floor((mode + end) / 2); ratio(k) > 1 {
			mode = k + 1
		} else {
			end = k
		}
	}
	const negligible = 1e-7
	sum := 1.0
	for k, term := mode, 1.0; k < last && term > negligible; k++ {
		term *= ratio(k)
		sum += term
	}
	for k, term := mode, 1.0; k > first && term > negligible; k-- {
		term /= ratio(k - 1)
		sum += term
	}
	return math.Log(sum) + mode*math.Log(odds) - logFactorial(mode) - logFactorial(t.total-mode) - logFactorial(bad-mode) - logFactorial(rest+mode)
}

func logFactorial(n float64) float64 {
	x, _ := math.Lgamma(n + 1)
	return x
}

// minHistoricalRate is the least rate of bad requests that is assumed for a baseline's past.
const minHistoricalRate = 0.003

// historicalLikelihood compares requests with the baseline's past, whose rate it takes as known after
// rounding it up by about one standard error.
func historicalLikelihood(t table, null, alternative float64) float64 {
	p := (t.baselineBad + 1 + math.Sqrt(t.baselineBad*(1-t.baselineBad/t.baselineTotal))) / (t.baselineTotal + 1)
	p = min(max(p, minHistoricalRate), 1)
	return t.bad*math.Log(alternative/null) - t.total*math.Log((1+p*(alternative-1))/(1+p*(null-1)))
}
