package judge

import (
	"slices"

	"github.com/fairlead-platform/fairlead/internal/deploy/service"
)

// Change is what a rollout does about a verdict.
type Change string

const (
	Hold     Change = "hold" // only the explanation changes
	RollBack Change = "roll back"

	Advance       Change = "advance"        // to the next step
	AwaitApproval Change = "await approval" // the strategy pauses after this step
	AskOperator   Change = "ask operator"   // the step cannot end by itself

	StartCheck       Change = "start check"
	TryOlderBaseline Change = "try older baseline"
	EndCheck         Change = "end check"         // the watch starts again
	EndAllChecks     Change = "end checks"        // another would be no more conclusive
	Finish           Change = "finish"            // the window is over, whatever the result
	RecordExperiment Change = "record experiment" // the verdict has its next state

	applyPolicy Change = "apply policy" // see policies
)

var (
	steps      = []Stage{Canary, Ramp, UnguardedRamp}
	watch      = []Stage{Watching, Closing, Overtime}
	check      = []Stage{Checking}
	experiment = []Stage{Withdrawn, Returned, WithdrawnAgain}
	finished   = []Stage{Closing, Overtime, Expired, PoolClosing}
)

// changes is searched in order. An empty cell matches anything, and a verdict without a row holds the rollout.
var changes = []struct {
	stages  []Stage
	outcome Outcome
	need    Need
	change  Change
}{
	{nil, Fail, "", RollBack},
	{nil, Unknown, NeedsExperiment, RecordExperiment},
	{experiment, Unknown, NeedsOperator, RecordExperiment},
	{experiment, Pass, "", RecordExperiment},
	{steps, Pass, "", Advance},
	{steps, Unknown, NeedsRequests, applyPolicy},
	{steps, Unknown, NeedsOperator, AskOperator},
	{watch, Unknown, NeedsCheck, StartCheck},
	{check, Unknown, NeedsOlderBaseline, TryOlderBaseline},
	{check, Unknown, NeedsRequests, EndAllChecks},
	{check, Unknown, NeedsOperator, EndCheck},
	{check, Pass, "", EndCheck},
	{finished, Pass, "", Finish},
	{finished, Unknown, "", Finish},
}

var policies = map[service.InconclusivePolicy]Change{
	service.InconclusivePause:    AskOperator,
	service.InconclusivePromote:  Advance,
	service.InconclusiveRollback: RollBack,
}

// ChangeFor returns what to do about v, the verdict on e.
func ChangeFor(e Evidence, v Verdict) Change {
	change := lookUp(e.Stage, v)
	if change == applyPolicy {
		change = policies[e.Strategy.OnInconclusive]
	}
	if change == Advance && slices.Contains(e.Strategy.PauseAt, e.Share) {
		return AwaitApproval
	}
	return change
}

func lookUp(stage Stage, v Verdict) Change {
	for _, row := range changes {
		inStage := row.stages == nil || slices.Contains(row.stages, stage)
		hasNeed := row.need == "" || row.need == v.Need
		if inStage && row.outcome == v.Outcome && hasNeed {
			return row.change
		}
	}
	return Hold
}
