// Package rollout takes a deployed revision, or a move between sources, from its first share of the traffic until it is
// verified or rolled back. It obeys operators, gathers the evidence for package judge, and makes the changes that the
// verdicts call for. [Evaluate] returns the next [service.Rollout], which the controller stores and applies with
// ordinary traffic sagas. The package uses no clock, I/O or goroutines.
package rollout

import (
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
	// Accusation returns what the proxies of a service's callers hold against a revision.
	Accusation(service, revision, baseline string) canary.Accusation
	// Recent returns the requests that a service has served lately.
	Recent(service string) canary.Seconds
	// SameOwner reports whether two deployed services belong to one application or owner.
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
	gone := !s.Desired.Exists() || s.Desired.Value.Deleted
	switch {
	case gone, s.Routes.Value.Withheld, c.Rollout.Revision == "":
		return false
	case c.Rollout.Active(), s.Hold.Baseline != "", inOvertime(s):
		return true
	}
	return len(otherWatched(s)) > 0
}

// unresolved lists the reasons with which a window ends without a result.
var unresolved = []alert.Reason{service.ReasonInconclusive, service.ReasonSuspected, service.ReasonBothFailing, service.ReasonBreaksCaller}

// inOvertime reports whether the rollout's window has ended without a result, and its revision still serves.
func inOvertime(s *service.Snapshot) bool {
	c := &s.Catalog.Value
	if c.Rollout.Phase != service.PhaseComplete || !slices.Contains(unresolved, c.Rollout.Reason) {
		return false
	}
	return c.Serves(c.Rollout.Revision) && s.CurrentRollout().IsCurrent() && !s.Stopped()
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
	return positionOf(old) != positionOf(next)
}

// position is the part of a rollout's record whose changes are stored.
type position struct {
	revision, baseline string
	phase              service.Phase
	step, percent      int
	experiment         service.Experiment
	convicted          bool
	result             alert.Reason // set once it is complete
}

func positionOf(r service.Rollout) position {
	p := position{
		revision: r.Revision, baseline: r.Baseline, phase: r.Phase, step: r.Step, percent: r.Percent,
		experiment: r.Experiment(), convicted: r.Convicted(),
	}
	if r.Phase == service.PhaseComplete {
		p.result = r.Reason
	}
	return p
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
	r.Began, r.Since = now, now
	r.GatesPending = len(r.Strategy.Gates) > 0
	r.ExitsBefore = r.exitsBySlot()
	r.UnavailableBefore = unavailableDependencies(s, cs)
	c.Rollout = r.Rollout
	replacesUnfinished := previous.SetsTraffic() && !c.Serves(previous.Baseline)
	if replacesUnfinished && c.Warm != "" {
		c.Warm = previous.Baseline // in place of the canary, which had most of the traffic
	}
	return c
}
