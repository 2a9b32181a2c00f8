package rollout

import (
	"fmt"
	"slices"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/autoscale"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/alert"
	"github.com/fairlead-platform/fairlead/internal/schema/canary"
)

// autoscaledSurgeDelay is the time between the steps of a surge-limited rollout of an autoscaled service.
// It lets the autoscaler remove the baseline's surplus instances.
const autoscaledSurgeDelay = autoscale.ScaleDownDelay + 2*autoscale.MeanWindow

// afterWarmUp is the least time that an undecided step gets to judge latency once the warm-up has ended.
const afterWarmUp = 15 * time.Second

// StrategyAtHandover returns the strategy with which a revision whose instances are ready should get traffic.
// If that skips steps, it also says why. requested is the strategy that the desired state has now, and retried
// is whether an earlier attempt to deploy the revision failed.
func StrategyAtHandover(
	s *service.Snapshot, revision string, requested service.Strategy, retried bool, cs *service.ClusterState,
) (_ service.Strategy, whySkipped string) {
	v, own := s.RolloutOf(revision), s.Revision(revision).Value.Strategy
	baseline := s.Revision(v.Baseline).Value
	lost := len(baseline.SlotsOnLostHosts(cs)) == len(baseline.Slots)
	isBaseline := func(name string) bool { return name == v.Baseline }
	overdue := retried || s.Catalog.Value.Rollout.Phase == service.PhaseRollingBack
	switch {
	case v.Phase != service.PhaseProgressing:
	case s.Stopped() && len(baseline.Slots) == 0:
		return own.WithoutSteps(), s.Service + " is stopped, so it has no traffic to divide"
	case isDead(baseline, cs), lost,
		overdue && s.Routing().UnavailableRevision(
			s.Routing().BuildRoute([]service.TrafficShare{{Revision: v.Baseline, Percent: 100}}, nil), cs, isBaseline) != "":
		return own.WithoutSteps(), v.Baseline + " has no working instance"
	case len(own.Canary) > 0 && len(requested.Canary) == 0:
		return requested, "the deploy was repeated without them"
	}
	return own, ""
}

// inCanary reports whether the rollout is at a step of a canary.
func (j *judge) inCanary() bool {
	return j.Phase == service.PhaseProgressing && len(j.Strategy.Canary) > 0 && !j.Strategy.SlowStart
}

// progress judges a canary, slow start or surge-limited rollout.
func (j *judge) progress() service.Rollout {
	j.compare("steps")
	d, st, serving := j.s.Desired.Value, j.Strategy, j.Serving(j.Revision)
	guarded := j.inCanary() || *st.AutoRollback
	// Until a replacement for the baseline serves, nothing shows that it does any better.
	replacingBaseline := j.FormerBaseline != j.Baseline && j.Serving(j.FormerBaseline) > 0
	if reason, cause := j.failure(); guarded && reason != "" && !replacingBaseline {
		return j.rollBack(reason, cause)
	}
	if reason := j.cs.PauseReason(j.revision(j.Revision).Template.KubernetesRuntime()); reason != "" {
		j.observer.Progress(j.s.Service, j.Revision, "paused", 0) // the step begins again afterwards
		return j.explain(service.ReasonShifting, "%s has %d%% of the traffic, and is %s.", j.Revision, serving, reason)
	}
	if next, ok := j.changeBaseline(); ok {
		return next
	}
	onlyBaselineDead := j.outlasts(j.baselineCrashes, j.crashes) && j.baselineCrashes.dead && j.crashes.healthy > 0
	if j.Percent < 100 && !d.Paused && !replacingBaseline && onlyBaselineDead {
		j.Strategy.MaxSurge, j.Step, j.Percent = "", len(st.Canary), 100
		return j.explain(service.ReasonShifting, "%s has no working instance, so %s gets all traffic without further steps.", j.Baseline, j.Revision)
	}
	if failed, ok := j.s.Operations().FailedTrafficChange(); ok && guarded {
		return j.rollBack(alert.Reason(failed.Value.Code), failed.Value.Error)
	}
	elapsed, requests := j.stageProgress(j.Analysis.Compared)
	switch {
	case serving != j.Percent || j.s.Operations().HasOpenSaga(service.WorkTraffic):
		return j.shifting()
	case serving == 100:
		return j.watching()
	case d.Paused:
		j.waiting = true
		return j.explain(service.ReasonRolloutPaused,
			"%s is paused at %d%%, and is still rolled back if it regresses. To continue, run `fairlead rollout resume %s`.",
			j.Revision, serving, j.s.Service)
	case serving == j.Target() && !j.promoted():
		if next, passed := j.judgeStep(elapsed, requests); !passed {
			return next
		}
	}
	if j.s.Operations().RolloutRunning() || j.s.Operations().InstancesInUseBySaga() {
		return j.explain(service.ReasonShifting, "%s has %d%% of the traffic. Waiting for another operation to finish.", j.Revision, serving)
	}
	if !j.Resized(j.cs) || st.MaxSurge != "" && j.s.Scaling().Autoscaled() && elapsed < autoscaledSurgeDelay && len(j.revision(j.Baseline).Slots) > 1 {
		return j.explain(service.ReasonShifting, "%s has %d%% of the traffic. Waiting for instances of %s to stop.", j.Revision, serving, j.Baseline)
	}
	for j.Step < len(st.Canary) && (serving == j.Target() || j.promoted()) {
		j.Step++
	}
	j.Percent = j.NextPercent()
	return j.shifting()
}

// promoted reports whether an operator has ended the current step, or repeated the deploy without steps.
func (j *judge) promoted() bool {
	d := j.s.Desired.Value
	return d.Promotion.Revision == j.Revision && d.Promotion.Percent >= j.Target() ||
		d.StrategyOverride.Immediate && j.s.IsDesired(j.Revision)
}

// changeBaseline replaces a baseline that is unverified and fails by the last verified revision, which then
// serves the rest of the traffic. It undoes that if the replacement is no better. Each happens at most once.
func (j *judge) changeBaseline() (_ service.Rollout, changed bool) {
	a := j.Analysis
	if former := j.FormerBaseline; former != "" {
		if _, failed := j.s.Operations().FailedTrafficChange(); former == j.Baseline || !failed && !a.BaselineUnfit && !a.BothFailing {
			return j.Rollout, false
		}
		j.Baseline = former
		return j.explain(service.ReasonShifting, "%s is no better than %s, which gets its traffic back.", j.verified, former), true
	}
	if j.Percent == 100 || !j.s.Releases().AwaitsVerification(j.Baseline) || !j.revision(j.Revision).CanShareTraffic(j.revision(j.verified)) {
		return j.Rollout, false
	}
	j.suspicion = j.observer.Suspect(j.s.Service, j.Baseline, j.verified, canary.Options{WarmingUp: true}).Kind
	alone := a.Revision.Requests >= minFailingRequests && a.Baseline.Errors >= minFailingRequests && errorRate(a.Baseline) > 2*errorRate(a.Revision)
	failsRequests := j.suspicion.Justifies(false) && (alone || a.BothFailing)
	crashes := j.baselineCrashes.looping() || j.baselineCrashes.dead || j.bothCrash() || Overdue(j.s, j.Baseline, j.cs, j.observer)
	if outlasts := j.outlasts(j.baselineCrashes, j.countCrashes(j.verified)); j.outageExplainsCrashes() || !outlasts {
		crashes = false
	}
	if !failsRequests && !crashes {
		return j.Rollout, false
	}
	j.FormerBaseline, j.Baseline = j.Baseline, j.verified
	return j.explain(service.ReasonShifting, "%s is failing and was never verified, so %s takes over its traffic.", j.FormerBaseline, j.Baseline), true
}

// judgeStep reports whether the current step is over, given its duration and requests so far.
func (j *judge) judgeStep(elapsed time.Duration, requests uint64) (_ service.Rollout, passed bool) {
	st, a := j.Strategy, j.Analysis
	if elapsed < st.StepDuration && (st.SlowStart || !j.bothCrash()) {
		return j.explain(service.ReasonAnalyzing, "%s has %d%% of the traffic, and is being compared with %s.", j.Revision, j.Percent, j.Baseline), false
	}
	if st.SlowStart {
		return j.Rollout, true
	}
	commands := fmt.Sprintf("Run `fairlead promote %s` or `fairlead abort %[1]s`.", j.s.Service)
	lack, timeout := "", st.StepTimeout
	switch {
	case a.BothFailing || j.bothCrash():
		j.waiting = elapsed >= timeout
		return j.bothFailing(), false
	case j.crashes.down:
		return j.explain(service.ReasonAnalyzing, "%s has %d%% of the traffic, but none of its instances is ready.", j.Revision, j.Percent), false
	case a.Undecided:
		lack, timeout = j.doubt(), max(timeout, st.WarmUp+afterWarmUp)
	case requests < uint64(st.MinRequests):
		lack = fmt.Sprintf("only %d of the %d requests that this step needs could be compared", requests, st.MinRequests)
	case j.crashes.exits > 0 && j.baselineCrashes.exits == 0 && j.crashes.recovering(st.StepDuration):
		lack = "one of its instances exited during this step"
	}
	if lack != "" {
		switch {
		case elapsed < timeout:
			return j.explain(service.ReasonInconclusive,
				"The canary of %s is inconclusive so far at %d%%, and continues: %s.", j.Revision, j.Percent, lack), false
		case st.OnInconclusive == service.InconclusivePause, a.Dissenter != "", a.Undecided && (a.BaselineUnfit || a.Rejecting):
			// One workload must not decide. Nor can a policy tell whether different answers are intended.
			j.waiting = true
			return j.explain(service.ReasonInconclusive, "The canary of %s is inconclusive at %d%%: %s. %s", j.Revision, j.Percent, lack, commands), false
		case st.OnInconclusive == service.InconclusiveRollback:
			return j.rollBack(service.ReasonInconclusive, "its canary was inconclusive, because "+lack), false
		}
	}
	if slices.Contains(st.PauseAt, j.Percent) {
		j.waiting = true
		result := "passed"
		if lack != "" {
			result = "was inconclusive"
		}
		return j.explain(service.ReasonAwaitingPromotion,
			"The canary of %s %s at %d%%, and waits for approval. %s", j.Revision, result, j.Percent, commands), false
	}
	return j.Rollout, true
}
