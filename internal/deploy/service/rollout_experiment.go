package service

import (
	"time"

	"github.com/fairlead-platform/fairlead/internal/schema/canary"
)

// ExperimentState is the progress of an [Experiment].
//
//	withdrawn ──► returned ──► withdrawn again ──► blamed
//	    └────────────┴───────────────┴───────────► cleared
type ExperimentState string

const (
	ExperimentWithdrawn      ExperimentState = "withdrawn" // the baseline has the revision's traffic
	ExperimentReturned       ExperimentState = "returned"
	ExperimentWithdrawnAgain ExperimentState = "withdrawn-again" // which a rollback leaves as it is
	ExperimentBlamed         ExperimentState = "blamed"          // the revision stays, because the caller has another owner
	ExperimentCleared        ExperimentState = "cleared"
)

// Experiment tests whether a caller's errors follow the traffic of a rollout's revision. It changes only the route that
// is sent to clients, so no instance starts or stops for it.
type Experiment struct {
	Caller string          `json:"caller"`
	State  ExperimentState `json:"state"`
	Share  int             `json:"share"` // the revision's share of the traffic when it began
	// With and Without are the caller's requests in the latest period in which the revision had traffic, and had none.
	With    canary.Summary `json:"with,omitzero"`
	Without canary.Summary `json:"without,omitzero"`
	// Spent is the time from its start until the current period, or until the caller's errors returned.
	Spent time.Duration `json:"spent,omitempty"`
}

// Withdraws reports whether the baseline gets the revision's traffic.
func (x Experiment) Withdraws() bool {
	return x.State == ExperimentWithdrawn || x.State == ExperimentWithdrawnAgain
}

// Running reports whether the experiment has yet to end.
func (x Experiment) Running() bool { return x.Withdraws() || x.State == ExperimentReturned }

// Experiment returns the latest experiment, or a zero one.
func (r Rollout) Experiment() Experiment {
	if len(r.Experiments) == 0 {
		return Experiment{}
	}
	return r.Experiments[len(r.Experiments)-1]
}
