package rollout

import (
	"github.com/fairlead-platform/fairlead/internal/deploy/judge"
	"github.com/fairlead-platform/fairlead/internal/deploy/placement"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/canary"
)

// This file deals with a baseline that fails while it has the rest of the traffic, during the steps.

// cannotServe reports whether a baseline is of no use for the steps of a deploy. retried is as for [StrategyAtHandover].
func cannotServe(s *service.Snapshot, baseline service.Revision, retried bool, cs *service.ClusterState) bool {
	lost := len(placement.SlotsOnLostHosts(baseline, cs)) == len(baseline.Slots)
	if lost || isDead(baseline, cs) {
		return true
	}
	hadTimeToStart := retried || s.Catalog.Value.Rollout.Phase == service.PhaseRollingBack
	return hadTimeToStart && !hasLiveInstance(s, baseline.Name, cs)
}

func hasLiveInstance(s *service.Snapshot, revision string, cs *service.ClusterState) bool {
	route := s.Routing().BuildRoute([]service.TrafficShare{{Revision: revision, Percent: 100}}, nil)
	return s.Routing().UnavailableRevision(route, cs, func(name string) bool { return name == revision }) == ""
}

// mendBaseline finds the baseline's share another home if it needs one, and reports whether it has.
func (r *release) mendBaseline() bool {
	switch {
	case r.replacementIsNoBetter():
		r.Baseline = r.FormerBaseline
		r.explain(service.ReasonShifting, "%s is no better than %s, which gets its traffic back.", r.verified, r.Baseline)
	case r.baselineIsReplaceable() && r.baselineFails():
		r.FormerBaseline, r.Baseline = r.Baseline, r.verified
		r.explain(service.ReasonShifting, "%s is failing and was never verified, so %s takes over its traffic.", r.FormerBaseline, r.Baseline)
	case r.onlyBaselineIsDead() && r.mayTakeOver():
		r.Strategy.MaxSurge = ""
		r.Step, r.Percent = len(r.Strategy.Canary), 100
		r.explain(service.ReasonShifting, "%s has no working instance, so %s gets all traffic without further steps.", r.Baseline, r.Revision)
	default:
		return false
	}
	return true
}

// baselineIsReplaceable reports whether the baseline is unverified, and the last verified revision could serve its share.
// It is replaced at most once.
func (r *release) baselineIsReplaceable() bool {
	if r.FormerBaseline != "" || r.Percent == 100 {
		return false
	}
	return r.s.Releases().AwaitsVerification(r.Baseline) && r.revision(r.Revision).CanShareTraffic(r.revision(r.verified))
}

func (r *release) baselineFails() bool {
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

// baselineIsReplaced reports whether the last verified revision has taken the first baseline's place, and keeps it.
func (r *release) baselineIsReplaced() bool {
	return r.FormerBaseline != "" && r.FormerBaseline != r.Baseline
}

// replacingBaseline reports whether the baseline's replacement has yet to serve. Until it does, nothing shows that it
// does any better.
func (r *release) replacingBaseline() bool {
	return r.baselineIsReplaced() && r.share(r.FormerBaseline) > 0
}

func (r *release) replacementIsNoBetter() bool {
	if !r.baselineIsReplaced() {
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
