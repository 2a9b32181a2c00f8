package service

import (
	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
)

// stillWaits reports whether a suspended saga has no reason to run yet.
func (p planner) stillWaits(r saga.Record) bool {
	if r.WaitingFor() != "" { // for a runtime, which only another try may show to be available
		return !p.cluster.RetryDue(r)
	}
	if r.CurrentStep() == StepRelease { // it also runs to update its text
		return p.snapshot.ReleaseWait(p.snapshot.ReleaseToRun(r).Value, p.cluster) == r.Step(StepRelease).Text
	}
	return false
}
