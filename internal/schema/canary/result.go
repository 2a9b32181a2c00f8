// Package canary compares the requests of a new revision with those that a baseline revision served at
// the same time. It uses no clock, I/O or goroutines.
package canary

import "time"

// Key identifies one comparison.
type Key struct {
	Service, Revision, Baseline string
	// Round distinguishes comparisons of the same revisions. A new value discards the earlier evidence.
	Round string
}

// Regression names the way in which a revision is worse than its baseline.
type Regression string

// Regressions are also the reason codes of rollbacks.
const (
	ErrorRate Regression = "ErrorRateRegression"
	Latency   Regression = "LatencyRegression"
	// Unresponsive means that the revision answers no request at all. Unlike slowness, it is never tolerated.
	Unresponsive Regression = "Unresponsive"
	// ClientErrors means that the revision answers far more requests with 4xx. That may be intended, so it
	// is only ever a suspicion.
	ClientErrors Regression = "MoreClientErrors"
)

// Justifies reports whether a suspicion of this kind justifies sending users to the baseline for a comparison.
func (r Regression) Justifies(rollbackOnLatency bool) bool {
	return r == ErrorRate || r == Unresponsive || r == Latency && rollbackOnLatency
}

// Options say how to judge requests. They may change during a comparison.
type Options struct {
	// WarmingUp lets slowness make a result undecided, but not conclusive.
	WarmingUp bool
	// AllowSlower reports slowness as Result.Slower instead of as a regression.
	AllowSlower bool
	// Round identifies one period of watching a revision. A new value discards the earlier evidence.
	Round string
}

// Suspicion compares a revision with the requests that its baseline served earlier.
type Suspicion struct {
	// Kind is the most serious way in which the revision seems worse, or empty.
	Kind Regression
	// Revision covers the whole watch, and Baseline the last minutes in which the baseline had traffic.
	Revision, Baseline Summary
}

// Summary describes the requests that one revision served during a comparison.
type Summary struct {
	// Route is set if the requests are only those of the routing rules with this name.
	Route    string `json:"route,omitempty"`
	Requests uint64 `json:"requests,omitempty"`
	Errors   uint64 `json:"errors,omitempty"`
	// ClientErrors counts 4xx responses.
	ClientErrors uint64 `json:"clientErrors,omitempty"`
	// P50 and P95 are quantiles of the time to first byte. They are zero if it was not measured.
	P50 time.Duration `json:"p50,omitempty"`
	P95 time.Duration `json:"p95,omitempty"`
	// Overdue counts the requests that were timed while they still waited, which makes the quantiles lower bounds.
	Overdue uint64 `json:"overdue,omitempty"`
	// Unfinished is the part of Requests that is not known to have ended.
	Unfinished uint64 `json:"unfinished,omitempty"`
}

// Result is the state of a comparison.
type Result struct {
	// Regression is set once the revision is known to be worse than the baseline. It is never cleared.
	Regression Regression `json:"regression,omitempty"`
	// Revision and Baseline cover the whole comparison or, with a regression, the period that showed it.
	Revision Summary `json:"revision,omitzero"`
	Baseline Summary `json:"baseline,omitzero"`
	// Compared counts the requests that support a decision: the smaller of the two revisions' counts, from
	// clients that called both. It never decreases.
	Compared uint64 `json:"compared,omitempty"`
	// Undecided is set while there are signs of a regression that are not yet conclusive, or clients
	// disagree. The revision must not be passed meanwhile.
	Undecided bool `json:"undecided,omitempty"`
	// Dissenter names a workload that reports a regression which the other clients do not confirm, if any.
	// Undecided is then set.
	Dissenter string `json:"dissenter,omitempty"`
	// DoubtedRoute names the route that sets Undecided or Rejecting, if the other requests would not.
	DoubtedRoute string `json:"doubtedRoute,omitempty"`
	// BothFailing is set while both revisions fail a large share of their requests, and neither clearly
	// more. The revision must not be passed meanwhile, and a rollback would not help.
	BothFailing bool `json:"bothFailing,omitempty"`
	// BaselineUnfit is set while the baseline answers 4xx to requests that the revision accepts. It cannot
	// serve the current traffic, so the revision's errors are no regression, although they set Undecided.
	BaselineUnfit bool `json:"baselineUnfit,omitempty"`
	// Rejecting is set while the revision answers far more requests with 4xx. Undecided is then set.
	Rejecting bool `json:"rejecting,omitempty"`
	// Slower is set while the revision is known to be slower, if [Options] allow that.
	Slower bool `json:"slower,omitempty"`
	// Bypassed is set while the revision gets no requests, because all of its instances failed during a store outage.
	Bypassed bool `json:"bypassed,omitempty"`
}
