package service

import (
	"slices"

	"github.com/fairlead-platform/fairlead/internal/base/list"
	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
	"github.com/fairlead-platform/fairlead/internal/schema/naming"
)

// abortable lists the kinds of saga that an abort cancels.
var abortable = []string{WorkDeploy, WorkTraffic, WorkScale, WorkRestart}

// Abort returns a desired state that cancels the changes that are pending or in progress, and discards a
// failed deploy. Their sagas are undone and not retried. The settings that they were changing are reset to
// their last applied values.
func Abort(d Desired, c Catalog, revs []Revision, sagas []saga.Record) (Desired, error) {
	if err := d.checkExists(); err != nil {
		return Desired{}, err
	}
	if next, ok, err := d.abortRollout(c, revs); ok {
		return next, err
	}
	kinds := d.workToAbort(c, revs, sagas)
	if len(kinds) == 0 && !d.runsReleaseCommand(revs) {
		return Desired{}, d.nothingToAbort(sagas)
	}
	if slices.Equal(kinds, []string{WorkScale}) && !d.hasEarlierCount(c) {
		return Desired{}, naming.Invalidf("set the instance count explicitly: "+d.Template.Kind.Command("scale")+" "+d.Service+" N",
			"cannot abort scaling service %s to %d instances: there is no previous count to restore", d.Service, d.Instances)
	}

	next := d.Next(ChangeAbort, Author{})
	if slices.Contains(kinds, WorkDeploy) || d.rolloutPending(c, revs) {
		next.Release.Aborted = !d.Release.withdrawn()
		if latest, ok := findRevision(revs, c.Latest); ok {
			next = next.revertedTo(latest)
		}
	}
	for _, kind := range kinds {
		next.resetToApplied(kind, c)
	}
	next.withdrawScalesAndRestarts(c)
	return next, next.Validate()
}

// workToAbort returns the kinds of saga that are open or have failed. If there are none, it returns those that have
// yet to begin, which may be waiting for an aborted one to be undone.
func (d Desired) workToAbort(c Catalog, revs []Revision, sagas []saga.Record) (kinds []string) {
	sagas = list.Filter(sagas, func(r saga.Record) bool { return d.StandingOf(r.Generation) != Aborted })
	for _, kind := range abortable {
		unfinished := func(r saga.Record) bool { return r.Kind == kind && (r.Open() || d.BlockedBy(r)) }
		if slices.ContainsFunc(sagas, unfinished) {
			kinds = append(kinds, kind)
		}
	}
	if len(kinds) > 0 || d.justAborted() {
		return kinds
	}
	return d.PendingChanges(c, revs, sagas)
}

// runsReleaseCommand reports whether a release command is left to abort. It outlasts a deploy that a rollback has replaced.
func (d Desired) runsReleaseCommand(revs []Revision) bool {
	return slices.ContainsFunc(revs, func(r Revision) bool { return r.Release.State == ReleaseRunning && !d.abortedRelease(r) })
}

func (d Desired) nothingToAbort(sagas []saga.Record) error {
	beingUndone := func(r saga.Record) bool { return r.Open() && slices.Contains(abortable, r.Kind) }
	if slices.ContainsFunc(sagas, beingUndone) {
		return naming.Invalidf("", "the operation on service %s is already being aborted", d.Service)
	}
	return naming.Invalidf("to see whether there is a revision to roll back to, run: fairlead rollout history "+d.Service,
		"service %s has no operation in progress to abort", d.Service)
}

// hasEarlierCount reports whether another size than the requested one has been applied.
func (d Desired) hasEarlierCount(c Catalog) bool { return c.hasCount() && !d.hasSizeOf(c) }

func (d Desired) hasSizeOf(c Catalog) bool {
	return d.Instances == c.Instances && d.Autoscaling == c.Autoscaling
}

func (c Catalog) hasCount() bool { return c.Instances > 0 || c.Latest != "" }

// withdrawScalesAndRestarts resets the settings of those that are open, even if they still wait for another operation.
func (d *Desired) withdrawScalesAndRestarts(c Catalog) {
	for _, x := range d.unappliedChanges(&c) {
		if x.isAbout(size|processes) && x.Outcome.State == "" {
			d.resetToApplied(changeRules[x.Kind].saga, c)
		}
	}
}

// resetToApplied withdraws the settings that a saga of the given kind would apply.
func (d *Desired) resetToApplied(kind string, c Catalog) {
	switch {
	case kind == WorkScale && c.hasCount():
		d.Instances, d.Autoscaling = c.Instances, c.Autoscaling
	case kind == WorkTraffic && len(c.Traffic) > 0:
		d.Traffic = c.trafficTargets()
	case kind == WorkRestart:
		d.RestartGeneration = c.RestartGeneration
	}
}

// PendingChanges returns the kinds of saga, such as [WorkDeploy], that d requires and the controller has
// not started, in the order in which it will. It returns nil if a requested change is under way or has failed.
func (d Desired) PendingChanges(c Catalog, revs []Revision, sagas []saga.Record) []string {
	started := func(r saga.Record) bool { return r.Open() && r.Kind != WorkCollect || d.BlockedBy(r) }
	if d.Deleted || c.Latest == "" || d.IsApplied(&c) || slices.ContainsFunc(sagas, started) {
		return nil
	}
	return list.Filter(d.requiredWork(c, revs), func(kind string) bool {
		return !slices.ContainsFunc(sagas, func(r saga.Record) bool {
			return r.Kind == kind && r.State != saga.Superseded && d.StandingOf(r.Generation) == Current
		})
	})
}

// requiredWork returns the kinds of saga that lead from the catalog to d.
func (d Desired) requiredWork(c Catalog, revs []Revision) (kinds []string) {
	if d.deployUnfinished(c, revs) {
		return []string{WorkDeploy} // which applies the other settings too
	}
	splitPending := d.SplitChangedSince(c.ObservedGeneration) && d.SplitStanding() != Aborted
	if splitPending || d.rolloutPending(c, revs) {
		kinds = append(kinds, WorkTraffic)
	}
	if !d.hasSizeOf(c) {
		kinds = append(kinds, WorkScale)
	}
	if d.RestartGeneration > c.RestartGeneration {
		kinds = append(kinds, WorkRestart)
	}
	return kinds
}
