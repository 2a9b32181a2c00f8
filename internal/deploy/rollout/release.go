package rollout

import (
	"cmp"

	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/alert"
)

// release is the rollout of one revision while it is being decided. Its methods change the record in place.
type release struct {
	progress
	s  *service.Snapshot
	cs *service.ClusterState

	verified string   // the service's last verified revision
	working  []string // see [service.Catalog.Working]

	// background is set if the rollout is not the stored one. It then must not start a comparison.
	background bool
	outage     outage
	overdue    bool                  // see [Overdue]
	counted    map[string]crashCount // by revision

	suspected    bool   // see [Decision.Suspected]
	retry        bool   // see [Decision.Retry]
	brokenCaller string // see [Decision.BrokenCaller]
}

// newRelease also makes the observations that must be repeated in every phase.
func newRelease(s *service.Snapshot, record service.Rollout, cs *service.ClusterState, o Observer) *release {
	c := &s.Catalog.Value
	r := &release{
		Rollout: record, service: s.Service, observer: o, window: o.WatchPeriod(),
		s: s, cs: cs, verified: c.Verified, working: c.Working, counted: map[string]crashCount{},
	}
	r.outage = r.findOutage()
	r.overdue = Overdue(s, r.Revision, cs, o) && !r.outage.recent()
	r.crashes(r.Revision)
	r.crashes(r.Baseline)
	return r
}

// decide obeys the application and operators first, and otherwise has the revision judged.
func (r *release) decide() {
	switch {
	case r.s.Hold.Baseline != "":
		r.followApplication()
	case inOvertime(r.s):
		r.watchInOvertime()
	case r.Active():
		if obeyed := r.obeyOperator(); !obeyed {
			r.judgePhase()
		}
	}
}

// obeyOperator reports whether a command, or a rollback that has begun, leaves nothing to judge.
func (r *release) obeyOperator() bool {
	v := r.view()
	splitByHand := r.SetsTraffic() && !v.InEffect()
	switch {
	case !v.IsCurrent():
		r.yieldToRollback()
	case v.Overruled():
		r.keepForOperator()
	case r.Phase == service.PhaseRollingBack:
		r.continueRollback()
	case r.s.Desired.Value.ResumesRollback(r.Revision):
		r.rollBack(service.ReasonRollbackRequested, "an operator asked for a rollback, whose first attempt failed")
	case r.s.Desired.Value.AbortedRollout == r.Revision:
		r.rollBack(service.ReasonAborted, "an operator aborted its rollout")
	case splitByHand:
		r.startWatch()
	case r.s.Stopped():
		r.awaitStart()
	default:
		return false
	}
	return true
}

func (r *release) judgePhase() {
	r.Findings = service.Findings{} // of a rollback that was called off
	switch {
	case r.Experiment().Running():
		r.experiment()
	case r.Phase == service.PhaseProgressing:
		r.step()
	case r.Phase == service.PhaseConfirming:
		r.check()
	default:
		r.watch()
	}
}

// followApplication rolls the revision back because another workload of its release has failed.
func (r *release) followApplication() {
	if latest := r.s.EffectiveLatestRevision(); r.Revision != latest { // an earlier rollback has returned to it
		r.Rollout = r.s.Releases().NewWatch(latest)
	}
	r.Baseline = r.s.Hold.Baseline
	r.rollBack(alert.Reason(service.FailureRelease), r.s.Hold.Cause)
}

// yieldToRollback ends the rollout once an operator's rollback has moved the traffic. Until then, that may fail or be aborted.
func (r *release) yieldToRollback() {
	if r.s.Catalog.Value.Latest != cmp.Or(r.Latest, r.Revision) {
		r.enter(service.PhaseCanceled, service.ReasonAborted, "The rollout of %s was canceled by a rollback.", r.Revision)
	} else if r.adoptConviction() {
		r.explain(r.Reason, "%s is being rolled back, and fails requests: %s.", r.Revision, r.Findings.Conviction)
	}
}

func (r *release) keepForOperator() {
	r.becomeFallback() // or it would be watched, and rolled back again on the evidence that the operator has seen
	r.Step, r.Percent = len(r.Strategy.Canary), 100
	r.enter(service.PhaseComplete, service.ReasonNotVerified, "An operator has chosen to keep %s, whose rollback to %s had not finished.",
		r.Revision, r.Baseline)
}

// awaitStart holds the rollout of a stopped workload, whose step or watch begins again when it is started.
func (r *release) awaitStart() {
	r.timer(r.Revision, "stopped")
	if r.Phase == service.PhaseConfirming {
		r.startWatch()
		return
	}
	r.waiting = r.Phase == service.PhaseProgressing
	r.explain(service.ReasonNoTraffic, "%s is judged once %s is started.", r.Revision, r.service)
}

func (r *release) decision() Decision {
	return Decision{
		Rollout: r.Rollout, Serving: r.share(r.Revision), Waiting: r.waiting, WatchLeft: r.windowLeft,
		Crashes: r.crashes(r.Revision).exits, BaselineCrashes: r.crashes(r.Baseline).exits,
		Verified: r.verified, Working: r.working, Suspected: r.suspected, Retry: r.retry, BrokenCaller: r.brokenCaller,
	}
}

func (r *release) view() service.RolloutView { return r.s.ViewRollout(r.Rollout) }

func (r *release) revision(name string) service.Revision { return r.s.Revision(name).Value }

// share returns the percentage of the traffic that the named revision has now.
func (r *release) share(name string) int { return service.PercentOf(r.s.Catalog.Value.Traffic, name) }
