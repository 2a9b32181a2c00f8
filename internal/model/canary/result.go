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
)

// Summary describes the requests that one revision served during a comparison.
type Summary struct {
	Requests uint64 `json:"requests,omitempty"`
	Errors   uint64 `json:"errors,omitempty"`
	// ClientErrors counts 4xx responses.
	ClientErrors uint64 `json:"clientErrors,omitempty"`
	// P50 and P95 are quantiles of the time to first byte. They are zero if it was not measured.
	P50 time.Duration `json:"p50,omitempty"`
	P95 time.Duration `json:"p95,omitempty"`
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
	// BothFailing is set while both revisions fail a large share of their requests, and neither clearly
	// more. The revision must not be passed meanwhile, and a rollback would not help.
	BothFailing bool `json:"bothFailing,omitempty"`
}
