package service

import (
	"time"

	"github.com/fairlead-platform/fairlead/internal/schema/alert"
	"github.com/fairlead-platform/fairlead/internal/schema/canary"
)

// Phase is the stage of a [Rollout].
type Phase string

const (
	PhaseProgressing Phase = "Progressing" // traffic moves to the revision in steps
	PhaseWatching    Phase = "Watching"    // the steps are done, and a rollback is still possible
	PhaseConfirming  Phase = "Confirming"  // the baseline gets a small share, to check a suspected regression
	PhaseRollingBack Phase = "RollingBack"
	PhaseRolledBack  Phase = "RolledBack"
	PhaseComplete    Phase = "Complete"
	PhaseCanceled    Phase = "Canceled" // an operator rolled back, or replaced a rollback that failed by a deploy
)

// Reason codes of a rollout. A rollback may also have the code of a [canary.Regression] or of a release
// failure, such as [FailureCrashLoop].
const (
	ReasonShifting              alert.Reason = "Shifting" // instances start or stop, or traffic moves
	ReasonAnalyzing             alert.Reason = "Analyzing"
	ReasonAwaitingPromotion     alert.Reason = "AwaitingPromotion"
	ReasonRolloutPaused         alert.Reason = "Paused"
	ReasonInconclusive          alert.Reason = "Inconclusive"
	ReasonGateUnavailable       alert.Reason = "GateUnavailable"
	ReasonBothFailing           alert.Reason = "BothRevisionsFailing"
	ReasonWatching              alert.Reason = "Watching"
	ReasonSuspected             alert.Reason = "RegressionSuspected" // but it cannot be confirmed
	ReasonSlower                alert.Reason = "Slower"              // than its baseline, which is no reason for a rollback
	ReasonNoTraffic             alert.Reason = "NoTraffic"
	ReasonDependencyUnavailable alert.Reason = "DependencyUnavailable" // the watch is suspended
	ReasonTestingCaller         alert.Reason = "TestingCaller"         // an [Experiment] is running
	ReasonBreaksCaller          alert.Reason = "BreaksCaller"
	ReasonAborted               alert.Reason = "Aborted"
	ReasonRollbackRequested     alert.Reason = "RollbackRequested" // by a command that failed during the steps
	ReasonVerified              alert.Reason = "Verified"
	ReasonNotVerified           alert.Reason = "NotVerified"
)

// Rollout records the progress of a revision from the end of its deploy until it is verified or rolled
// back. It is part of the [Catalog]. Package rollout advances it, and ordinary traffic sagas apply Percent.
type Rollout struct {
	Revision string `json:"revision"`
	// Latest names the latest revision if that is not Revision, which then has traffic because it is pinned.
	Latest string `json:"latest,omitempty"`
	// FormerBaseline is the first baseline, if the last verified revision replaced it during the steps.
	FormerBaseline string `json:"formerBaseline,omitempty"`
	// Baseline is the revision that Revision is compared with, and that a rollback restores. During steps, it
	// has the rest of the traffic. Afterwards, it is a working predecessor or the last verified revision.
	Baseline   string   `json:"baseline"`
	Generation int32    `json:"generation"` // of the deploy
	Strategy   Strategy `json:"strategy"`   // with defaults and slow start steps filled in
	Phase      Phase    `json:"phase"`
	// Step is the index of the current step in Strategy.Canary, or its length after the last one.
	Step int `json:"step,omitempty"`
	// Percent is the share that Revision should have now. With a surge limit, it approaches the current
	// step's share gradually. It does not apply while watching.
	Percent int `json:"percent"`
	// Reason and Message explain the phase. They are stored only when the phase or step changes.
	Reason  alert.Reason `json:"reason,omitempty"`
	Message string       `json:"message,omitempty"`
	// Began is when the deploy finished, and Since when the phase or step began. They are for display only.
	Began time.Time `json:"began,omitzero"`
	Since time.Time `json:"since,omitzero"`
	// GatesPending is set until a canary step has ended with the strategy's gates met. The watch then evaluates them.
	GatesPending bool `json:"gatesPending,omitempty"`
	// Analysis is the comparison that led to the last change.
	Analysis canary.Result `json:"analysis,omitzero"`
	// RolledBackAt is the share at which a rollback began, and Cause says why.
	RolledBackAt int    `json:"rolledBackAt,omitempty"`
	Cause        string `json:"cause,omitempty"`
	// Findings is set for a rollback, also for an operator's that is still waiting. It has its last lines once that has finished.
	Findings Findings `json:"findings,omitzero"`
	// RollbackGeneration is the generation of the desired state when a rollback began.
	RollbackGeneration int32 `json:"rollbackGeneration,omitempty"`
	// EndGeneration is the generation of the desired state when a rollback finished.
	EndGeneration int32 `json:"endGeneration,omitempty"`
	// Checks counts the times that the rollout entered [PhaseConfirming], and CheckedAt is the share that
	// Revision had before the last of them.
	Checks    int `json:"checks,omitempty"`
	CheckedAt int `json:"checkedAt,omitempty"`
	// CheckGeneration is the generation of the desired state when the last check began.
	CheckGeneration int32 `json:"checkGeneration,omitempty"`
	// BaselineUnfit is set once a check has shown that the baseline cannot serve the current requests.
	BaselineUnfit bool `json:"baselineUnfit,omitempty"`
	// BaselineTasks counts the recent attempts at tasks that a pool's baseline had made when the rollout began.
	BaselineTasks canary.Summary `json:"baselineTasks,omitzero"`
	// Suspects lists the revisions that were replaced, one after another, while they were being checked for a
	// regression. The failure of an application's release does not return to them.
	Suspects []string `json:"suspects,omitempty"`
	// ExitsBefore holds the unexpected exits of each slot of both revisions when the rollout began.
	ExitsBefore map[string]int `json:"exitsBefore,omitempty"`
	// UnavailableBefore lists the dependencies that were already down then. They do not suspend the watch.
	UnavailableBefore []string `json:"unavailableBefore,omitempty"`
	// CallersBefore holds the recent requests that each service which calls this one had served by then.
	CallersBefore map[string]canary.Summary `json:"callersBefore,omitempty"`
	// Experiments lists the tests of callers at one share of the traffic, in order.
	Experiments []Experiment `json:"experiments,omitempty"`
}

// Active reports whether the rollout may still change the traffic.
func (r Rollout) Active() bool {
	return r.Phase == PhaseWatching || r.SetsTraffic()
}

// SetsTraffic reports whether Percent determines the traffic split.
func (r Rollout) SetsTraffic() bool {
	return r.Phase == PhaseProgressing || r.Phase == PhaseConfirming || r.Phase == PhaseRollingBack
}

// Convicted reports whether the revision is being rolled back, and a proxy has convicted it. The proxies then send its
// requests to the baseline's running instances, however few those are, but they try it again after a minute. So the rollback
// neither takes steps, nor waits for more instances.
func (r Rollout) Convicted() bool { return r.Active() && r.Findings.Conviction.Revision != "" }

// Unanswered reports whether r was rolled back automatically, and d has had no deploy or traffic command since.
// It also covers a revision that was not the desired release, whose rollback leaves no failed release.
func (r Rollout) Unanswered(d Desired) bool {
	if r.Phase != PhaseRolledBack || r.Reason == ReasonAborted {
		return false
	}
	return d.StandingOf(r.EndGeneration).SameRelease() && !d.SplitChangedSince(r.EndGeneration)
}

// Watches reports whether a revision has traffic, and its rollout has yet to clear it or roll it back.
func (c Catalog) Watches(revision string) bool {
	r := c.Rollout
	if r.Revision != revision || PercentOf(c.Traffic, revision) == 0 {
		return false
	}
	endedInDoubt := r.Phase == PhaseComplete && (r.Reason == ReasonSuspected || r.Reason == ReasonSlower)
	return endedInDoubt || r.Active() && r.Phase != PhaseRollingBack
}

// RolloutStatus is a [Rollout] with its current Reason, Message and Analysis.
type RolloutStatus struct {
	Rollout
	Serving                  int  // the revision's current share of the traffic
	Crashes, BaselineCrashes int  // unexpected exits since the rollout began
	Waiting                  bool // the rollout waits for an operator to promote, abort or retry it
	// WatchLeft is the remaining time in [PhaseWatching], if known.
	WatchLeft time.Duration
}

// Promotion is an operator's approval for a canary to continue.
type Promotion struct {
	Revision string `json:"revision"`
	// Percent is the share up to which the canary's steps are skipped, inclusive.
	Percent int `json:"percent"`
}
