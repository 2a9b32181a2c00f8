package rollout

import (
	"fmt"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/autoscale"
	"github.com/fairlead-platform/fairlead/internal/deploy/judge"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/alert"
	"github.com/fairlead-platform/fairlead/internal/schema/canary"
)

// StrategyAtHandover returns the strategy with which a revision whose instances are ready should get traffic.
// If that skips steps, it also says why. requested is the strategy that the desired state has now, and retried
// is whether an earlier attempt to deploy the revision failed.
func StrategyAtHandover(
	s *service.Snapshot, revision string, requested service.Strategy, retried bool, cs *service.ClusterState,
) (_ service.Strategy, whySkipped string) {
	v, own := s.RolloutOf(revision), s.Revision(revision).Value.Strategy
	baseline := s.Revision(v.Baseline).Value
	lost := len(baseline.SlotsOnLostHosts(cs)) == len(baseline.Slots)
	hadTimeToStart := retried || s.Catalog.Value.Rollout.Phase == service.PhaseRollingBack
	switch {
	case v.Phase != service.PhaseProgressing:
	case s.Stopped() && len(baseline.Slots) == 0:
		return own.WithoutSteps(), s.Service + " is stopped, so it has no traffic to divide"
	case isDead(baseline, cs), lost, hadTimeToStart && !hasLiveInstance(s, v.Baseline, cs):
		return own.WithoutSteps(), v.Baseline + " has no working instance"
	case len(own.Canary) > 0 && len(requested.Canary) == 0:
		return requested, "the deploy was repeated without them"
	}
	return own, ""
}

func hasLiveInstance(s *service.Snapshot, revision string, cs *service.ClusterState) bool {
	route := s.Routing().BuildRoute([]service.TrafficShare{{Revision: revision, Percent: 100}}, nil)
	return s.Routing().UnavailableRevision(route, cs, func(name string) bool { return name == revision }) == ""
}

// step continues a canary, slow start or surge-limited rollout. A bad revision is rolled back whatever else is going on.
func (r *release) step() {
	e := r.stepEvidence()
	v := judge.Judge(e)
	shift, shiftFailed := r.s.Operations().FailedTrafficChange()
	switch {
	case v.Outcome == judge.Fail && !r.replacingBaseline():
		r.apply(e, v)
	case r.runtimePause() != "":
		r.explain(service.ReasonShifting, "%s has %d%% of the traffic, and is %s.", r.Revision, e.Share, r.runtimePause())
	case r.replacementIsNoBetter():
		r.Baseline = r.FormerBaseline
		r.explain(service.ReasonShifting, "%s is no better than %s, which gets its traffic back.", r.verified, r.Baseline)
	case r.baselineNeedsReplacing():
		r.FormerBaseline, r.Baseline = r.Baseline, r.verified
		r.explain(service.ReasonShifting, "%s is failing and was never verified, so %s takes over its traffic.", r.FormerBaseline, r.Baseline)
	case r.onlyBaselineIsDead() && r.mayTakeOver():
		r.Strategy.MaxSurge, r.Step, r.Percent = "", len(r.Strategy.Canary), 100
		r.explain(service.ReasonShifting, "%s has no working instance, so %s gets all traffic without further steps.", r.Baseline, r.Revision)
	case shiftFailed && e.Stage != judge.UnguardedRamp:
		r.rollBack(alert.Reason(shift.Value.Code), shift.Value.Error)
	case e.Share != r.Percent, r.replacingBaseline(), r.s.Operations().HasOpenSaga(service.WorkTraffic):
		r.shifting()
	case e.Share == 100:
		r.startWatch()
	case r.s.Desired.Value.Paused:
		r.waiting = true
		r.explain(service.ReasonRolloutPaused,
			"%s is paused at %d%%, and is still rolled back if it regresses. To continue, run `fairlead rollout resume %s`.",
			r.Revision, e.Share, r.service)
	case e.Share != r.Target(), r.promoted(): // a surge limit approaches each step gradually
		r.advance(e)
	default:
		r.apply(e, v)
	}
}

func (r *release) stepEvidence() judge.Evidence {
	stage := judge.UnguardedRamp
	switch {
	case r.inCanary():
		stage = judge.Canary
	case *r.Strategy.AutoRollback:
		stage = judge.Ramp
	}
	e := r.evidence(stage)
	e.Requests = r.compare("steps")
	r.Analysis = e.Requests
	// The step begins again after a failure of both revisions, and after a pause of the runtime.
	e.Elapsed, e.StepRequests = r.stageCounter(e.Requests.Compared, r.Step, r.Baseline, e.Requests.BothFailing, r.runtimePause() != "")
	e.Gates = r.gates(e)
	r.addCallers(&e)
	return e
}

func (r *release) gates(e judge.Evidence) (gates []judge.Gate) {
	round := fmt.Sprint(r.revision(r.Revision).UID, " ", e.Share)
	for _, text := range r.Strategy.Gates {
		gate, err := service.ParseGate(text)
		g := judge.Gate{Gate: gate.For(r.service, r.Revision, r.Baseline)}
		switch {
		case err != nil:
			g.Readings = []judge.Reading{{Error: err.Error()}}
		case e.Elapsed >= judge.GatesBegin(r.Strategy):
			g.Readings = r.observer.Readings(r.service, round, g.Query)
		}
		gates = append(gates, g)
	}
	return gates
}

// advance raises the revision's share, as soon as nothing else is changing its instances.
func (r *release) advance(e judge.Evidence) {
	switch {
	case r.s.Operations().RolloutRunning(), r.s.Operations().InstancesInUseBySaga():
		r.explain(service.ReasonShifting, "%s has %d%% of the traffic. Waiting for another operation to finish.", r.Revision, e.Share)
	case !r.view().Resized(r.cs), r.awaitsAutoscaler(e.Elapsed):
		r.explain(service.ReasonShifting, "%s has %d%% of the traffic. Waiting for instances of %s to stop.", r.Revision, e.Share, r.Baseline)
	default:
		for r.Step < len(r.Strategy.Canary) && (e.Share == r.Target() || r.promoted()) {
			r.Step++
		}
		r.Percent = r.view().NextPercent()
		r.shifting()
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

// baselineNeedsReplacing reports whether the baseline is unverified and fails, so that the last verified revision should
// serve the rest of the traffic. That happens at most once.
func (r *release) baselineNeedsReplacing() bool {
	switch {
	case r.FormerBaseline != "", r.Percent == 100:
		return false
	case !r.s.Releases().AwaitsVerification(r.Baseline), !r.revision(r.Revision).CanShareTraffic(r.revision(r.verified)):
		return false
	}
	suspicion := r.observer.Suspect(r.service, r.Baseline, r.verified, canary.Options{WarmingUp: true}).Kind
	failsRequests := suspicion.Justifies(false) && judge.BaselineFails(r.Analysis)
	return r.baselineCrashes() || failsRequests
}

// baselineCrashes reports whether the baseline's instances fail for a reason that the verified revision does not share.
func (r *release) baselineCrashes() bool {
	baseline := r.crashes(r.Baseline)
	broken := baseline.looping() || baseline.dead || r.bothCrash() || Overdue(r.s, r.Baseline, r.cs, r.observer)
	alone := r.outlasts(baseline, r.crashes(r.verified))
	return !r.outageExplainsCrashes() && broken && alone
}

// replacingBaseline reports whether the baseline's replacement has yet to serve. Until it does, nothing shows that it
// does any better.
func (r *release) replacingBaseline() bool {
	return r.FormerBaseline != r.Baseline && r.share(r.FormerBaseline) > 0
}

func (r *release) replacementIsNoBetter() bool {
	if r.FormerBaseline == "" || r.FormerBaseline == r.Baseline {
		return false
	}
	_, didNotStart := r.s.Operations().FailedTrafficChange()
	return didNotStart || r.Analysis.BaselineUnfit || r.Analysis.BothFailing
}

func (r *release) onlyBaselineIsDead() bool {
	own, baseline := r.crashes(r.Revision), r.crashes(r.Baseline)
	return r.outlasts(baseline, own) && baseline.dead && own.healthy > 0
}

// mayTakeOver reports whether the revision may skip its remaining steps.
func (r *release) mayTakeOver() bool {
	return r.Percent < 100 && !r.s.Desired.Value.Paused && !r.replacingBaseline()
}
