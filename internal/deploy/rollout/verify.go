package rollout

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/alert"
	"github.com/fairlead-platform/fairlead/internal/schema/canary"
)

// Settings for checking a suspected regression against the baseline.
const (
	confirmShare    = 10 // percent of the traffic that the baseline gets
	confirmDuration = time.Minute
	confirmTimeout  = 10 * time.Minute // applies while the comparison is undecided or has no requests
	confirmInterval = time.Minute      // between checks
	maxChecks       = 3
)

// lateWatchPeriod is how long after its window a revision without a result can still be rolled back.
const lateWatchPeriod = 24 * time.Hour

// A revision replaces a broken fallback after minBetterRequests, or after minBetterTime if that one is dead.
const minBetterRequests, minBetterTime = 20, 30 * time.Second

// maxWorking is the length of [service.Catalog.Working]: the serving revision and its predecessors.
const maxWorking = 4

// A suspicion of errors is set aside after recoveredAfter and recoveredRequests without one.
const recoveredAfter, recoveredRequests = 15 * time.Second, 100

// No user is sent to another revision because of errors that pausedAfter and pausedRequests have followed.
const pausedAfter, pausedRequests = 5 * time.Second, 10

// watching returns the rollout after its last step.
func (j *judge) watching() service.Rollout {
	j.Step, j.Percent = len(j.Strategy.Canary), 100
	if !*j.Strategy.AutoRollback || j.watchPeriod <= 0 {
		return j.enter(service.PhaseComplete, service.ReasonNotVerified, "%s is deployed. Automatic rollback is off.", j.Revision)
	}
	j.useFallback()
	return j.enter(service.PhaseWatching, service.ReasonWatching, "%s is rolled back to %s if it crashes or fails %s in the next %s.",
		j.Revision, j.Baseline, j.workNoun(), j.watchPeriod)
}

// reference returns the revision whose past requests show what is normal: the last verified one, if it can be
// returned to. A working predecessor could have the same small regression.
func (j *judge) reference() string {
	if v := j.s.Revision(j.verified); v.Exists() && v.Value.State != service.RevisionFailed && v.Value.Number < j.revision(j.Revision).Number {
		return j.verified
	}
	return j.Baseline
}

// useFallback makes a working predecessor the baseline, or else the last verified revision. During steps, that was
// the one with the traffic.
func (j *judge) useFallback() { j.useFallbackAmong(j.working) }

func (j *judge) useFallbackAmong(predecessors []string) {
	former := j.Baseline
	if j.Baseline = j.reference(); j.Baseline == j.verified && (j.Requested() == 100 || j.Serving(j.verified) == 0) {
		j.Baseline = cmp.Or(j.s.Releases().WorkingPredecessor(j.Revision, j.verified, predecessors), j.verified)
	}
	if j.Baseline != former {
		j.baselineCrashes = j.countCrashes(j.Baseline)
	}
}

// setWorking adds a revision to those that work, or removes it.
func (j *judge) setWorking(revision string, works bool) {
	if works == slices.Contains(j.working, revision) {
		return
	}
	j.working = slices.DeleteFunc(slices.Clone(j.working), func(name string) bool { return name == revision })
	if works {
		j.working = append(j.working, revision)
		slices.SortFunc(j.working, func(a, b string) int { return cmp.Compare(j.revision(a).Number, j.revision(b).Number) })
		j.working = j.working[max(len(j.working)-maxWorking, 0):]
	}
}

// skipPredecessor replaces a baseline that was never verified by the next older fallback. It reports whether it did.
func (j *judge) skipPredecessor() bool {
	i := slices.Index(j.working, j.Baseline)
	if i < 0 || j.reference() == j.Baseline {
		return false
	}
	j.useFallbackAmong(j.working[:i])
	return true
}

// giveUpPredecessor is like skipPredecessor, for a baseline that is not tried again.
func (j *judge) giveUpPredecessor() bool {
	former := j.Baseline
	if !j.skipPredecessor() {
		return false
	}
	j.setWorking(former, false)
	return true
}

// errorsStopped reports whether at least the given time and requests have passed since the last error in s.
func (j *judge) errorsStopped(s canary.Summary, period time.Duration, requests uint64) bool {
	quietFor, answered := j.observer.Progress(j.s.Service, j.Revision+" errors", fmt.Sprint(j.Phase, s.Errors), s.Requests)
	if s.Errors > 0 && answered >= pausedRequests {
		j.sinceError = answered
	}
	return quietFor >= period && answered >= requests
}

// markVerified makes the revision the fallback, unless a newer one is.
func (j *judge) markVerified() {
	if j.revision(j.Revision).Number > j.revision(j.verified).Number {
		j.verified = j.Revision
	}
}

// watch judges a revision that has the share that an operator requested.
func (j *judge) watch() service.Rollout {
	if j.outage.ongoing {
		return j.awaitRecovery()
	} else if j.s.IsPool() {
		return j.watchPool()
	}
	late := j.Phase == service.PhaseComplete
	if !late {
		j.useFallback()
	}
	if b := j.baselineCrashes; b.repeated > 0 || b.dead || j.bothCrash() || j.overdue && b.down {
		j.giveUpPredecessor()
	}
	j.Analysis = canary.Result{}
	requested, serving := j.Requested(), j.Serving(j.Revision)
	elapsed, _ := j.stageProgress(0) // the watch starts again when the revision's share changes
	if requested == 0 || serving == 0 {
		j.options() // restarts the warm-up
		return j.explain(service.ReasonNoTraffic, "%s is watched once it receives traffic.", j.Revision)
	}
	if !late {
		j.watchLeft = j.watchPeriod - elapsed
	}
	over := j.watchLeft <= 0 && (late || !j.crashes.down) // a revision is not verified while it is down
	var past canary.Summary
	paused := false
	split := requested < 100 && j.Serving(j.Baseline) > 0 && j.Checks == 0 && !late && !j.background
	if split {
		j.compare("split")
	} else {
		s := j.observer.Suspect(j.s.Service, j.Revision, j.reference(), j.options())
		j.suspicion, past = s.Kind, s.Baseline
		if s.Kind == "" && failsLikeBaseline(s) {
			s.Kind, j.suspicion = canary.ErrorRate, canary.ErrorRate
		}
		paused = j.errorsStopped(s.Revision, pausedAfter, pausedRequests) && s.Kind == canary.ErrorRate
		if paused && j.errorsStopped(s.Revision, recoveredAfter, recoveredRequests) {
			j.suspicion = ""
		}
		j.Analysis = canary.Result{
			Revision: s.Revision, Compared: s.Revision.Requests,
			Slower: s.Kind == canary.Latency, Rejecting: s.Kind == canary.ClientErrors,
		}
	}
	mayAct, inWindow := elapsed < lateWatchPeriod || !over, !late && !(over && j.background)
	// Only a service that sleeps may have had no occasion to crash within the window.
	if reason, cause := j.failure(); reason != "" && (inWindow || mayAct && j.s.Scaling().MaySleep()) {
		return j.rollBack(reason, cause)
	}
	obstacle := ""
	if j.suspicion.Justifies(j.Strategy.RollsBackOnLatency()) {
		if obstacle = j.obstacleToCheck(elapsed, mayAct); obstacle == "" && paused {
			obstacle = "its latest requests have succeeded"
		} else if obstacle == "" {
			if late && j.verified == j.Revision { // it became the fallback only for lack of requests
				j.verified = j.Baseline
			}
			j.setWorking(j.Revision, false)
			share := min(confirmShare, requested/2)
			j.Checks, j.CheckedAt, j.CheckGeneration, j.Percent = j.Checks+1, requested, j.s.Desired.Value.Generation, requested-share
			return j.enter(service.PhaseConfirming, alert.Reason(j.suspicion), "%s may have regressed. Sending %d%% of the traffic to %s to compare them.",
				j.Revision, share, j.Baseline)
		}
	}
	next, a := j.watchResult(obstacle, past, split, over), j.Analysis.Revision
	calm := next.Reason != service.ReasonSuspected && next.Reason != service.ReasonBothFailing && 4*a.Errors <= a.Requests
	// No requests are needed: a predecessor that fails is given up, but one that is skipped takes its application along.
	if works := calm && j.crashes.repeated == 0; !works || !late && j.verified != j.Revision {
		j.setWorking(j.Revision, works)
	}
	switch {
	case next.Reason == service.ReasonVerified:
		j.markVerified()
	case !calm, j.crashes.down:
	case over && (a.Requests > 0 || past.Requests == 0 || !mayAct):
		// Without this, a service with few or unreported requests would fall back to its first revision forever.
		j.markVerified()
	case j.crashes.exits == 0 && (failsOften(past) && a.Requests >= minBetterRequests || j.baselineCrashes.dead && elapsed >= minBetterTime):
		j.markVerified()
	}
	if over {
		next.Phase = service.PhaseComplete
	}
	if next.Reason == service.ReasonInconclusive && !mayAct {
		next.Reason, next.Message = service.ReasonNotVerified, j.Revision+" had too few requests to be verified, and is no longer watched."
	}
	return next
}

// failsLikeBaseline reports whether most of a revision's requests fail, as the baseline's did before. That may
// have been in an outage that has since ended, which only a comparison can show.
func failsLikeBaseline(s canary.Suspicion) bool {
	return s.Revision.Requests >= minBetterRequests && failsOften(s.Baseline) && errorRate(s.Revision) >= max(0.5, 0.9*errorRate(s.Baseline))
}

// obstacleToCheck says why the baseline cannot get traffic for a comparison now, or returns "".
func (j *judge) obstacleToCheck(elapsed time.Duration, mayAct bool) string {
	baseline := j.s.Revision(j.Baseline)
	switch {
	case j.BaselineUnfit:
		return j.doubt()
	case !baseline.Exists() || !j.revision(j.Revision).CanShareTraffic(baseline.Value) || j.Requested() < 2:
		return j.Baseline + " cannot share the traffic for a comparison"
	case j.baselineCrashes.dead:
		return j.Baseline + " has no working instance"
	case j.Checks >= maxChecks || !mayAct:
		return "it is not compared with " + j.Baseline + " again"
	case j.Checks > 0 && elapsed < confirmInterval, j.Serving(j.Revision) != j.Requested():
		return "the next comparison with " + j.Baseline + " is not due yet"
	}
	return ""
}

// watchResult explains the state of a watch that changes no traffic. obstacle is set if a regression is
// suspected, and split if the revision is being compared with its baseline. past is the baseline's earlier record.
func (j *judge) watchResult(obstacle string, past canary.Summary, split, over bool) service.Rollout {
	a := j.Analysis
	switch {
	case j.bothCrash() || j.overdue && j.baselineCrashes.down || a.BothFailing || obstacle != "" && j.Reason == service.ReasonBothFailing:
		return j.bothFailing()
	case obstacle != "":
		return j.suspected(obstacle)
	case a.Rejecting, split && (a.Dissenter != "" || a.Undecided && (over || a.BaselineUnfit)):
		return j.suspected(j.doubt())
	case over && failsOften(a.Revision) && !split && j.Checks == 0 && !failsOften(past):
		return j.suspected(j.doubt()) // nothing shows that the baseline fails too
	case over && failsOften(a.Revision):
		return j.bothFailing() // no worse than its baseline, but not to be called verified
	case !over && a.Slower:
		return j.explain(service.ReasonSlower, "%s is slower than %s (%s), which does not roll it back. To undo it, run `fairlead rollback %s`.",
			j.Revision, j.Baseline, onRoute(a.Revision.Route, latencyText(a.Revision)), j.s.Service)
	case !over:
		return j.explain(service.ReasonWatching, "%s is rolled back to %s if it crashes or fails requests in the next %s.",
			j.Revision, j.Baseline, max(j.watchLeft, time.Second).Round(time.Second))
	case j.crashes.down:
		return j.explain(service.ReasonInconclusive, "%s cannot be verified while none of its instances is ready.", j.Revision)
	case a.Compared < service.DefaultMinRequests:
		// This is not all that the revision has served: it omits canary steps, and what an earlier leader counted.
		lack := onRoute(a.Revision.Route, fmt.Sprintf("only %d of the %d requests needed to rule out a regression could be compared with %s",
			a.Compared, service.DefaultMinRequests, j.reference()))
		return j.explain(service.ReasonInconclusive, "%s did not crash repeatedly, but %s. It is still rolled back if its next requests fail.",
			j.Revision, lack)
	}
	next := j.explain(service.ReasonVerified, "%s showed no regression against %s (%d requests, error rate %s).",
		j.Revision, j.reference(), a.Revision.Requests, errorRateText(a.Revision))
	if a.Slower {
		next.Message += fmt.Sprintf(" It is slower, though (%s).", latencyText(a.Revision))
	}
	return next
}

// watchAfterWindow judges a revision whose window ended without a result. A known problem stands until the
// revision is verified, because a new leader knows nothing about its earlier requests.
func (j *judge) watchAfterWindow() service.Rollout {
	stored, verified := j.Rollout, j.verified
	next := j.watch()
	if next.Phase != service.PhaseComplete || next.Reason == service.ReasonVerified ||
		stored.Reason == service.ReasonInconclusive && next.Reason != service.ReasonNoTraffic {
		return next
	}
	if j.verified = verified; next.Reason == stored.Reason {
		stored.Message = next.Message
	} else if j.sinceError > 0 {
		stored.Message += fmt.Sprintf(" Since then, its last %d requests have succeeded.", j.sinceError)
	}
	return stored
}

// watchOthers watches the other unverified revisions that have traffic, such as the one that keeps it after a
// deploy without traffic. Their state is not stored until one needs more attention than j, whose place it then
// takes. The result is the judge of the rollout to store.
func (j *judge) watchOthers() *judge {
	for _, name := range otherWatched(j.s) {
		r := j.s.Releases().NewWatch(name)
		if j.Phase != service.PhaseRolledBack {
			r.Checks = j.Checks // so that two revisions cannot take turns forever
		}
		other := newJudge(j.s, r, j.cs, j.observer)
		other.background, other.verified, other.working = true, j.verified, j.working
		other.Rollout = other.watch()
		// The latest revision gets its record back once the earlier one needs it no longer.
		done := j.Latest != "" && j.urgency() == 0 && !awaitsAttention(j.s, j.Rollout)
		if other.urgency() > j.urgency() || done && other.Latest == "" {
			return other
		}
		if j.verified, j.working = other.verified, other.working; j.Reason == service.ReasonNoTraffic && j.verified != name {
			j.Message += " " + other.Message
		}
	}
	return j
}

// urgency ranks a rollout by the attention that it needs.
func (j *judge) urgency() int {
	switch {
	case j.SetsTraffic():
		return 2
	case j.Phase == service.PhaseComplete && j.suspicion == "":
	case j.Reason == service.ReasonSuspected, j.Reason == service.ReasonBothFailing, j.Reason == service.ReasonSlower:
		return 1
	}
	return 0
}

// confirm compares a suspected revision with the baseline, which has a small share for that purpose.
func (j *judge) confirm() service.Rollout {
	// Errors from before the baseline had traffic have nothing to be compared with, and would only prolong the check.
	j.compare(fmt.Sprint(j.Checks, j.Serving(j.Baseline) > 0))
	if reason, cause := j.failure(); reason != "" {
		return j.rollBack(reason, cause)
	}
	a := j.Analysis
	elapsed, _ := j.stageProgress(0)
	failed, baselineFailed := j.s.Operations().FailedTrafficChange()
	pending := a.Undecided || a.Baseline.Requests == 0 && !a.BothFailing || j.Serving(j.Baseline) == 0
	continues := !baselineFailed && !a.BaselineUnfit && (elapsed < confirmDuration || elapsed < confirmTimeout && pending)
	stopped := j.errorsStopped(a.Revision, pausedAfter, pausedRequests) && j.Reason == alert.Reason(canary.ErrorRate) && !a.BothFailing && !a.Undecided
	if first := j.s.Releases().WorkingPredecessor(j.Revision, j.verified, j.working); stopped && first != "" && first != j.Baseline {
		continues = false // the cause was a passing outage, and the older revision may lack what clients use
	}
	// A predecessor that fails with the revision may only share its outage. One that lacks an endpoint has no older
	// revision that would do better.
	former, broken := j.Baseline, baselineFailed || j.baselineCrashes.dead
	if broken && j.giveUpPredecessor() || (a.BothFailing || !continues && !stopped && !a.BaselineUnfit) && j.skipPredecessor() {
		return j.explain(j.Reason, "%s does no better than %s, so %s gets its share for the comparison.", former, j.Revision, j.Baseline)
	}
	if continues {
		if a.Dissenter != "" {
			return j.explain(j.Reason, "%s may have regressed, and is still being compared with %s: %s. To undo it now, run `fairlead rollback %s`.",
				j.Revision, j.Baseline, j.doubt(), j.s.Service)
		} else if j.Serving(j.Baseline) == 0 {
			return j.explain(j.Reason, "%s may have regressed. Waiting for %s to become ready, to compare them.", j.Revision, j.Baseline)
		}
		return j.Rollout
	}
	j.Phase, j.Percent, j.BaselineUnfit = service.PhaseWatching, 100, a.BaselineUnfit
	switch {
	case a.BaselineUnfit:
		return j.suspected(j.doubt())
	case baselineFailed:
		next := j.bothFailing()
		next.Message += fmt.Sprintf(" The attempt to start %s failed: %s.", j.Baseline, failed.Value.Error)
		return next
	case a.BothFailing || j.bothCrash():
		return j.bothFailing()
	case a.Undecided:
		j.Phase, j.Checks = service.PhaseComplete, maxChecks // another check would be no more conclusive
		return j.suspected(j.doubt())
	}
	return j.explain(service.ReasonWatching, "The comparison with %s found no regression, so %s gets its traffic back.", j.Baseline, j.Revision)
}

// suspected explains a regression that cannot be confirmed, and why.
func (j *judge) suspected(obstacle string) service.Rollout {
	figures := "error rate " + errorRateText(j.Analysis.Revision)
	if j.sinceError > 0 {
		figures += fmt.Sprintf(" overall but none in its last %d requests", j.sinceError)
	}
	if j.Analysis.Revision.P50 > 0 {
		figures += ", latency " + latencyText(j.Analysis.Revision)
	}
	return j.explain(service.ReasonSuspected, "%s may have regressed (%s), but is not rolled back: %s. To undo it, run `fairlead rollback %s`.",
		j.Revision, onRoute(j.Analysis.Revision.Route, figures), obstacle, j.s.Service)
}

// doubt says why the comparison is undecided.
func (j *judge) doubt() string {
	switch a := j.Analysis; {
	case a.Rejecting && a.DoubtedRoute != "":
		return onRoute(a.DoubtedRoute, "it answers far more requests with 4xx than "+j.Baseline+", which may be intended")
	case a.Rejecting:
		return fmt.Sprintf("it answers far more requests with 4xx than %s (%d of %d), which may be intended",
			j.Baseline, a.Revision.ClientErrors, a.Revision.Requests)
	case a.BaselineUnfit || j.BaselineUnfit:
		return j.Baseline + " would be no better, because it answers 4xx to requests that " + j.Revision + " accepts"
	case a.Dissenter != "":
		return onRoute(a.DoubtedRoute, "the caller "+a.Dissenter+" reports a regression, but no other caller confirms it")
	}
	return onRoute(j.Analysis.DoubtedRoute, "there are signs of a regression, but too few to be certain")
}
