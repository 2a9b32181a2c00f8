package service

import (
	"cmp"
	"slices"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
)

// This file derives traffic shares and instance counts from a rollout record.

// RevisionStrategy returns the strategy for a revision that is created now. slowStart returns the steps
// and length of the service's slow start.
func (d Desired) RevisionStrategy(slowStart func() ([]int, time.Duration)) Strategy {
	s := d.Strategy.With(d.StrategyOverride)
	if s.SlowStart {
		steps, total := slowStart()
		s.Canary, s.StepDuration = steps, total/time.Duration(max(len(steps), 1))
	}
	return s
}

// Target returns the share at the current step.
func (r Rollout) Target() int {
	switch {
	case r.Phase == PhaseRollingBack:
		return 0
	case r.Step < len(r.Strategy.Canary):
		return r.Strategy.Canary[r.Step]
	}
	return 100
}

// includes reports whether name is the rollout's revision or baseline.
func (r Rollout) includes(name string) bool {
	return name != "" && (name == r.Revision || name == r.Baseline)
}

// checksWith reports whether the named revision has traffic only to check a suspected regression. Its
// instance count then says nothing about demand.
func (r Rollout) checksWith(name string) bool {
	return name == r.Baseline && r.Checks > 0 && r.Active()
}

// RolloutView is a rollout together with the records of its service.
type RolloutView struct {
	Rollout
	s *Snapshot
}

// ViewRollout returns r together with the records of s.
func (s *Snapshot) ViewRollout(r Rollout) RolloutView { return RolloutView{r, s} }

// CurrentRollout returns the rollout in the catalog.
func (s *Snapshot) CurrentRollout() RolloutView { return s.ViewRollout(s.Catalog.Value.Rollout) }

// IsCurrent reports whether no operator has changed the latest revision since the rollout began.
func (v RolloutView) IsCurrent() bool {
	return v.s.EffectiveLatestRevision() == cmp.Or(v.Latest, v.Revision)
}

// IsDesired reports whether the named revision is the release that the desired state requests.
func (s *Snapshot) IsDesired(revision string) bool {
	return s.MatchesDesired(s.Revision(revision).Value)
}

// RolloutOf returns the rollout that applies while the named revision is the latest, or a zero one. For a
// revision that is being deployed, it returns the rollout that begins when the deploy succeeds.
func (s *Snapshot) RolloutOf(revision string) RolloutView {
	c, rev := s.Catalog.Value, s.Revision(revision).Value
	if cmp.Or(c.Rollout.Latest, c.Rollout.Revision) == revision {
		return s.CurrentRollout()
	}
	baseline := c.baseline()
	if rev.State != RevisionPending || baseline == "" {
		return RolloutView{s: s}
	}
	old := s.Revision(baseline).Value
	v := s.ViewRollout(Rollout{
		Revision: revision, Baseline: s.Releases().Fallback(), Generation: rev.Generation, Phase: PhaseWatching,
		Strategy: rev.Strategy.WithDefaults(rev.Exclusive() || old.Exclusive()),
	})
	if v.Strategy.gradual() && v.Requested() == 100 && rev.CanShareTraffic(old) {
		v.Phase, v.Baseline = PhaseProgressing, baseline
		v.Percent = v.NextPercent()
	}
	return v
}

// Releases has the rules about the service's releases: which are verified, and what a rollback restores.
type Releases struct{ *Snapshot }

// Releases applies the [Releases] rules to s.
func (s *Snapshot) Releases() Releases { return Releases{s} }

// NewWatch returns a rollout that watches a deployed revision, with the last verified one as its baseline.
func (s Releases) NewWatch(revision string) Rollout {
	rev, verified := s.Revision(revision).Value, s.Revision(s.Catalog.Value.Verified).Value
	r := Rollout{
		Revision: revision, Baseline: verified.Name, Generation: rev.Generation, Phase: PhaseWatching, Percent: 100,
		Strategy: rev.Strategy.WithDefaults(rev.Exclusive() || verified.Exclusive()), Step: len(rev.Strategy.Canary),
	}
	if latest := s.EffectiveLatestRevision(); latest != revision {
		r.Latest = latest
	}
	return r
}

// AwaitsVerification reports whether the revision is newer than the last verified one, and may be rolled back
// to it. One that was rolled back before has traffic only because an operator insisted, and is left alone.
func (s Releases) AwaitsVerification(revision string) bool {
	verified := s.Revision(s.Catalog.Value.Verified)
	if !verified.Exists() || verified.Value.State == RevisionFailed || s.Revision(revision).Value.Number <= verified.Value.Number {
		return false
	}
	return *s.NewWatch(revision).Strategy.AutoRollback && slices.ContainsFunc(s.Sagas, func(d Doc[saga.Record]) bool {
		return d.Value.Kind == WorkDeploy && d.Value.Subject == revision && d.Value.State == saga.Done
	})
}

// Fallback returns the revision that a new one would be rolled back to: the last verified one while the serving
// revision awaits verification. Otherwise it is the serving revision, which is verified, is the service's first,
// or was chosen by an operator. A later release never brings back an account, or plaintext, that the serving
// one gave up.
func (s Releases) Fallback() string {
	c := s.Catalog.Value
	verified, serving := s.Revision(c.Verified).Value.Template, s.Revision(c.baseline()).Value.Template
	account := verified.Account()
	if s.AwaitsVerification(c.baseline()) && (account == "" || account == serving.Account()) && (verified.MTLS || !serving.MTLS) {
		return c.Verified
	}
	return c.baseline()
}

// WorkingPredecessor returns the newest of the candidates, a value of [Catalog.Working], that is between the verified
// revision and the named one, or "". It may have endpoints and migrations that the verified revision lacks.
func (s Releases) WorkingPredecessor(revision, verified string, candidates []string) string {
	r := s.Revision(revision).Value
	for _, name := range slices.Backward(candidates) {
		old := s.Revision(name).Value
		account := old.Template.Account()
		if old.Number < r.Number && old.Number > s.Revision(verified).Value.Number && old.State != RevisionFailed &&
			(account == "" || account == r.Template.Account()) && (r.CanShareTraffic(old) || !r.CanShareTraffic(s.Revision(verified).Value)) {
			return name
		}
	}
	return ""
}

// baseline returns the revision that shares the traffic with a new one during its steps: the one with the most
// traffic, unless that one's own rollout is unfinished, or it is being checked for a regression.
func (c Catalog) baseline() string {
	if r := c.Rollout; r.SetsTraffic() && c.Serves(r.Baseline) {
		return r.Baseline
	}
	return Primary(c.Traffic)
}

// CanShareTraffic reports whether both revisions can receive requests at the same time.
func (r Revision) CanShareTraffic(other Revision) bool {
	return !r.Exclusive() && !other.Exclusive() && r.RequestGroup() != other.RequestGroup()
}

// Requested returns the share that the desired state gives the revision.
func (v RolloutView) Requested() int {
	latest := cmp.Or(v.Latest, v.Revision)
	percent := 0
	for _, t := range targetsOrLatest(v.s.DesiredFor(latest).Traffic) {
		if cmp.Or(t.Revision, latest) == v.Revision {
			percent += t.Percent
		}
	}
	return percent
}

// Serving returns the share that the named revision has now.
func (v RolloutView) Serving(revision string) int {
	return PercentOf(v.s.Catalog.Value.Traffic, revision)
}

// InEffect reports whether Percent limits the revision's share. A split that an operator requests
// replaces the steps and ends a check, but stops a rollback only if that has failed.
func (v RolloutView) InEffect() bool {
	switch v.Phase {
	case PhaseProgressing:
		return v.Requested() == 100
	case PhaseConfirming:
		return v.Requested() == v.CheckedAt && !v.s.Desired.Value.SplitChangedSince(v.CheckGeneration)
	case PhaseRollingBack:
		return !v.Overruled()
	}
	return false
}

// rollbackStalled reports whether the rollout is being rolled back, and its baseline has failed to take the
// traffic, or had not become ready when an operator asked for something else.
func (v RolloutView) rollbackStalled() bool {
	return v.rollbackFailed() || v.Phase == PhaseRollingBack && slices.ContainsFunc(v.s.Sagas, func(d Doc[saga.Record]) bool {
		return d.Value.State == saga.Superseded && v.awaitsBaseline(d.Value)
	})
}

// awaitsBaseline reports whether r is a traffic change of the rollback that has not got past starting the baseline.
func (v RolloutView) awaitsBaseline(r saga.Record) bool {
	return v.rollsBackWith(r) && !r.Started.Before(v.Since) && r.CurrentStep() == "capacity"
}

// overtakes reports whether saga r waits for the rollback's baseline, and an operator has since deployed a fix or
// chosen to keep the revision. Neither must wait for the baseline's ready timeout, unless the fix has a surge limit,
// which three revisions at once would exceed.
func (v RolloutView) overtakes(r saga.Record) bool {
	d := &v.s.Desired.Value
	switch {
	case !v.awaitsBaseline(r):
		return false
	case d.SplitChangedSince(r.Generation) && v.keptByOperator():
		return true
	}
	fixDeployed := !d.StandingOf(r.Generation).SameRelease() && v.fixRequested()
	return fixDeployed && d.Strategy.With(d.StrategyOverride).MaxSurge == ""
}

// rollbackFailed reports whether the rollout is being rolled back, and its baseline has failed to take the traffic.
func (v RolloutView) rollbackFailed() bool {
	return v.Phase == PhaseRollingBack && slices.ContainsFunc(v.s.Sagas, func(d Doc[saga.Record]) bool {
		return v.rollsBackWith(d.Value) && d.Value.State == saga.Failed && IsReleaseFailure(d.Value.Code)
	})
}

// Overruled reports whether the rollback has stalled, and an operator has chosen to keep the revision.
func (v RolloutView) Overruled() bool { return v.rollbackStalled() && v.keptByOperator() }

// keptByOperator reports whether an operator has promoted the revision, or set a split that keeps it, since the
// rollback began.
func (v RolloutView) keptByOperator() bool {
	d := &v.s.Desired.Value
	if !d.SplitChangedSince(v.RollbackGeneration) || v.Requested() == 0 {
		return false
	}
	pinned := slices.ContainsFunc(d.Traffic, func(t Target) bool { return t.Revision != "" && t.Percent > 0 })
	return pinned || d.Promotion == Promotion{v.Revision, 100}
}

// fixRequested reports whether the desired release is neither of the rollout's.
func (v RolloutView) fixRequested() bool {
	return !v.s.IsDesired(v.Baseline) && !v.s.IsDesired(v.s.EffectiveLatestRevision())
}

// YieldsToFix reports whether the rollback has stalled, and another release is requested. Its deploy then goes first.
func (v RolloutView) YieldsToFix() bool { return v.rollbackStalled() && v.fixRequested() }

// BaselineRecovered reports whether a rollback that was overtaken can continue at once.
func (v RolloutView) BaselineRecovered(cs *ClusterState) bool {
	r := v.s.Revision(v.Baseline).Value
	return !v.rollbackFailed() && len(r.Slots) > 0 && r.In(cs).AllLive()
}

// StartedTrafficChange reports whether the rollout, and not an operator, is the cause of any difference
// between the desired and the applied traffic split.
func (v RolloutView) StartedTrafficChange() bool {
	afterCheck := v.CheckedAt > 0 && (v.Phase == PhaseWatching || v.Phase == PhaseComplete)
	return (v.InEffect() || afterCheck && v.Requested() == v.CheckedAt && v.Serving(v.Revision) < v.CheckedAt) && v.IsCurrent()
}

// ceiling returns the greatest share that the revision may have. Once it is aborted it gains no traffic, even before the
// rollout's record says that it is being rolled back.
func (v RolloutView) ceiling() int {
	if v.s.Desired.Value.AbortedRollout == v.Revision {
		return min(v.Percent, v.Serving(v.Revision))
	}
	return v.Percent
}

// limit moves the revision's traffic beyond its ceiling to the baseline.
func (v RolloutView) limit(shares []TrafficShare) []TrafficShare {
	if !v.InEffect() {
		return shares
	}
	left, moved := v.ceiling(), 0
	for i := range shares {
		if p := &shares[i]; p.Revision == v.Revision {
			kept := min(p.Percent, left)
			p.Percent, left, moved = kept, left-kept, moved+p.Percent-kept
		}
	}
	if v.Phase == PhaseRollingBack && v.Percent == 0 {
		shares = slices.DeleteFunc(shares, func(p TrafficShare) bool { return p.Revision == v.Revision })
	}
	if moved == 0 {
		return shares
	}
	out := []TrafficShare{{Revision: v.Baseline, Percent: moved, Group: v.s.Revision(v.Baseline).Value.RequestGroup()}}
	for _, p := range shares {
		out = addShare(out, p)
	}
	return out
}

// fullCount returns how many instances the revision needs for all of the traffic.
func (v RolloutView) fullCount(revision string) int {
	d := v.s.DesiredFor(revision)
	if d.Autoscaling.Enabled() { // only the baseline was autoscaled
		d = v.s.DesiredFor(v.Revision)
	}
	return d.Instances
}

// countAt returns the fixed instance count of the revision or baseline when it has the given share.
func (v RolloutView) countAt(revision string, share int) int {
	full, slots := v.fullCount(revision), len(v.s.Revision(revision).Value.Slots)
	switch {
	case v.s.IsPool(), full == 0:
		return full
	case revision == v.Revision:
		return v.newCountAt(share, full, slots)
	}
	return v.baselineCountAt(share, full, slots)
}

// newCountAt sizes the new revision for its share. At 10% of 8 instances, it has one.
func (v RolloutView) newCountAt(share, full, slots int) int {
	bounded := v.Strategy.MaxSurge != ""
	switch {
	case v.Phase == PhaseRollingBack && bounded:
		return surrenderedCount(full, share)
	case v.Phase == PhaseRollingBack:
		return max(slots, 1)
	case v.Phase == PhaseConfirming, v.Strategy.SlowStart && !bounded:
		return full
	}
	return max(percentOfCount(full, share), 1)
}

// baselineCountAt keeps the baseline ready for all of the traffic, unless a surge limit makes it give up instances.
func (v RolloutView) baselineCountAt(share, full, slots int) int {
	switch {
	case v.Phase == PhaseConfirming:
		return max(percentOfCount(full, share), slots)
	case v.Strategy.MaxSurge == "":
		return full
	case v.Phase == PhaseProgressing:
		return surrenderedCount(full, share)
	}
	return max(percentOfCount(full, share), min(slots, full), 1)
}

// surrenderedCount rounds to the nearest count, because to round both revisions up would use up a surge of one.
func surrenderedCount(full, share int) int { return max((full*share+50)/100, 1) }

// count returns the fixed instance count of a revision that the rollout sizes. While traffic moves, each
// revision has the instances for the larger of its current and next share.
func (v RolloutView) count(revision string) (n int, ok bool) {
	if !v.includes(revision) || !v.InEffect() {
		return 0, false
	}
	next := v.Percent
	if revision == v.Baseline {
		next = 100 - next
	}
	return v.countAt(revision, max(v.Serving(revision), next)), true
}

// NextPercent returns the share that is closest to the current step's, and within the surge limit.
func (v RolloutView) NextPercent() int {
	now, target, surge := v.Serving(v.Revision), v.Target(), v.Strategy.MaxSurge
	forward := v.Phase != PhaseRollingBack
	if surge == "" || now == target || v.Convicted() {
		return target
	}
	if v.fullCount(v.Revision) == 0 || v.fullCount(v.Baseline) == 0 {
		return target
	}
	if d := v.s.DesiredFor(v.Revision); d.Autoscaling.Enabled() {
		if !forward {
			return target
		}
		total := max(len(v.s.Revision(v.Baseline).Value.Slots)*100/max(v.Serving(v.Baseline), 1), 1)
		return min(now+max(100*surge.instances(total)/total, 1), target)
	}
	gains, loses, has := v.Revision, v.Baseline, now
	if !forward {
		gains, loses, has, target = v.Baseline, v.Revision, 100-now, 100
	}
	total := max(v.fullCount(gains), v.fullCount(loses))
	room := total + surge.instances(total) - max(v.countAt(loses, 100-has), len(v.s.Revision(loses).Value.Slots))
	reachable := func(room int) int { return min(max(100*room/v.fullCount(gains), has+1), target) }
	if forward {
		return reachable(room)
	}
	room = max(room, len(v.s.Revision(gains).Value.Slots))
	if room >= v.s.Desired.Value.CountForTraffic(&v.s.Catalog.Value, v.fullCount(gains)) {
		return 0
	}
	return 100 - reachable(room)
}

// Resized reports whether both revisions have their instance counts, so that more may be started.
func (v RolloutView) Resized(cs *ClusterState) bool {
	return v.Strategy.MaxSurge == "" || !v.s.Releases().AwaitsExit(cs) && !slices.ContainsFunc(v.s.ActiveRevisions(), func(doc Doc[Revision]) bool {
		r := doc.Value
		return v.includes(r.Name) && (len(r.Slots) > v.s.Scaling().InstanceCount(r) || r.HasStoppableSlots(cs))
	})
}

// AwaitsExit reports whether a stopped process still counts towards a surge limit. Its slot is removed when
// its host accepts the stop, but it runs until it has drained. A process that is overdue or on a
// disconnected host does not count, so that it cannot block a rollback. With autoscaling, only the baseline's
// processes count, and only between forward steps.
func (s Releases) AwaitsExit(cs *ClusterState) bool {
	slots, autoscaled, r := s.SlotFinder(), s.Scaling().Autoscaled(), s.Catalog.Value.Rollout
	return slices.ContainsFunc(cs.InstancesOf(s.Service), func(i fleet.Instance) bool {
		if autoscaled && (r.Phase != PhaseProgressing || i.Revision != r.Baseline) {
			return false
		}
		return i.State != fleet.InstanceExited && !slots.HasSlot(i) && !s.Lingers(i) && cs.Hosts[i.Host].Connected &&
			cs.StrayDuration(SlotKey(i.Slot, i.RevisionUID)) < s.Revision(i.Revision).Value.Template.StopTime()+StrayGracePeriod
	})
}

// Surrenders reports whether the revision's instances are being replaced by the other revision's. Their
// health must not hold that up.
func (v RolloutView) Surrenders(revision string) bool {
	return v.Phase == PhaseRollingBack && revision == v.Revision ||
		v.Phase == PhaseProgressing && revision == v.Baseline && v.Strategy.MaxSurge != ""
}

// FixedCount returns how many instances a revision without autoscaling needs for percent of the traffic.
func (s Scaling) FixedCount(revision string, percent int) int {
	v := s.CurrentRollout()
	if n, ok := v.count(revision); ok && v.IsCurrent() {
		return max(n, v.countAt(revision, percent))
	}
	return s.EffectiveDesired().Instances
}
