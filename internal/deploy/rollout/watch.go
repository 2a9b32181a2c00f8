package rollout

import (
	"fmt"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/judge"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
)

// overtime is how long after its window a revision without a result can still be rolled back.
const overtime = 24 * time.Hour

// apply makes the change that follows the verdict v on e.
func (r *release) apply(e judge.Evidence, v judge.Verdict) {
	if v.Experiment.State == service.ExperimentBlamed {
		r.brokenCaller = v.Experiment.Caller
	}
	switch change := judge.ChangeFor(e, v); change {
	case judge.RecordExperiment:
		r.recordExperiment(v.Experiment)
		r.explain(v.Reason, "%s", v.Message)
	case judge.RollBack:
		r.rollBack(v.Reason, rollbackCause(v))
	case judge.Advance:
		r.advance(e)
	case judge.StartCheck:
		if r.Phase == service.PhaseComplete && r.verified == r.Revision { // it became the fallback only for lack of requests
			r.verified = r.Baseline
		}
		r.CheckedAt, r.CheckGeneration = e.RequestedShare, r.s.Desired.Value.Generation
		r.startCheck(v.Reason, e.RequestedShare, min(checkShare, e.RequestedShare/2))
	case judge.TryOlderBaseline:
		if e.Baseline.State == judge.Dead || e.Baseline.State == judge.FailedToStart {
			r.giveUpBaseline()
		} else {
			r.skipBaseline()
		}
		r.explain(v.Reason, "%s, so %s gets its share for the comparison.", v.Cause, r.Baseline)
	case judge.EndCheck, judge.EndAllChecks:
		r.Percent = 100
		r.progress.apply(change, e, v)
	default:
		r.progress.apply(change, e, v)
	}
}

// startWatch ends the steps.
func (r *release) startWatch() {
	r.Step, r.Percent = len(r.Strategy.Canary), 100
	if !r.watched() {
		r.enter(service.PhaseComplete, service.ReasonNotVerified, "%s is deployed. Automatic rollback is off.", r.Revision)
		return
	}
	r.chooseBaseline(r.working)
	work := "requests"
	if r.s.IsPool() {
		work = "tasks"
	}
	r.enter(service.PhaseWatching, service.ReasonWatching, "%s", judge.WatchText(r.Revision, r.Baseline, work, r.window))
}

// watch judges a revision that has the share that an operator requested.
func (r *release) watch() judge.Evidence {
	if r.Phase != service.PhaseComplete {
		r.chooseBaseline(r.working)
	}
	if r.baselineIsBroken() {
		r.giveUpBaseline()
	}
	e := r.watchEvidence()
	v := judge.Judge(e)
	r.Analysis, r.windowLeft, r.suspected = e.Requests, e.WindowLeft, e.Suspicion() != ""
	r.setStanding(judge.StandingOf(e, v))
	r.apply(e, v)
	return e
}

// baselineIsBroken reports whether the baseline's instances show that a rollback should not try it.
func (r *release) baselineIsBroken() bool {
	baseline := r.crashes(r.Baseline)
	return baseline.repeated > 0 || baseline.dead || r.instances().State == judge.BothBroken
}

func (r *release) watchEvidence() judge.Evidence {
	elapsed, _ := r.stageCounter(0, r.Phase == service.PhaseWatching && r.outage.ongoing()) // the window opens again after an outage
	e := r.evidence(r.watchStage(elapsed))
	e.Elapsed = elapsed
	options := r.options()
	switch {
	case r.s.IsPool():
		tasks := r.observer.Suspect(r.service, r.Revision, r.Baseline, options)
		e.Tasks = judge.Tasks{Release: tasks.Revision, Baseline: tasks.Baseline}
		if tasks.Baseline.Requests < r.BaselineTasks.Requests { // an earlier leader counted them
			e.Tasks.Baseline = r.BaselineTasks
		}
	case e.Share == 0, e.RequestedShare == 0:
		return e
	case r.inManualSplit():
		e.Requests = r.compare("split")
	default:
		r.addHistory(&e, r.reference(), r.observer.Suspect(r.service, r.Revision, r.reference(), options))
	}
	r.addCallers(&e)
	if r.GatesPending {
		e.Gates = r.gates(e)
	}
	if r.Phase != service.PhaseComplete && !r.outage.ongoing() {
		e.WindowLeft = r.window - elapsed
	}
	return e
}

// watchStage returns the stage of a watch, given the time since its phase began or the revision's share changed.
func (r *release) watchStage(elapsed time.Duration) judge.Stage {
	// A revision is not verified while it is down.
	open := r.Phase != service.PhaseComplete && (elapsed < r.window || r.crashes(r.Revision).down)
	switch {
	case r.s.IsPool() && open:
		return judge.PoolWatching
	case r.s.IsPool():
		return judge.PoolClosing
	case open:
		return judge.Watching
	case r.Phase != service.PhaseComplete && !r.background: // the end of a window in the background is not stored
		return judge.Closing
	case elapsed < overtime:
		return judge.Overtime
	}
	return judge.Expired
}

// inManualSplit reports whether an operator has given the baseline traffic, so that the two can be compared without a check.
func (r *release) inManualSplit() bool {
	if r.background || r.Phase == service.PhaseComplete || r.Checks > 0 {
		return false
	}
	return r.view().Requested() < 100 && r.share(r.Baseline) > 0
}

// watchInOvertime judges a revision whose window ended without a result. A known problem stands until the
// revision is verified, because a new leader knows nothing about its earlier requests.
func (r *release) watchInOvertime() {
	stored, verified := r.Rollout, r.verified
	e := r.watch()
	switch {
	case r.Phase != service.PhaseComplete, r.Reason == service.ReasonVerified, r.Reason == stored.Reason:
		return
	case r.Reason == service.ReasonNoTraffic, r.Reason == service.ReasonDependencyUnavailable:
		r.Rollout = stored
	case stored.Reason != service.ReasonInconclusive:
		r.Rollout, r.verified = stored, verified
		if n := e.Errors.SucceededSince; n > 0 {
			r.Message += fmt.Sprintf(" Since then, its last %d requests have succeeded.", n)
		}
	}
}

// check compares a suspected revision with the baseline, which has a small share for that purpose.
func (r *release) check() {
	e := r.evidence(judge.Checking)
	// Errors from before the baseline had traffic have nothing to be compared with, and would only prolong the check.
	e.Requests = r.compare(fmt.Sprint(r.Checks, e.Baseline.Share > 0))
	e.Errors = r.errorTrend(e.Requests.Revision)
	e.Elapsed, _ = r.stageCounter(0, r.Baseline)
	if failed, ok := r.s.Operations().FailedTrafficChange(); ok {
		e.Baseline.State, e.Baseline.Failure = judge.FailedToStart, failed.Value.Error
	}
	r.Analysis = e.Requests
	r.apply(e, judge.Judge(e))
}
