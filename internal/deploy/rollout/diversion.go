package rollout

import (
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/judge"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
)

// A proxy that convicts a revision sends its requests to the baseline, but tries it again after a minute. A rollback can
// take longer than that, if a surge limit has left the baseline with too few instances. The rollout then adopts the
// conviction, and the route itself diverts the revision's requests.

// divertAfter is how long a rollback may take before the route is changed. Most have finished by then.
const divertAfter = 5 * time.Second

// nextDiversion returns the next value of [service.Rollout.Diversion].
func (r *release) nextDiversion() (none routing.Conviction) {
	leaving := r.beingRolledBack()
	leavingFor := r.timer(r.Revision+" leaving", leaving)
	switch {
	case !r.mayDivert():
		return none
	case r.Diverted():
		return r.Diversion
	case leaving && leavingFor >= divertAfter:
		var e judge.Evidence
		r.addConvictions(&e, r.cs.Gateways)
		return e.Conviction
	}
	return none
}

// beingRolledBack reports whether the rollout or an operator has begun to roll the revision back.
func (r *release) beingRolledBack() bool {
	return r.Phase == service.PhaseRollingBack || r.Active() && !r.view().IsCurrent()
}

// mayDivert reports whether the revision has requests that the baseline could answer, and nobody has chosen to keep it.
func (r *release) mayDivert() bool {
	baseline := r.crashes(r.Baseline)
	baselineRuns := baseline.healthy > 0 || baseline.unreported > 0
	awaitsFix := r.Phase == service.PhaseCanceled && r.deploying()
	return r.share(r.Revision) > 0 && baselineRuns && (r.Active() || awaitsFix)
}
