// Package rollout takes a deployed revision, or a move between sources, from its first share of the traffic until it is
// verified or rolled back. It obeys operators, gathers the evidence for package judge, and makes the changes that the
// verdicts call for. [Evaluate] returns the next [service.Rollout], which the controller stores and applies with
// ordinary traffic sagas. The package uses no clock, I/O or goroutines.
package rollout

import (
	"cmp"
	"slices"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/judge"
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
	// Readings returns the latest answers to a gate's query, which is evaluated regularly for as long as this is
	// called. A new round discards the earlier ones.
	Readings(service, round, query string) []judge.Reading
	// Recent returns the requests that a service has served lately.
	Recent(service string) canary.Seconds
	// SameOwner reports whether two services belong to one application or owner.
	SameOwner(a, b string) bool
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
	// state of the [service.Withdrawal] must then be stored, instead of the decision.
	Withdraw bool
	// Changed is set if the decision differs from the catalog in more than its explanation, and must be stored.
	// It is also set while there is a [service.Operations.ObsoleteTrafficFailure] to discard.
	Changed bool
	// Retry is set if a rollback has failed, and its baseline has recovered since. The failure must be discarded.
	Retry bool
	// Suspected is set while the revision's requests show signs of a regression.
	Suspected bool
	// BrokenCaller names the service of another owner that the revision is breaking, if any.
	BrokenCaller string
}

// Unsettled reports whether the service has a revision to watch or traffic to move. If not, [Evaluate] only
// describes the stored rollout, and uses neither the cluster's state nor the observer.
func Unsettled(s *service.Snapshot) bool {
	s = s.AfterWithdrawal()
	c := &s.Catalog.Value
	if c.Rollout.Revision == "" || s.Desired.Value.Deleted || s.Routes.Value.Withheld || !s.Desired.Exists() {
		return false
	}
	return c.Rollout.Active() || s.Hold.Baseline != "" || inOvertime(s) || len(otherWatched(s)) > 0
}

// inOvertime reports whether the rollout's window has ended without a result, and its revision still serves.
func inOvertime(s *service.Snapshot) bool {
	c := &s.Catalog.Value
	open := []alert.Reason{service.ReasonInconclusive, service.ReasonSuspected, service.ReasonBothFailing, service.ReasonBreaksCaller}
	unresolved := c.Rollout.Phase == service.PhaseComplete && slices.Contains(open, c.Rollout.Reason)
	return unresolved && c.Serves(c.Rollout.Revision) && s.CurrentRollout().IsCurrent() && !s.Stopped()
}

// Evaluate decides on the service's rollout. A rollback or traffic command that has failed has moved no traffic,
// so the revisions that still serve are judged as if it had not been given.
func Evaluate(stored *service.Snapshot, cs *service.ClusterState, o Observer) Decision {
	s := stored.AfterWithdrawal()
	c := &s.Catalog.Value
	old := c.Rollout
	d := Decision{Rollout: old, Serving: service.PercentOf(c.Traffic, old.Revision), Verified: c.Verified, Working: c.Working}
	if !Unsettled(s) {
		return d
	}
	if _, obsolete := s.Operations().ObsoleteTrafficFailure(); obsolete {
		d.Changed = true
		return d
	}
	r := newRelease(s, old, cs, o)
	r.decide()
	if r.Phase == old.Phase && !r.SetsTraffic() {
		r = r.watchOthers()
	}
	if r.Message != old.Message {
		r.Message += r.caveats()
	}
	d = r.decision()
	movesTraffic := r.SetsTraffic() || r.Phase == service.PhaseRolledBack && old.Active()
	d.Withdraw = s != stored && movesTraffic
	fallbacksChanged := d.Verified != c.Verified || !slices.Equal(d.Working, c.Working)
	d.Changed = d.Retry || d.Withdraw || fallbacksChanged || Moved(old, d.Rollout)
	return d
}

// Moved reports whether next differs from old in more than its explanation.
func Moved(old, next service.Rollout) bool {
	switch {
	case next.Revision != old.Revision, next.Baseline != old.Baseline:
		return true
	case next.Phase != old.Phase, next.Step != old.Step, next.Percent != old.Percent, next.Experiment() != old.Experiment():
		return true
	}
	return next.Phase == service.PhaseComplete && next.Reason != old.Reason
}

// Start returns the catalog c with a record for the revision whose deploy is finishing. watchPeriod is as in
// [Observer].
func Start(s *service.Snapshot, c service.Catalog, revision string, cs *service.ClusterState, watchPeriod time.Duration, now time.Time) service.Catalog {
	previous := c.Rollout
	c.Rollout = s.RolloutOf(revision).Rollout
	if c.Rollout.Revision == "" {
		return c
	}
	if watchPeriod > 0 {
		c.Verified = s.Releases().Fallback()
	}
	r := release{Rollout: c.Rollout, service: s.Service, window: watchPeriod, s: s, cs: cs, verified: c.Verified, working: c.Working}
	if r.Phase == service.PhaseWatching {
		r.startWatch()
	} else {
		r.shifting()
	}
	if previous.Phase == service.PhaseConfirming {
		r.Suspects = append(slices.Clone(previous.Suspects), previous.Revision)
	}
	r.Since, r.ExitsBefore, r.UnavailableBefore = now, r.exitsBySlot(), unavailableDependencies(s, cs)
	c.Rollout = r.Rollout
	if c.Warm != "" && previous.SetsTraffic() && !c.Serves(previous.Baseline) {
		c.Warm = previous.Baseline // in place of an unfinished canary that had most of the traffic
	}
	return c
}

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

// decide obeys operators and the application first, and otherwise has the revision judged.
func (r *release) decide() {
	v := r.view()
	switch {
	case r.s.Hold.Baseline != "":
		r.followApplication()
	case inOvertime(r.s):
		r.watchInOvertime()
	case !r.Active():
	case !v.IsCurrent():
		r.yieldToRollback()
	case v.Overruled():
		r.keepForOperator()
	case r.Phase == service.PhaseRollingBack:
		r.continueRollback()
	case r.s.Desired.Value.AbortedRollout == r.Revision:
		r.rollBack(service.ReasonAborted, "an operator aborted its rollout")
	case r.SetsTraffic() && !v.InEffect(): // an operator has set the traffic split
		r.startWatch()
	case r.s.Stopped():
		r.awaitStart()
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
	}
}

func (r *release) keepForOperator() {
	r.becomeFallback() // or it would be watched, and rolled back again on the evidence that the operator has seen
	r.Step, r.Percent = len(r.Strategy.Canary), 100
	r.enter(service.PhaseComplete, service.ReasonNotVerified, "%s could not be rolled back to %s, and an operator has chosen to keep it.",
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
