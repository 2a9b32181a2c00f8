package service

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/autoscale"
	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
	"github.com/fairlead-platform/fairlead/internal/model/alert"
	"github.com/fairlead-platform/fairlead/internal/model/canary"
	"github.com/fairlead-platform/fairlead/internal/model/routing"
)

// RolloutObserver provides the measurements that a rollout is judged by. They are kept in the leader's
// memory, so a new leader repeats the current step.
type RolloutObserver interface {
	// Compare returns the comparison of two revisions that share the traffic.
	Compare(canary.Key, canary.Options) canary.Result
	// Suspect reports whether a revision that has all traffic does worse than its baseline used to.
	Suspect(service, revision, baseline string, o canary.Options) canary.Suspicion
	// Progress returns how much time has passed, and by how much requests has grown, since the first call
	// with this service and stage.
	Progress(service, stage string, requests uint64) (time.Duration, uint64)
	// WatchPeriod returns how long a revision is watched. It is not positive if none is.
	WatchPeriod() time.Duration
}

// Settings for confirming a suspected regression with the warm baseline.
const (
	confirmShare    = 10 // percent of the traffic that the baseline gets
	confirmDuration = time.Minute
	confirmTimeout  = 10 * time.Minute // applies while the comparison is undecided
	confirmInterval = time.Minute      // between checks
	maxChecks       = 3
)

// autoscaledSurgeDelay is the time between the steps of a surge-limited rollout of an autoscaled service.
// It lets the autoscaler remove the baseline's surplus instances.
const autoscaledSurgeDelay = autoscale.ScaleDownDelay + 2*autoscale.MeanWindow

// A revision is in a crash loop if it has had minCrashes exits, and a third of its instances have had two.
const minCrashes = 3

// A revision is never verified if a quarter of its requests, and at least minFailingRequests, have failed.
const minFailingRequests = 5

// planRollout plans to store the rollout's next phase, step or share.
func (p planner) planRollout() Work {
	status, changed := p.snapshot.RolloutStatus(p.cluster)
	if changed && status.Phase == PhaseCanceled {
		if work := p.planTrafficChange(); work.Kind != WorkNone {
			return work // the operator's rollback does not wait for this record
		}
	}
	if changed {
		return Work{Kind: WorkRollout, Revision: status.Revision, Reason: status.Message}
	}
	if status.Phase == PhaseRollingBack {
		return p.planTrafficChange() // ahead of a new deploy, which may take minutes
	}
	return Work{}
}

// planRoomForDeploy returns the work that must precede a new deploy. If wait is true, the deploy must not
// start yet. A rollback finishes first. With a surge limit, so does the removal of unused revisions.
func (p planner) planRoomForDeploy() (_ Work, wait bool) {
	s, c, d := p.snapshot, p.snapshot.Catalog.Value, p.snapshot.Desired.Value
	if c.Rollout.Phase == PhaseRollingBack {
		_, failed := s.FailedTrafficChange()
		return Work{}, !failed && !p.hasUnfinishedSaga() && s.Shortage(p.cluster) == nil
	}
	if d.Strategy.With(d.StrategyOverride).MaxSurge == "" {
		return Work{}, false
	}
	if c.Warm != "" {
		return Work{Kind: WorkExpireWarm, Revision: c.Warm, Reason: "the next deploy limits its surge"}, true
	}
	if work := p.planRevisionCleanup(); work.Kind != WorkNone {
		return work, true
	}
	return Work{}, s.awaitsExit(p.cluster) || slices.ContainsFunc(s.Revisions, func(doc Doc[Revision]) bool {
		r := doc.Value
		return len(r.Slots) > 0 && s.RetentionReason(r) == "" && p.cluster.UnusedDuration(r.Name) < CollectAfter+routing.AckGracePeriod
	})
}

// RolloutStatus evaluates the service's rollout. If changed is true, the result is a new record to store.
func (s *Snapshot) RolloutStatus(cs *ClusterState) (status RolloutStatus, changed bool) {
	j := rolloutJudge{rolloutView: s.currentRollout(), cs: cs}
	status = RolloutStatus{Rollout: j.Rollout, Serving: j.serving(j.Revision)}
	if !j.Active() || cs.Rollouts == nil || s.Routes.Value.Withheld {
		return status, false
	}
	j.crashes, j.baselineCrashes = j.countCrashes(j.Revision), j.countCrashes(j.Baseline)
	status.Crashes, status.BaselineCrashes = j.crashes.exits, j.baselineCrashes.exits
	old := j.Rollout
	status.Rollout = j.decide()
	status.Waiting, status.WatchLeft = j.waiting, j.watchLeft
	return status, status.Phase != old.Phase || status.Step != old.Step || status.Percent != old.Percent
}

// RollbackDue returns why the service's rollout must be rolled back now, or "".
func (s *Snapshot) RollbackDue(cs *ClusterState) string {
	if status, _ := s.RolloutStatus(cs); status.Phase == PhaseRollingBack && s.Catalog.Value.Rollout.Phase != PhaseRollingBack {
		return status.Message
	}
	return ""
}

// rolloutJudge decides a rollout's next state. Its methods return that state.
type rolloutJudge struct {
	rolloutView
	cs                       *ClusterState
	crashes, baselineCrashes crashCount
	waiting                  bool // the rollout cannot continue without an operator
	watchLeft                time.Duration
}

func (j *rolloutJudge) decide() Rollout {
	switch {
	case j.s.EffectiveLatestRevision() != j.Revision:
		return j.enter(PhaseCanceled, ReasonAborted, "The rollout of %s was canceled by a rollback.", j.Revision)
	case j.Phase == PhaseRollingBack:
		return j.continueRollback()
	case j.s.Desired.Value.AbortedRollout == j.Revision:
		return j.rollBack(ReasonAborted, "an operator aborted its rollout")
	case j.setsTraffic() && !j.inEffect():
		return j.watching(j.cs) // an operator has set the traffic split
	case j.Phase == PhaseProgressing:
		return j.progress()
	case j.Phase == PhaseConfirming:
		return j.confirm()
	}
	return j.watch()
}

// explain returns the rollout with a new reason and message.
func (r Rollout) explain(reason alert.Reason, format string, args ...any) Rollout {
	r.Reason, r.Message = reason, fmt.Sprintf(format, args...)
	return r
}

func (r Rollout) enter(phase Phase, reason alert.Reason, format string, args ...any) Rollout {
	r.Phase = phase
	return r.explain(reason, format, args...)
}

func (r Rollout) shifting() Rollout {
	return r.explain(ReasonShifting, "Moving %d%% of the traffic to %s.", r.Percent, r.Revision)
}

// watching returns the rollout after its last step.
func (v rolloutView) watching(cs *ClusterState) Rollout {
	v.Step, v.Percent = len(v.Strategy.Canary), 100
	if !*v.Strategy.AutoRollback || cs.Rollouts == nil || cs.Rollouts.WatchPeriod() <= 0 {
		return v.enter(PhaseComplete, ReasonNotVerified, "%s is deployed. Automatic rollback is off.", v.Revision)
	}
	return v.enter(PhaseWatching, ReasonWatching, "%s is rolled back to %s if it crashes or regresses in the next %s.",
		v.Revision, v.Baseline, cs.Rollouts.WatchPeriod())
}

// replacementPeriod is how long a silent host's replaced instances are assumed to still cause failures.
const replacementPeriod = 2 * time.Minute

// compare updates Analysis with the comparison that round identifies. While a tenth of the revision's
// instances are on hosts that nobody can reach, its failures are not its own: the result is undecided,
// and the comparison starts again afterwards.
func (j *rolloutJudge) compare(round any) {
	rev := j.s.Revision(j.Revision).Value
	// Instances on a lost host stay in rotation until their replacements are ready, and in Leaving for good.
	replacing := j.s.hasOpenSaga(WorkScale)
	replaced := filter(rev.Leaving, func(s Slot) bool {
		h, seen := j.cs.Hosts[s.Host]
		return replacing || seen && h.SinceLastSeen < replacementPeriod
	})
	cutOff := filter(slices.Concat(rev.Slots, replaced), func(s Slot) bool {
		return !j.cs.Hosts[s.Host].Reachable() && j.cs.ReachableOnlyVia(s.Host) == ""
	})
	outage := len(cutOff) > 0 && 10*len(cutOff) >= len(rev.Slots)
	j.Analysis = j.cs.Rollouts.Compare(canary.Key{
		Service: j.s.Service, Revision: j.Revision, Baseline: j.Baseline, Round: fmt.Sprint(rev.UID, " ", round, " ", outage),
	}, canary.Options{AllowSlower: !j.inCanary() && !j.Strategy.RollsBackOnLatency()})
	if outage {
		j.Analysis = canary.Result{Revision: j.Analysis.Revision, Baseline: j.Analysis.Baseline, Undecided: true}
	}
}

// inCanary reports whether the rollout is at a step of a canary.
func (j *rolloutJudge) inCanary() bool {
	return j.Phase == PhaseProgressing && len(j.Strategy.Canary) > 0 && !j.Strategy.SlowStart
}

// stageProgress returns the time and the growth of requests since the phase, step or share last changed,
// or a failure of both revisions began or ended.
func (j *rolloutJudge) stageProgress(requests uint64) (time.Duration, uint64) {
	stage := fmt.Sprintln(j.s.Revision(j.Revision).Value.UID, j.Phase, j.Step, j.Checks, j.serving(j.Revision),
		j.Phase == PhaseProgressing && j.Analysis.BothFailing)
	return j.cs.Rollouts.Progress(j.s.Service, stage, requests)
}

// failure returns why the revision is worse than the baseline, or an empty reason.
func (j *rolloutJudge) failure() (reason alert.Reason, cause string) {
	a := j.Analysis
	switch {
	case j.crashes.looping() && !j.bothCrash():
		cause = fmt.Sprintf("%d of its %d instances keep exiting (%d exits against %d on %s)",
			j.crashes.repeated, j.crashes.slots, j.crashes.exits, j.baselineCrashes.exits, j.Baseline)
		if j.crashes.last != "" {
			cause += ". Last exit: " + j.crashes.last
		}
		return alert.Reason(FailureCrashLoop), cause
	case a.Regression == canary.ErrorRate:
		return alert.Reason(a.Regression), fmt.Sprintf("error rate %s against %s on %s (%d requests)",
			errorRateText(a.Revision), errorRateText(a.Baseline), j.Baseline, a.Revision.Requests)
	case a.Regression == canary.Unresponsive:
		return alert.Reason(a.Regression), fmt.Sprintf("it answered none of its last %d requests, while %s responded", a.Revision.Requests, j.Baseline)
	case a.Regression == canary.Latency:
		return alert.Reason(a.Regression), fmt.Sprintf("latency %s against %s on %s (%d requests)",
			latencyText(a.Revision), latencyText(a.Baseline), j.Baseline, a.Revision.Requests)
	}
	return "", ""
}

func errorRateText(s canary.Summary) string {
	rate := 100 * float64(s.Errors) / float64(max(s.Requests, 1))
	if rate > 0 && rate < 0.1 {
		return fmt.Sprintf("%.2f%%", rate)
	}
	return fmt.Sprintf("%.1f%%", rate)
}

func latencyText(s canary.Summary) string {
	return fmt.Sprintf("p50 %s, p95 %s", s.P50.Round(time.Millisecond), s.P95.Round(time.Millisecond))
}

// bothCrash reports whether the revision is in a crash loop, and the baseline's instances exit at least
// half as often.
func (j *rolloutJudge) bothCrash() bool {
	r, b := j.crashes, j.baselineCrashes
	return r.looping() && b.exits > 0 && 2*b.exits*r.slots >= r.exits*b.slots
}

func (j *rolloutJudge) bothFailing() Rollout {
	return j.explain(ReasonBothFailing, "Both %s and %s are failing, so %[1]s is not rolled back. Check their shared dependencies.", j.Revision, j.Baseline)
}

func (j *rolloutJudge) rollBack(reason alert.Reason, cause string) Rollout {
	j.RolledBackAt, j.Cause = j.serving(j.Revision), cause
	if j.Phase == PhaseConfirming {
		j.RolledBackAt = 100
	}
	j.Rollout = j.enter(PhaseRollingBack, reason, "%s is being rolled back from %d%%: %s.", j.Revision, j.RolledBackAt, cause)
	j.Percent = j.nextPercent()
	return j.Rollout
}

func (j *rolloutJudge) continueRollback() Rollout {
	serving := j.serving(j.Revision)
	if failed, ok := j.s.FailedTrafficChange(); ok {
		j.waiting = true
		return j.explain(j.Reason, "%s should be rolled back (%s), but %s failed too: %s. Run `fairlead retry %s`, or deploy a fix.",
			j.Revision, j.Cause, j.Baseline, failed.Value.Error, j.s.Service)
	}
	switch {
	case j.s.hasOpenSaga(WorkTraffic):
	case serving == 0:
		j.Percent = 0
		return j.enter(PhaseRolledBack, j.Reason, "%s was rolled back at %d%%: %s.", j.Revision, j.RolledBackAt, j.Cause)
	case serving <= j.Percent && j.resized(j.cs):
		j.Percent = j.nextPercent()
	}
	return j.Rollout
}

// progress judges a canary, slow start or surge-limited rollout.
func (j *rolloutJudge) progress() Rollout {
	j.compare("steps")
	st, serving := j.Strategy, j.serving(j.Revision)
	if j.inCanary() || *st.AutoRollback {
		if reason, cause := j.failure(); reason != "" {
			return j.rollBack(reason, cause)
		}
		if failed, ok := j.s.FailedTrafficChange(); ok {
			return j.rollBack(alert.Reason(failed.Value.Code), failed.Value.Error)
		}
	}
	elapsed, requests := j.stageProgress(j.Analysis.Compared)
	promotion := j.s.Desired.Value.Promotion
	promoted := promotion.Revision == j.Revision && promotion.Percent >= j.target()
	switch {
	case serving != j.Percent || j.s.hasOpenSaga(WorkTraffic):
		return j.shifting()
	case serving == 100:
		return j.watching(j.cs)
	case j.s.Desired.Value.Paused:
		j.waiting = true
		return j.explain(ReasonRolloutPaused, "%s is paused at %d%%, and is still rolled back if it regresses. To continue, run `fairlead rollout resume %s`.",
			j.Revision, serving, j.s.Service)
	case serving == j.target() && !promoted:
		if next, passed := j.judgeStep(elapsed, requests); !passed {
			return next
		}
	}
	if !j.resized(j.cs) || st.MaxSurge != "" && j.s.Autoscaled() && elapsed < autoscaledSurgeDelay && len(j.s.Revision(j.Baseline).Value.Slots) > 1 {
		return j.explain(ReasonShifting, "%s has %d%% of the traffic. Waiting for instances of %s to stop.", j.Revision, serving, j.Baseline)
	}
	for j.Step < len(st.Canary) && (serving == j.target() || promotion.Revision == j.Revision && promotion.Percent >= j.target()) {
		j.Step++
	}
	j.Percent = j.nextPercent()
	return j.shifting()
}

// judgeStep reports whether the current step is over, given its duration and requests so far.
func (j *rolloutJudge) judgeStep(elapsed time.Duration, requests uint64) (_ Rollout, passed bool) {
	st, a := j.Strategy, j.Analysis
	if elapsed < st.StepDuration {
		return j.explain(ReasonAnalyzing, "%s has %d%% of the traffic, and is being compared with %s.", j.Revision, j.Percent, j.Baseline), false
	}
	if st.SlowStart {
		return j.Rollout, true
	}
	commands := fmt.Sprintf("Run `fairlead promote %s` or `fairlead abort %[1]s`.", j.s.Service)
	lack := ""
	switch {
	case a.BothFailing || j.bothCrash():
		j.waiting = elapsed >= st.StepTimeout
		return j.bothFailing(), false
	case a.Undecided:
		lack = j.doubt()
	case requests < uint64(st.MinRequests):
		lack = fmt.Sprintf("only %d of the %d requests that this step needs have arrived", requests, st.MinRequests)
	case j.crashes.exits > 0 && j.baselineCrashes.exits == 0 && j.crashes.recovering(st.StepDuration):
		lack = "one of its instances exited during this step"
	}
	if lack != "" {
		inconclusive := j.explain(ReasonInconclusive, "The canary of %s is inconclusive at %d%%: %s.", j.Revision, j.Percent, lack)
		switch {
		case elapsed < st.StepTimeout:
			return j.explain(ReasonInconclusive, "The canary of %s is inconclusive so far at %d%%, and continues: %s.", j.Revision, j.Percent, lack), false
		case st.OnInconclusive == InconclusivePause, a.Dissenter != "", a.Undecided && (a.BaselineUnfit || a.Rejecting):
			// One workload must not decide. Nor can a policy tell whether different answers are intended.
			j.waiting, inconclusive.Message = true, inconclusive.Message+" "+commands
			return inconclusive, false
		case st.OnInconclusive == InconclusiveRollback:
			return j.rollBack(ReasonInconclusive, "its canary was inconclusive, because "+lack), false
		}
	}
	if slices.Contains(st.PauseAt, j.Percent) {
		j.waiting = true
		result := "passed"
		if lack != "" {
			result = "was inconclusive"
		}
		return j.explain(ReasonAwaitingPromotion, "The canary of %s %s at %d%%, and waits for approval. %s", j.Revision, result, j.Percent, commands), false
	}
	return j.Rollout, true
}

// watch judges a revision that has the share that an operator requested.
func (j *rolloutJudge) watch() Rollout {
	j.Analysis = canary.Result{}
	requested, serving := j.requested(), j.serving(j.Revision)
	if requested == 0 || serving == 0 {
		j.stageProgress(0) // the watch starts again when the revision gets traffic
		return j.explain(ReasonNoTraffic, "%s is watched once it receives traffic.", j.Revision)
	}
	var suspected canary.Regression
	split := requested < 100 && j.serving(j.Baseline) > 0
	if split {
		j.compare("split")
	} else {
		s := j.cs.Rollouts.Suspect(j.s.Service, j.Revision, j.Baseline, canary.Options{})
		suspected, j.Analysis.Revision = s.Kind, s.Revision
		j.Analysis.Slower, j.Analysis.Rejecting = s.Kind == canary.Latency, s.Kind == canary.ClientErrors
		if !suspected.Justifies(j.Strategy.RollsBackOnLatency()) {
			suspected = ""
		}
		j.Analysis.Compared = j.Analysis.Revision.Requests
	}
	if reason, cause := j.failure(); reason != "" {
		return j.rollBack(reason, cause)
	}
	elapsed, _ := j.stageProgress(0)
	canConfirm := serving == 100 && j.s.Catalog.Value.Warm == j.Baseline && j.Checks < maxChecks && !j.BaselineUnfit &&
		canShareTraffic(j.s.Revision(j.Revision).Value, j.s.Revision(j.Baseline).Value)
	if suspected != "" && canConfirm && (j.Checks == 0 || elapsed >= confirmInterval) {
		j.Checks, j.Percent = j.Checks+1, 100-confirmShare
		return j.enter(PhaseConfirming, alert.Reason(suspected), "%s may have regressed. Sending %d%% of the traffic to %s to compare them.",
			j.Revision, confirmShare, j.Baseline)
	}
	j.watchLeft = j.cs.Rollouts.WatchPeriod() - elapsed
	over := j.watchLeft <= 0
	next, requests := j.Rollout, j.Analysis.Revision.Requests
	switch {
	case j.bothCrash() || j.Analysis.BothFailing || suspected != "" && j.Reason == ReasonBothFailing:
		next = j.bothFailing()
	case j.BaselineUnfit && suspected != "", j.Analysis.Rejecting, j.Analysis.BaselineUnfit && j.Analysis.Undecided:
		next = j.suspected(j.doubt())
	case suspected != "" && j.Checks == 0:
		next = j.suspected(j.Baseline + " cannot share the traffic for a comparison")
	case split && j.Analysis.Dissenter != "", split && over && j.Analysis.Undecided:
		next = j.suspected(j.doubt())
	case over && 4*j.Analysis.Revision.Errors >= requests && j.Analysis.Revision.Errors >= minFailingRequests:
		next = j.bothFailing() // no worse than its baseline, but not to be called verified
	case !over && j.Analysis.Slower:
		next = j.explain(ReasonSlower, "%s is slower than %s (%s), which does not roll it back. To undo it, run `fairlead rollback %s`.",
			j.Revision, j.Baseline, latencyText(j.Analysis.Revision), j.s.Service)
	case !over:
		next = j.explain(ReasonWatching, "%s is rolled back to %s if it crashes or regresses in the next %s.",
			j.Revision, j.Baseline, j.watchLeft.Round(time.Second))
	case j.Analysis.Compared < DefaultMinRequests:
		next = j.explain(ReasonInconclusive, "%s did not crash repeatedly, but its %d requests are too few to rule out a regression.", j.Revision, requests)
	default:
		next = j.explain(ReasonVerified, "%s showed no regression against %s (%d requests, error rate %s).",
			j.Revision, j.Baseline, requests, errorRateText(j.Analysis.Revision))
	}
	if over {
		next.Phase = PhaseComplete
	}
	return next
}

// confirm compares a suspected revision with the baseline, which has a small share for that purpose.
func (j *rolloutJudge) confirm() Rollout {
	j.compare(j.Checks)
	if reason, cause := j.failure(); reason != "" {
		return j.rollBack(reason, cause)
	}
	elapsed, _ := j.stageProgress(0)
	_, baselineFailed := j.s.FailedTrafficChange()
	if j.Analysis.BaselineUnfit {
		j.Phase, j.Percent, j.BaselineUnfit = PhaseWatching, 100, true
		return j.suspected(j.doubt())
	}
	if !baselineFailed && (elapsed < confirmDuration || elapsed < confirmTimeout && (j.Analysis.Undecided || j.serving(j.Baseline) == 0)) {
		if j.Analysis.Dissenter != "" {
			j.Message = j.suspected(j.doubt()).Message
		}
		return j.Rollout
	}
	j.Phase, j.Percent = PhaseWatching, 100
	if baselineFailed || j.Analysis.BothFailing || j.bothCrash() {
		return j.bothFailing()
	}
	if j.Analysis.Undecided {
		j.Phase = PhaseComplete // another check would be no more conclusive
		return j.suspected(j.doubt())
	}
	return j.explain(ReasonWatching, "The comparison with %s found no regression, so %s gets all traffic again.", j.Baseline, j.Revision)
}

// suspected explains a regression that cannot be confirmed, and why.
func (j *rolloutJudge) suspected(obstacle string) Rollout {
	figures := "error rate " + errorRateText(j.Analysis.Revision)
	if j.Analysis.Revision.P50 > 0 {
		figures += ", latency " + latencyText(j.Analysis.Revision)
	}
	return j.explain(ReasonSuspected, "%s may have regressed (%s), but is not rolled back: %s. To undo it, run `fairlead rollback %s`.",
		j.Revision, figures, obstacle, j.s.Service)
}

// doubt says why the comparison is undecided.
func (j *rolloutJudge) doubt() string {
	switch a := j.Analysis; {
	case a.Rejecting:
		return fmt.Sprintf("it answers far more requests with 4xx than %s (%d of %d), which may be intended", j.Baseline, a.Revision.ClientErrors, a.Revision.Requests)
	case a.BaselineUnfit || j.BaselineUnfit:
		return j.Baseline + " would be no better, because it answers 4xx to requests that " + j.Revision + " accepts"
	case a.Dissenter != "":
		return "the caller " + a.Dissenter + " reports a regression, but no other caller confirms it"
	}
	return "there are signs of a regression, but too few to be certain"
}

// crashCount summarizes the unexpected exits of a revision's instances during a rollout.
type crashCount struct {
	slots, exits int
	repeated     int           // slots with at least two exits
	shortestLife time.Duration // of the current processes in slots that had an exit
	last         string        // describes one of the exits
}

func (c crashCount) looping() bool { return c.exits >= minCrashes && 3*c.repeated >= c.slots }

// recovering reports whether an instance has exited within about the given period.
func (c crashCount) recovering(period time.Duration) bool { return c.shortestLife < period }

func (j *rolloutJudge) countCrashes(revision string) crashCount {
	r := j.s.Revision(revision).Value
	c := crashCount{slots: len(r.Slots), shortestLife: maxStepDuration}
	for _, slot := range r.Slots {
		i, exits, _ := latestProcess(r.Processes(slot.ID, j.cs), slot.Host)
		if exits -= j.ExitsBefore[slot.ID]; exits <= 0 {
			continue
		}
		c.exits, c.shortestLife, c.last = c.exits+exits, min(c.shortestLife, j.cs.LiveFor(i)), cmp.Or(c.last, lastExitText(i))
		if exits >= 2 {
			c.repeated++
		}
	}
	return c
}

// exitsBySlot returns the unexpected exits so far of both revisions' slots, omitting zeros.
func (v rolloutView) exitsBySlot(cs *ClusterState) map[string]int {
	out := map[string]int{}
	for _, name := range []string{v.Revision, v.Baseline} {
		r := v.s.Revision(name).Value
		for _, slot := range r.Slots {
			if _, exits, _ := latestProcess(r.Processes(slot.ID, cs), slot.Host); exits > 0 {
				out[slot.ID] = exits
			}
		}
	}
	return out
}

func (s *Snapshot) hasOpenSaga(kind string) bool {
	return slices.ContainsFunc(s.Sagas, func(d Doc[saga.Record]) bool { return d.Value.Open() && d.Value.Kind == kind })
}

// Alerts returns an alert if the rollout needs an operator's attention. failed is whether its revision is
// the service's failed release.
func (r RolloutStatus) Alerts(failed bool) []alert.Alert {
	var reason alert.Reason
	switch {
	case r.Phase == PhaseRolledBack && failed, r.Phase == PhaseRollingBack && r.Reason != ReasonAborted:
		reason = "ReleaseRolledBack"
	case r.Reason == ReasonBothFailing, r.Reason == ReasonSuspected:
		reason = r.Reason
	case r.Phase == PhaseConfirming, r.Reason == ReasonSlower:
		reason = ReasonSuspected
	case r.Waiting && r.Reason == ReasonInconclusive:
		reason = "CanaryInconclusive"
	default:
		return nil
	}
	return []alert.Alert{{
		Reason: reason, Message: r.Message, Since: r.Since,
		Details: map[string]string{"revision": r.Revision, "baseline": r.Baseline, "cause": string(r.Reason)},
	}}
}
