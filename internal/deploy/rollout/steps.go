package rollout

import (
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/autoscale"
	"github.com/fairlead-platform/fairlead/internal/deploy/judge"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/alert"
)

// StrategyAtHandover returns the strategy with which a revision whose instances are ready should get traffic.
// If that skips steps, it also says why. requested is the strategy that the desired state has now, and retried
// is whether an earlier attempt to deploy the revision failed.
func StrategyAtHandover(
	s *service.Snapshot, revision string, requested service.Strategy, retried bool, cs *service.ClusterState,
) (_ service.Strategy, whySkipped string) {
	v, own := s.RolloutOf(revision), s.Revision(revision).Value.Strategy
	if v.Phase != service.PhaseProgressing {
		return own, ""
	}
	baseline := s.Revision(v.Baseline).Value
	switch {
	case s.Stopped() && len(baseline.Slots) == 0:
		return own.WithoutSteps(), s.Service + " is stopped, so it has no traffic to divide"
	case cannotServe(s, baseline, retried, cs):
		return own.WithoutSteps(), v.Baseline + " has no working instance"
	case len(own.Canary) > 0 && len(requested.Canary) == 0:
		return requested, "the deploy was repeated without them"
	}
	return own, ""
}

// step continues a canary, slow start or surge-limited rollout. A bad revision is rolled back whatever else is going on.
func (r *release) step() {
	e := r.stepEvidence()
	v := judge.Judge(e)
	if v.Outcome == judge.Fail && !r.replacingBaseline() {
		r.apply(e, v)
		return
	}
	if pause := r.runtimePause(); pause != "" {
		r.explain(service.ReasonShifting, "%s has %d%% of the traffic, and is %s.", r.Revision, e.Share, pause)
		return
	}
	if r.mendBaseline() {
		return
	}
	switch r.stepState(e) {
	case shiftFailed:
		shift, _ := r.s.Operations().FailedTrafficChange()
		r.rollBack(alert.Reason(shift.Value.Code), shift.Value.Error)
	case shiftRunning:
		r.shifting()
	case stepsDone:
		r.startWatch()
	case stepPaused:
		r.waiting = true
		r.explain(service.ReasonRolloutPaused,
			"%s is paused at %d%%, and is still rolled back if it regresses. To continue, run `fairlead rollout resume %s`.",
			r.Revision, e.Share, r.service)
	case stepApproaching, stepPromoted:
		r.advance(e)
	case stepUnderway:
		r.apply(e, v)
	}
}

// stepState is how far the current step has got, whatever the verdict on it.
type stepState int

const (
	shiftRunning    stepState = iota // the traffic does not have the rollout's split yet
	shiftFailed                      // and will not get it
	stepApproaching                  // a surge limit raises the share gradually
	stepUnderway                     // the verdict ends it
	stepPaused
	stepPromoted
	stepsDone
)

func (r *release) stepState(e judge.Evidence) stepState {
	_, failed := r.s.Operations().FailedTrafficChange()
	switch {
	case failed && e.Stage != judge.UnguardedRamp:
		return shiftFailed
	case e.Share != r.Percent, r.replacingBaseline(), r.s.Operations().HasOpenSaga(service.WorkTraffic):
		return shiftRunning
	case e.Share == 100:
		return stepsDone
	case r.s.Desired.Value.Paused:
		return stepPaused
	case e.Share != r.Target():
		return stepApproaching
	case r.promoted():
		return stepPromoted
	}
	return stepUnderway
}

func (r *release) stepStage() judge.Stage {
	switch {
	case r.inCanary():
		return judge.Canary
	case *r.Strategy.AutoRollback:
		return judge.Ramp
	}
	return judge.UnguardedRamp
}

func (r *release) stepEvidence() judge.Evidence {
	e := r.evidence(r.stepStage())
	e.Requests = r.compare("steps")
	r.Analysis = e.Requests
	// The step begins again after a failure of both revisions, and after a pause of the runtime.
	e.Elapsed, e.StepRequests = r.stageCounter(e.Requests.Compared, r.Step, r.Baseline, e.Requests.BothFailing, r.runtimePause() != "")
	e.Gates = r.gates(e)
	r.addCallers(&e)
	return e
}

// advance raises the revision's share, as soon as nothing else is changing its instances.
func (r *release) advance(e judge.Evidence) {
	switch {
	case r.s.Operations().RolloutRunning(), r.s.Operations().InstancesInUseBySaga():
		r.explain(service.ReasonShifting, "%s has %d%% of the traffic. Waiting for another operation to finish.", r.Revision, e.Share)
	case !r.view().Resized(r.cs), r.awaitsAutoscaler(e.Elapsed):
		r.explain(service.ReasonShifting, "%s has %d%% of the traffic. Waiting for instances of %s to stop.", r.Revision, e.Share, r.Baseline)
	default:
		r.endSteps(e)
		r.Percent = r.view().NextPercent()
		r.shifting()
	}
}

// endSteps ends the step whose share the revision has, and those that an operator has skipped.
func (r *release) endSteps(e judge.Evidence) {
	for r.Step < len(r.Strategy.Canary) {
		if e.Share != r.Target() && !r.promoted() {
			return
		}
		r.Step++
		r.GatesPending = !e.MeetsGates()
	}
}

func (r *release) shifting() {
	r.explain(service.ReasonShifting, "Moving %d%% of the traffic to %s.", r.Percent, r.Revision)
}

// awaitsAutoscaler reports whether the baseline may still shed instances, which a surge limit counts.
func (r *release) awaitsAutoscaler(elapsed time.Duration) bool {
	if r.Strategy.MaxSurge == "" || !r.s.Scaling().Autoscaled() {
		return false
	}
	baseline := r.revision(r.Baseline)
	return elapsed < autoscale.ShedTime && len(baseline.Slots) > r.s.Scaling().ScalingSpec(baseline).Min
}

// runtimePause says why the revision's runtime cannot act, or returns "".
func (r *release) runtimePause() string {
	return r.cs.PauseReason(r.revision(r.Revision).Template.KubernetesRuntime())
}

// promoted reports whether an operator has ended the current step, or repeated the deploy without steps.
func (r *release) promoted() bool {
	d := &r.s.Desired.Value
	if d.StrategyOverride.Immediate && r.s.IsDesired(r.Revision) {
		return true
	}
	return d.Promotion.Revision == r.Revision && d.Promotion.Percent >= r.Target()
}
