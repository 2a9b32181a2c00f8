package canary

import "math"

const (
	// A trend covers about trendWindows windows, or trendRequests requests to each revision if that is more.
	trendWindows, trendRequests = 60, 500
	// The log-likelihood ratios of a one-sided p of about 0.1 and 0.001.
	leaningEvidence, significantEvidence = 0.8, 5
	// A difference of error rates is meaningful from minDifference and minRatio.
	minDifference, minRatio = 0.005, 1.5
	// unexplainedRate is the error rate that holds a step until the baseline has shown half as much.
	unexplainedRate = 0.01
	// A baseline has too few requests if the revision's error rate would give it fewer than minExpectedErrors.
	minExpectedErrors = 3
)

// trend holds the recent errors of both revisions. It is not a valid sequential test, so it can hold a
// step but never reject one. It fades only while both revisions get requests.
type trend struct {
	all table
	// steady discounts the errors of windows that have many. Otherwise a short outage would hide a moderate
	// error rate, or imitate one.
	steady table
}

func (t *trend) add(w *pair) {
	x := w.errors()
	keep := 1 - min(1.0/trendWindows, min(x.total, x.baselineTotal)/trendRequests)
	t.all.accumulate(keep, x)
	if excess := (x.bad + x.baselineBad) / x.rareLimit(); excess > 1 {
		x.bad, x.baselineBad = x.bad/(excess*excess), x.baselineBad/(excess*excess)
	}
	t.steady.accumulate(keep, x)
}

// significant reports whether chance can hardly explain the revision's errors.
func (t *trend) significant(strictness float64) bool {
	return t.all.evidence() >= significantEvidence+strictness
}

// leaning reports whether the errors suggest a regression, or the baseline has yet to explain them.
func (t *trend) leaning() bool {
	rate, _ := t.all.rates()
	baselineUntried := t.all.unexplained() && rate*t.all.baselineTotal < minExpectedErrors
	return t.steady.evidence() >= leaningEvidence || t.steady.unexplained() || baselineUntried
}

func (t table) unexplained() bool {
	r, b := t.rates()
	return t.repeated() && r >= unexplainedRate && b < r/2
}

func (t *table) accumulate(keep float64, x table) {
	*t = table{t.bad*keep + x.bad, t.total*keep + x.total, t.baselineBad*keep + x.baselineBad, t.baselineTotal*keep + x.baselineTotal}
}

// rareLimit is the number of bad requests up to which they are rare.
func (t table) rareLimit() float64 { return max(2, (t.total+t.baselineTotal)/20) }

func (t table) rates() (revision, baseline float64) {
	return t.bad / max(t.total, 1), t.baselineBad / max(t.baselineTotal, 1)
}

// evidence returns the log-likelihood ratio of separate error rates against a common one. It is zero unless
// the revision's rate is meaningfully higher.
func (t table) evidence() float64 {
	if r, b := t.rates(); !t.repeated() || r < b+minDifference || r < minRatio*b {
		return 0
	}
	return t.separation()
}

// separation returns the log-likelihood ratio of separate rates against a common one.
func (t table) separation() float64 {
	fit := func(bad, total float64) float64 { return xLogX(bad) + xLogX(total-bad) - xLogX(total) }
	return fit(t.bad, t.total) + fit(t.baselineBad, t.baselineTotal) - fit(t.bad+t.baselineBad, t.total+t.baselineTotal)
}

// repeated reports whether the revision has had more than one recent error.
func (t table) repeated() bool { return t.bad >= 1.5 }

func xLogX(x float64) float64 {
	if x <= 0 {
		return 0
	}
	return x * math.Log(x)
}
