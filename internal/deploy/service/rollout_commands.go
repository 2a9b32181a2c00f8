package service

import (
	"cmp"
	"slices"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
	"github.com/fairlead-platform/fairlead/internal/schema/naming"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

const cannotShift = "cannot use a canary, slow start or surge limit"

// ValidateFor is like [Strategy.Validate], and also checks that a revision with template t can use s.
func (s Strategy) ValidateFor(t workload.Template) error {
	if s.gradual() && t.Exclusive() {
		return naming.Invalidf("remove these flags, or the rollout settings in the service's manifest",
			"%s: an exclusive handover stops the old revision before the new one starts%s", cannotShift, t.ExclusiveCause())
	}
	return s.Validate()
}

// applyStrategy stores the strategy of a deploy request, and checks that the service can use it. d must
// already have the request's template and traffic flags.
func (d *Desired) applyStrategy(e DeployEdit, c Catalog, revs []Revision) error {
	d.Strategy, d.StrategyOverride = e.Strategy, e.StrategyOverride
	s := d.Strategy.With(d.StrategyOverride)
	if e.StrategyOverride.Immediate && (len(s.Canary) > 0 || s.SlowStart) {
		return naming.Invalidf("use only one of them", "an immediate rollout cannot have canary steps or a slow start")
	}
	if err := cmp.Or(d.Strategy.Validate(), d.Strategy.ValidateWith(e.StrategyOverride, d.Template)); err != nil {
		return err
	}
	baseline, replaces := findRevision(revs, c.baseline())
	replaces = replaces && d.rolloutPending(c, revs)
	switch {
	case d.IsPool() && !s.Equal(Strategy{AutoRollback: s.AutoRollback}):
		return naming.Invalidf("remove the rollout settings", "%s is a pool, which has no requests to compare or divide", d.Service)
	case e.NoTraffic && c.Rollout.SetsTraffic() && c.Rollout.Phase != PhaseRollingBack:
		return naming.Invalidf("wait for it to finish, or run: fairlead abort "+d.Service,
			"cannot use --no-traffic during the rollout of %s: it would keep its share without being checked", c.Rollout.Revision)
	case len(e.StrategyOverride.Gates) > 0 && c.baseline() == "":
		return naming.Invalidf("deploy it without --gate, or check it with --smoke-test", "cannot evaluate a gate: %s has no earlier revision to return to", d.Service)
	case !s.gradual():
		return nil
	case replaces && baseline.Exclusive():
		return s.ValidateFor(baseline.Template)
	case replaces && d.Template.Group != "" && d.Template.Group == baseline.Template.Group:
		return naming.Invalidf("give the new revision its own request group, or deploy without these settings",
			"%s: the new revision shares request group %q with %s, so their requests cannot be told apart", cannotShift, d.Template.Group, baseline.Name)
	case !e.StrategyOverride.gradual() || !replaces:
		return nil
	case e.NoTraffic:
		return naming.Invalidf("use only one of them", "%s with --no-traffic", cannotShift)
	}
	// Asking for a rollout also ends an explicit pin of all traffic to the baseline.
	d.Traffic = unpinned(d.Traffic, baseline.Name)
	if !slices.ContainsFunc(targetsOrLatest(d.Traffic), func(t Target) bool { return t.Revision == "" && t.Percent == 100 }) {
		return naming.Invalidf("first run: fairlead traffic "+d.Service+" "+baseline.Name+"=100", "%s while traffic is split between revisions", cannotShift)
	}
	return nil
}

// unpinned returns targets with all traffic following the latest revision, if all of it is pinned to the
// named one. Tags stay where they are.
func unpinned(targets []Target, revision string) []Target {
	if slices.ContainsFunc(targets, func(t Target) bool { return t.Percent > 0 && t.Revision != revision }) || len(targets) == 0 {
		return targets
	}
	out := slices.Clone(targets)
	for i := range out {
		out[i].Percent, out[i].UntilNextRelease = 0, false
	}
	if i := slices.IndexFunc(out, func(t Target) bool { return t.Revision == "" }); i >= 0 {
		out[i].Percent = 100
	} else {
		out = append([]Target{{Percent: 100}}, out...)
	}
	return normalizeTargets(out)
}

// Promote returns a desired state that ends the current step of the service's rollout, or all steps if
// full is set. It also returns the share that follows. If a rollback is failing or waiting because its baseline
// does not start, Promote ends it and gives the revision all traffic.
func Promote(d Desired, c Catalog, revs []Revision, sagas []saga.Record, full bool) (_ Desired, percent int, _ error) {
	if err := d.checkExists(); err != nil {
		return Desired{}, 0, err
	}
	r := c.Rollout
	if r.Phase == PhaseRollingBack && r.Latest == "" && c.Serves(r.Revision) && slices.ContainsFunc(sagas, func(s saga.Record) bool {
		return s.Kind == WorkTraffic && d.BlockedBy(s) || s.Open() && RolloutView{Rollout: r}.awaitsBaseline(s)
	}) {
		next := d.Next(ChangeTraffic, Author{})
		next.Paused, next.Promotion = false, Promotion{r.Revision, 100}
		next.Traffic = unpinned(next.Traffic, r.Baseline)
		next.withdrawAbort(revs)
		next.AbortedRollout = ""
		return next, 100, nil
	}
	if r.Phase != PhaseProgressing || d.AbortedRollout == r.Revision {
		return Desired{}, 0, naming.Invalidf("run `fairlead status "+d.Service+"` to see its rollout",
			"service %s has no canary in progress to promote", d.Service)
	}
	if r.Step >= len(r.Strategy.Canary) {
		return Desired{}, 0, naming.Invalidf("to follow it, run: fairlead rollout status "+d.Service,
			"%s has no steps left, and is being rolled out to 100%%", r.Revision)
	}
	// Repeating the command before the controller has acted approves the same step again.
	next := d.Next(ChangePromote, Author{})
	next.Paused, next.Promotion = false, Promotion{Revision: r.Revision, Percent: r.Target()}
	if full || d.Promotion == (Promotion{r.Revision, 100}) {
		next.Promotion.Percent = 100
		return next, 100, nil
	}
	r.Step++
	return next, r.Target(), nil
}

// EndCheck returns a desired state that requests d's traffic split again, which ends [PhaseConfirming].
func EndCheck(d Desired) Desired {
	return d.Next(ChangeTraffic, Author{})
}

// abortRollout returns a desired state that rolls back an unfinished canary, slow start or surge-limited
// rollout. ok is false if there is none, or a newer deploy is to be aborted instead.
func (d Desired) abortRollout(c Catalog, revs []Revision) (_ Desired, ok bool, _ error) {
	r := c.Rollout
	baseline, exists := findRevision(revs, r.Baseline)
	switch {
	case !exists || !r.SetsTraffic() || r.Latest != "":
		return Desired{}, false, nil
	case d.AbortedRollout == r.Revision && d.Force == baseline.Force && d.Template.Equal(baseline.Template):
		return Desired{}, true, naming.Invalidf("", "the rollout of %s is already being aborted", r.Revision)
	case d.rolloutPending(c, revs):
		return Desired{}, false, nil
	}
	next := d.Next(ChangeAbort, Author{}).withRolloutAborted(r, baseline)
	next.withdrawScalesAndRestarts(c)
	return next, true, next.Validate()
}

// withRolloutAborted returns d with the baseline's release, and a request to roll r back.
func (d Desired) withRolloutAborted(r Rollout, baseline Revision) Desired {
	next := d.revertedTo(baseline)
	next.Traffic, next.Release.Aborted = slices.Clone(d.Traffic), !d.Release.withdrawn()
	next.AbortedRollout = r.Revision
	return next
}

// withdrawAbort requests the release of an aborted rollout again, if d's split keeps it although the abort has not
// finished. Otherwise the baseline's template, which the abort restored, would be deployed as a new revision.
func (d *Desired) withdrawAbort(revs []Revision) {
	aborted, ok := findRevision(revs, d.AbortedRollout)
	kept := slices.ContainsFunc(targetsOrLatest(d.Traffic), func(t Target) bool {
		return t.Percent > 0 && cmp.Or(t.Revision, aborted.Name) == aborted.Name
	})
	if ok && kept && aborted.Name == newestDeployed(revs).Name && slices.ContainsFunc(revs, func(r Revision) bool {
		return r.Number < aborted.Number && r.Force == d.Force && r.Template.Equal(d.Template)
	}) {
		d.Template, d.Force, d.AbortedRollout = aborted.Template.Clone(), aborted.Force, ""
		d.Release.Aborted = false
	}
}

// RollbackRecords are the records that a finished rollback changes. They leave the service as a failed
// deploy does, so the release is not retried, and the next deploy inherits the baseline's settings.
type RollbackRecords struct {
	Catalog  Catalog
	Revision Doc[Revision]
	Deploy   Doc[saga.Record] // the saga that deployed Revision, if it is still stored
	Desired  Doc[Desired]
}

// FinishRollback returns the records for r, a rollout that has reached [PhaseRolledBack].
func (s Releases) FinishRollback(r Rollout, now time.Time) RollbackRecords {
	out := RollbackRecords{Catalog: s.Catalog.Value, Revision: s.Revision(r.Revision)}
	c, d := &out.Catalog, s.Desired.Value
	r.EndGeneration = d.Generation
	if c.Rollout = r; r.Latest == "" {
		c.Latest = r.Baseline
	}
	if c.Verified == r.Revision {
		c.Verified = r.Baseline
	}
	if c.Warm == r.Revision {
		c.Warm, c.WarmUntil = "", time.Time{}
	}
	code := saga.Code(r.Reason)
	if r.Reason == ReasonAborted {
		code = ""
	}
	out.Revision.Value.State, out.Revision.Value.Reason, out.Revision.Value.Code = RevisionFailed, r.Message, string(code)
	for _, doc := range s.Sagas {
		if rec := &doc.Value; rec.Kind == WorkDeploy && rec.Subject == r.Revision {
			rec.State, rec.Code, rec.Error, rec.FailedStep, rec.Ended = saga.Failed, code, r.Message, "rollout", now
			if s.MatchesDesired(out.Revision.Value) {
				rec.Generation = max(rec.Generation, d.lastRequest()) // later edits apply to the baseline
			}
			out.Deploy = doc
		}
	}
	next := s.ChangeLog().withRollbackRecorded(r, code, Author{By: d.rollbackAuthor(r), At: now})
	pending := !s.MatchesDesired(out.Revision.Value) && d.AbortedRollout != r.Revision
	next.Traffic, next.Paused = r.withoutRevision(d.Traffic, !pending), false
	if d.PreviousSettings != nil {
		before := *d.PreviousSettings
		before.Traffic, next.PreviousSettings = r.withoutRevision(before.Traffic, r.Latest == ""), &before
	}
	if pending { // a newer deploy keeps its own pause and pins
		next.Paused = d.Paused
		if !d.TargetsRevision(r.Revision) {
			next.Traffic, next.PreviousSettings = d.Traffic, d.PreviousSettings
		}
	}
	out.Desired = Doc[Desired]{Value: next, Version: s.Desired.Version}
	return out
}

// rollbackAuthor returns who has had r rolled back.
func (d Desired) rollbackAuthor(r Rollout) string {
	if r.Reason != ReasonAborted {
		return AutomaticAuthor
	}
	for _, c := range slices.Backward(d.Changes) {
		if c.Kind == ChangeAbort {
			return c.By
		}
	}
	return ""
}

// withoutRevision returns targets with the share of the rolled back revision given to the baseline, and
// its tags removed. wasLatest says whether "latest" in targets meant that revision. If so, and the baseline
// then has all traffic, that follows the next deploy.
func (r Rollout) withoutRevision(targets []Target, wasLatest bool) []Target {
	var out []Target
	for _, t := range targets {
		if t.Revision == r.Revision {
			t = Target{Revision: r.Baseline, Percent: t.Percent, UntilNextRelease: t.UntilNextRelease}
		}
		if wasLatest && t.Revision == "" && t.Percent > 0 && t.Percent < 100 { // the latest revision is now the baseline
			out, t.Percent = mergeTarget(out, Target{Revision: r.Baseline, Percent: t.Percent}), 0
		}
		out = mergeTarget(out, t)
	}
	if out = normalizeTargets(out); wasLatest {
		out = unpinned(out, r.Baseline)
	}
	return out
}

// mergeTarget appends t, or adds its share to an untagged target for the same revision.
func mergeTarget(targets []Target, t Target) []Target {
	i := slices.IndexFunc(targets, func(o Target) bool { return o.Revision == t.Revision && o.Tag == "" && t.Tag == "" })
	if i < 0 {
		return append(targets, t)
	}
	targets[i].Percent += t.Percent
	return targets
}
