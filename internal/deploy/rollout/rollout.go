// Package rollout decides how a deployed revision takes over the traffic, and whether it is verified or
// rolled back. [Evaluate] turns a service's records and the leader's measurements into the next
// [service.Rollout], which the controller stores and applies with ordinary traffic sagas. The package uses
// no clock, I/O or goroutines.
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

// Observer provides the measurements that a rollout is judged by. They are kept in the leader's memory, so a
// new leader repeats the current step.
type Observer interface {
	// Compare returns the comparison of two revisions that share the traffic.
	Compare(canary.Key, canary.Options) canary.Result
	// Suspect reports whether a revision does worse than its baseline used to.
	Suspect(service, revision, baseline string, o canary.Options) canary.Suspicion
	// Progress returns how much time has passed, and by how much requests has grown, since the stage of the
	// service's named timer last changed.
	Progress(service, timer, stage string, requests uint64) (time.Duration, uint64)
	// Since returns how long ago the service's named condition last held, given whether it does now. ok is false if
	// it never has.
	Since(service, condition string, holds bool) (ago time.Duration, ok bool)
	// WatchPeriod returns how long a revision is watched. It is not positive if none is.
	WatchPeriod() time.Duration
}

// Decision is the state that a service's rollout should have now.
type Decision struct {
	service.RolloutStatus
	// Verified and Working are the next values of these fields of [service.Catalog].
	Verified string
	Working  []string
	// Withdraw is set if the rollout must move traffic, and an operator's failed command is in the way. The desired
	// state of [service.Snapshot.WithoutFailedCommand] must then be stored, instead of the decision.
	Withdraw bool
	// Changed is set if the decision differs from the catalog in more than its explanation, and must be stored.
	// It is also set while there is a [service.Operations.ObsoleteTrafficFailure] to discard.
	Changed bool
	// Retry is set if a rollback has failed, and its baseline has recovered since. The failure must be discarded.
	Retry bool
	// Suspected is set while the revision's requests show signs of a regression.
	Suspected bool
}

// Unsettled reports whether the service has a revision to watch or traffic to move. If not, [Evaluate] only
// describes the stored rollout, and uses neither the cluster's state nor the observer.
func Unsettled(s *service.Snapshot) bool {
	s = s.WithoutFailedCommand()
	c := &s.Catalog.Value
	if c.Rollout.Revision == "" || s.Desired.Value.Deleted || s.Routes.Value.Withheld || !s.Desired.Exists() {
		return false
	}
	return c.Rollout.Active() || s.Hold.Baseline != "" || unresolved(s) || len(otherWatched(s)) > 0
}

// unresolved reports whether the rollout's window has ended without a result, and its revision still serves.
func unresolved(s *service.Snapshot) bool {
	c := &s.Catalog.Value
	open := []alert.Reason{service.ReasonInconclusive, service.ReasonSuspected, service.ReasonBothFailing}
	return c.Rollout.Phase == service.PhaseComplete && slices.Contains(open, c.Rollout.Reason) &&
		c.Serves(c.Rollout.Revision) && s.CurrentRollout().IsCurrent() && !s.Stopped()
}

// otherWatched returns the unverified revisions that have traffic, and that the rollout does not cover.
func otherWatched(s *service.Snapshot) (names []string) {
	c := &s.Catalog.Value
	canceled := c.Rollout.Phase == service.PhaseCanceled && c.Rollout.Reason == service.ReasonAborted
	for _, p := range c.Traffic {
		if p.Percent > 0 && (p.Revision != c.Rollout.Revision || canceled) && s.Releases().AwaitsVerification(p.Revision) && !s.Stopped() {
			names = append(names, p.Revision)
		}
	}
	return names
}

// Evaluate decides on the service's rollout. A rollback or traffic command that has failed has moved no traffic,
// so the revisions that still serve are judged as if it had not been given.
func Evaluate(stored *service.Snapshot, cs *service.ClusterState, o Observer) Decision {
	s := stored.WithoutFailedCommand()
	c := &s.Catalog.Value
	old := c.Rollout
	unchanged := Decision{
		RolloutStatus: service.RolloutStatus{Rollout: old, Serving: service.PercentOf(c.Traffic, old.Revision)},
		Verified:      c.Verified, Working: c.Working,
	}
	if !Unsettled(s) {
		return unchanged
	}
	if _, obsolete := s.Operations().ObsoleteTrafficFailure(); obsolete {
		unchanged.Changed = true
		return unchanged
	}
	j := newJudge(s, old, cs, o)
	j.Rollout = j.decide()
	if !j.SetsTraffic() && !old.SetsTraffic() && j.Phase == old.Phase {
		j = j.watchOthers()
	}
	withdraw := s != stored && (j.SetsTraffic() || j.Phase == service.PhaseRolledBack && old.Active())
	return Decision{
		RolloutStatus: service.RolloutStatus{
			Rollout: j.Rollout, Serving: j.Serving(j.Revision), Crashes: j.crashes.exits, BaselineCrashes: j.baselineCrashes.exits,
			Waiting: j.waiting, WatchLeft: j.watchLeft,
		},
		Verified: j.verified, Working: j.working, Suspected: j.suspicion != "", Retry: j.retry, Withdraw: withdraw,
		Changed: j.retry || withdraw || j.Revision != old.Revision || j.Baseline != old.Baseline || j.Phase != old.Phase ||
			j.Step != old.Step || j.Percent != old.Percent || j.Phase == service.PhaseComplete && j.Reason != old.Reason ||
			j.verified != c.Verified || !slices.Equal(j.working, c.Working),
	}
}

// Start returns the catalog c with a record for the revision whose deploy is finishing. watchPeriod is as in
// [Observer].
func Start(s *service.Snapshot, c service.Catalog, revision string, cs *service.ClusterState, watchPeriod time.Duration, now time.Time) service.Catalog {
	previous, v := c.Rollout, s.RolloutOf(revision)
	if c.Rollout = v.Rollout; v.Revision == "" {
		return c
	}
	if watchPeriod > 0 {
		c.Verified = s.Releases().Fallback()
	}
	j := judge{RolloutView: v, s: s, cs: cs, watchPeriod: watchPeriod, verified: c.Verified, working: c.Working}
	if v.Phase == service.PhaseWatching {
		c.Rollout = j.watching()
	} else {
		c.Rollout = j.shifting()
	}
	if c.Warm != "" && previous.SetsTraffic() && !c.Serves(previous.Baseline) {
		c.Warm = previous.Baseline // in place of an unfinished canary that had most of the traffic
	}
	if previous.Phase == service.PhaseConfirming {
		c.Rollout.Suspects = append(slices.Clone(previous.Suspects), previous.Revision)
	}
	c.Rollout.Since, c.Rollout.ExitsBefore, c.Rollout.UnavailableBefore = now, j.exitsBySlot(), unavailableDependencies(s, cs)
	return c
}

// Alerts returns an alert if the rollout needs an operator's attention. A problem that was unresolved when
// the window ended is reported for as long as the revision's requests show it.
func (d Decision) Alerts(s *service.Snapshot) []alert.Alert {
	var reason alert.Reason
	commands := []string{"logs"}
	switch {
	case d.Phase == service.PhaseComplete && !d.Suspected:
		return nil
	case awaitsAttention(s, d.Rollout), d.Phase == service.PhaseRollingBack && (d.Reason != service.ReasonAborted || d.Waiting):
		if reason = "ReleaseRolledBack"; d.Waiting || s.Operations().IsFailedRelease(d.Revision) {
			commands = append(commands, "retry")
		}
	case d.Reason == service.ReasonBothFailing, d.Reason == service.ReasonSuspected:
		reason = d.Reason
	case d.Phase == service.PhaseConfirming, d.Reason == service.ReasonSlower:
		reason = service.ReasonSuspected
	case d.Waiting && d.Reason == service.ReasonInconclusive:
		reason, commands = "CanaryInconclusive", []string{"promote", "abort"}
	default:
		return nil
	}
	if reason == service.ReasonSuspected && d.Phase != service.PhaseConfirming {
		commands = append(commands, "rollback")
	}
	a := alert.Alert{
		Reason: reason, Message: d.Message, Since: d.Since,
		Details: map[string]string{"revision": d.Revision, "baseline": d.Baseline, "cause": string(d.Reason)},
	}
	return []alert.Alert{a.Suggest(s.Service, commands...)}
}

// awaitsAttention reports whether r was rolled back automatically, and no operator has reacted.
func awaitsAttention(s *service.Snapshot, r service.Rollout) bool {
	return r.Phase == service.PhaseRolledBack && (r.Unanswered(s.Desired.Value) || s.Operations().IsFailedRelease(r.Revision))
}

// judge decides the next state of one revision's rollout. Most of its methods return that state.
type judge struct {
	service.RolloutView
	s           *service.Snapshot
	cs          *service.ClusterState
	observer    Observer
	watchPeriod time.Duration
	// background is set if the rollout is not the stored one. It then must not start a comparison.
	background               bool
	crashes, baselineCrashes crashCount
	overdue                  bool // see [Overdue]
	outage                   outage

	verified  string   // the service's last verified revision
	working   []string // see [service.Catalog.Working]
	suspicion canary.Regression
	waiting   bool // the rollout cannot continue without an operator
	retry     bool // see [Decision.Retry]
	watchLeft time.Duration
	// sinceError counts the requests since the revision's last error, if there are enough to mention.
	sinceError uint64
}

func newJudge(s *service.Snapshot, r service.Rollout, cs *service.ClusterState, o Observer) *judge {
	c := &s.Catalog.Value
	j := &judge{RolloutView: s.ViewRollout(r), s: s, cs: cs, observer: o, watchPeriod: o.WatchPeriod(), verified: c.Verified, working: c.Working}
	j.outage = j.findOutage()
	j.crashes, j.baselineCrashes = j.countCrashes(r.Revision), j.countCrashes(r.Baseline)
	j.overdue = Overdue(s, r.Revision, cs, o) && !j.outage.recent
	return j
}

func (j *judge) decide() service.Rollout {
	switch {
	case j.s.Hold.Baseline != "":
		if latest := j.s.EffectiveLatestRevision(); j.Revision != latest { // an earlier rollback has returned to it
			j.Rollout = j.s.Releases().NewWatch(latest)
		}
		j.Baseline = j.s.Hold.Baseline
		return j.rollBack(alert.Reason(service.FailureRelease), j.s.Hold.Cause)
	case unresolved(j.s):
		return j.watchAfterWindow()
	case !j.Active():
		return j.Rollout
	case !j.IsCurrent():
		if j.s.Catalog.Value.Latest == cmp.Or(j.Latest, j.Revision) {
			return j.Rollout // the operator's rollback has yet to move the traffic, and may fail or be aborted
		}
		return j.enter(service.PhaseCanceled, service.ReasonAborted, "The rollout of %s was canceled by a rollback.", j.Revision)
	case j.Overruled():
		j.markVerified() // or it would be watched, and rolled back again on the evidence that the operator has seen
		j.Step, j.Percent = len(j.Strategy.Canary), 100
		return j.enter(service.PhaseComplete, service.ReasonNotVerified, "%s could not be rolled back to %s, and an operator has chosen to keep it.",
			j.Revision, j.Baseline)
	case j.Phase == service.PhaseRollingBack:
		return j.continueRollback()
	case j.s.Desired.Value.AbortedRollout == j.Revision:
		return j.rollBack(service.ReasonAborted, "an operator aborted its rollout")
	case j.SetsTraffic() && !j.InEffect():
		return j.watching() // an operator has set the traffic split
	case j.s.Stopped():
		return j.awaitStart()
	case j.conviction() != "":
		return j.rollBack(alert.Reason(canary.ErrorRate), j.conviction())
	case j.Phase == service.PhaseProgressing:
		return j.progress()
	case j.Phase == service.PhaseConfirming && !j.outage.ongoing:
		return j.confirm()
	}
	return j.watch()
}

// awaitStart holds the rollout of a stopped workload, whose step or watch begins again when it is started.
func (j *judge) awaitStart() service.Rollout {
	j.observer.Progress(j.s.Service, j.Revision, "stopped", 0)
	if j.Phase == service.PhaseConfirming {
		return j.watching()
	}
	j.waiting = j.Phase == service.PhaseProgressing
	return j.explain(service.ReasonNoTraffic, "%s is judged once %s is started.", j.Revision, j.s.Service)
}

func (j *judge) revision(name string) service.Revision { return j.s.Revision(name).Value }

// explain returns the rollout with a new reason and message.
func (j *judge) explain(reason alert.Reason, format string, args ...any) service.Rollout {
	return j.enter(j.Phase, reason, format, args...)
}

func (j *judge) enter(phase service.Phase, reason alert.Reason, format string, args ...any) service.Rollout {
	r := j.Rollout
	r.Phase, r.Reason, r.Message = phase, reason, fmt.Sprintf(format, args...)
	returning := phase == service.PhaseConfirming || phase == service.PhaseRollingBack || phase == service.PhaseRolledBack
	if returning && j.revision(j.Revision).Template.MTLS && !j.revision(j.Baseline).Template.MTLS {
		r.Message += " " + j.Baseline + " has no mTLS, so its traffic is plaintext."
	}
	if phase == service.PhaseRollingBack || phase == service.PhaseRolledBack {
		for _, a := range j.revision(j.Revision).Template.SecretsRolledBack(j.revision(j.Baseline).Template, j.s.Service, false) {
			r.Message += " " + a.Message
		}
	}
	return r
}

func (j *judge) shifting() service.Rollout {
	return j.explain(service.ReasonShifting, "Moving %d%% of the traffic to %s.", j.Percent, j.Revision)
}

func (j *judge) bothFailing() service.Rollout {
	return j.explain(service.ReasonBothFailing, "Both %s and %s are failing, so %[1]s is not rolled back. "+
		"Check their shared dependencies.", j.Revision, j.Baseline)
}

func (j *judge) rollBack(reason alert.Reason, cause string) service.Rollout {
	j.RolledBackAt, j.Cause, j.RollbackGeneration = j.Serving(j.Revision), cause, j.s.Desired.Value.Generation
	if j.Phase == service.PhaseConfirming {
		j.RolledBackAt = j.CheckedAt
	}
	j.Rollout = j.enter(service.PhaseRollingBack, reason, "%s is being rolled back from %d%%: %s.", j.Revision, j.RolledBackAt, cause)
	j.Percent = j.NextPercent()
	return j.Rollout
}

// recoveryPeriod is how long the baseline of a failed rollback must be healthy before that is tried again.
const recoveryPeriod = 10 * time.Second

func (j *judge) continueRollback() service.Rollout {
	serving := j.Serving(j.Revision)
	deploying := j.s.Operations().HasOpenSaga(service.WorkDeploy)
	failed, stalled := j.s.Operations().FailedTrafficChange()
	if (stalled || j.baselineCrashes.dead) && serving > 0 && j.Reason != service.ReasonAborted && j.giveUpPredecessor() {
		return j.explain(j.Reason, "%s is being rolled back to %s, because its predecessor does not work either: %s.", j.Revision, j.Baseline, j.Cause)
	}
	if stalled {
		if deploying { // ending the rollout discards the failure, which would otherwise be blamed on the deploy
			return j.enter(service.PhaseCanceled, j.Reason, "%s could not be rolled back to %s (%s), and is left to the next deploy.",
				j.Revision, j.Baseline, failed.Value.Error)
		}
		// If the baseline could not start either, a crash loop may have been an outage that affected both.
		r, b, crashed := j.crashes, j.baselineCrashes, j.Reason == alert.Reason(service.FailureCrashLoop)
		if crashed && serving == 100 && r.allHealthy() && r.stable() {
			j.RolledBackAt, j.Cause, j.RollbackGeneration = 0, "", 0
			return j.watching()
		}
		stage := fmt.Sprint(failed.Value.ID, b.allHealthy(), r.unreported)
		healthyFor, exits := j.observer.Progress(j.s.Service, j.Baseline+" recovery", stage, uint64(r.exits))
		stillFails := !crashed || exits > 0 || healthyFor >= j.recoveryTime(j.Revision)
		j.waiting, j.retry = true, b.allHealthy() && healthyFor >= recoveryPeriod && stillFails
		return j.explain(j.Reason, "%s should be rolled back (%s), but %s failed too: %s. Run `fairlead retry %s`, or deploy a fix. "+
			"To keep %[1]s, run `fairlead promote %[5]s`.",
			j.Revision, j.Cause, j.Baseline, failed.Value.Error, j.s.Service)
	}
	switch {
	case j.s.Operations().HasOpenSaga(service.WorkTraffic):
	case serving == 0:
		j.Percent = 0
		return j.enter(service.PhaseRolledBack, j.Reason, "%s was rolled back at %d%%: %s.", j.Revision, j.RolledBackAt, j.Cause)
	case serving <= j.Percent && (deploying || j.Resized(j.cs) && !j.s.Operations().InstancesInUseBySaga()): // a deploy delays all resizing
		j.Percent = j.NextPercent()
	}
	return j.Rollout
}
