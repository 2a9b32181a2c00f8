package service

import (
	"cmp"
	"slices"

	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
)

// A rollback or traffic command that has failed stays requested, so that an operator can retry it. It is withdrawn only
// when it is in the way of a new deploy, or of a rollout that must move traffic.

// Withdrawal is the change that takes back an [Operations.FailedTrafficCommand].
type Withdrawal struct {
	// Desired returns to the release and the traffic split that are serving. If the failed command was a rollback during
	// a canary, it asks for that rollback to continue automatically. It has no author yet.
	Desired Desired
	digest  string // of Desired.Template
}

// Withdrawal returns the change that would take back a failed command. ok is false if there is no such command.
func (s *Snapshot) Withdrawal() (w Withdrawal, ok bool) {
	if _, failed := s.Operations().FailedTrafficCommand(); !failed {
		return Withdrawal{}, false
	}
	d, c := s.ChangeLog().Settled(), s.Catalog.Value
	wasRollback, latest := s.EffectiveLatestRevision() != c.Latest, s.Revision(c.Latest).Value
	switch {
	case !wasRollback:
		w = Withdrawal{d.nextBy(changeRule{about: split}, ChangeAutoRollback, Author{}).withAppliedTraffic(c), s.DesiredDigest}
	case c.Rollout.Phase == PhaseProgressing: // to keep the split would end the steps as if they had passed
		baseline := s.Revision(c.Rollout.Baseline).Value
		w = Withdrawal{d.withoutRollback(c, latest).withRolloutAborted(c.Rollout, baseline), baseline.Digest}
	default:
		w = Withdrawal{d.withoutRollback(c, latest).withAppliedTraffic(c), latest.Digest}
	}
	w.Desired.LastChange().Summary = "withdrawal of the failed traffic change"
	return w, true
}

// withoutRollback returns the next generation of d, which asks for the latest revision's release again.
func (d Desired) withoutRollback(c Catalog, latest Revision) Desired {
	d = d.nextBy(changeRule{replaces: release}, ChangeAutoRollback, Author{}).LastSuccessful(c, []Revision{latest})
	d.TrafficGeneration = 0 // the rollback has not chosen a split after all
	return d
}

// ResumesRollback reports whether it was a [Withdrawal], and not an operator, that has aborted the rollout of revision.
func (d *Desired) ResumesRollback(revision string) bool {
	return d.AbortedRollout == revision && d.ChangeAt(d.lastRequest(), "").Kind == ChangeAutoRollback
}

// AfterWithdrawal is a dry run of the [Withdrawal]: it returns the records as that would leave them. If no command has
// failed, it returns s.
func (s *Snapshot) AfterWithdrawal() *Snapshot {
	w, ok := s.Withdrawal()
	if !ok {
		return s
	}
	after := *s
	after.Desired.Value, after.DesiredDigest = w.Desired, w.digest
	return &after
}

// WithoutFailedSplit returns d without a split that an operator requested and that has failed. A new deploy must
// not inherit it, or the traffic would move once the failed revision recovers.
func (d Desired) WithoutFailedSplit(c Catalog, revs []Revision, sagas []saga.Record) Desired {
	failed := func(r saga.Record) bool { return r.Kind == WorkTraffic && d.BlockedBy(r) }
	if c.Rollout.SetsTraffic() || !slices.ContainsFunc(sagas, failed) {
		return d
	}
	gains := func(t Target) bool { return t.Percent > PercentOf(c.Traffic, cmp.Or(t.Revision, c.Latest)) }
	if !slices.ContainsFunc(targetsOrLatest(d.LastSuccessful(c, revs).Traffic), gains) {
		return d
	}
	return d.withAppliedTraffic(c)
}

func (d Desired) withAppliedTraffic(c Catalog) Desired {
	d.Traffic = c.trafficTargets()
	if d.PreviousSettings != nil {
		before := *d.PreviousSettings
		before.Traffic = c.trafficTargets()
		d.PreviousSettings = &before
	}
	return d
}
