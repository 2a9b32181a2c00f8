package service

import (
	"slices"
	"time"

	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
)

// This file has the goal for each use of a revision.

// SpreadAfter is how long instances must have been spread unevenly before they move. A host that has just returned
// may fail again.
const SpreadAfter = 5 * time.Minute

// SteadyGoal is the goal of a revision that has traffic, and keeps its slots.
func (r Revision) SteadyGoal() SlotGoal { return SlotGoal{Count: len(r.Slots), Routed: true} }

// ResizeGoal is the goal of an active revision that should have n instances, none of them on a lost or draining host.
func (r Revision) ResizeGoal(n int, cs *ClusterState) SlotGoal {
	return SlotGoal{Count: n, Routed: true}.
		Without(CauseLost, r.SlotsOnLostHosts(cs)...).
		Without(CauseDraining, r.SlotsOnDrainingHosts(cs)...)
}

// ScaleGoal is the goal of an active revision in a scale saga.
func (s Scaling) ScaleGoal(r Revision, cs *ClusterState) SlotGoal {
	g := r.ResizeGoal(s.InstanceCount(r), cs)
	g.AwaitRemaining = !s.CurrentRollout().surrenders(r.Name)
	if s.wasStopped() {
		g.DiskReserves = s.diskReserves(cs)
	}
	return g
}

// UpkeepGoal is the goal of a revision that keeps running, between sagas. It does what needs no operator's
// request and interrupts nothing.
func (s Scaling) UpkeepGoal(r Revision, cs *ClusterState) SlotGoal {
	if !s.Catalog.Value.Referenced(r.Name) {
		return s.WarmGoal(r, cs)
	}
	g := r.SteadyGoal().Without(CauseLost, r.SlotsOnLostHosts(cs)...)
	if s.AutoscalerPlaces(r) {
		g.Count = max(g.Count, s.InstanceCount(r))
	}
	if !r.Exclusive() {
		g = g.Without(CauseAbandoned, r.In(cs).needlessReplacements()...)
		g = g.Without(CauseDraining, r.SlotsOnDrainingHosts(cs)...)
	}
	if s.Routes.Value.Withheld {
		return g
	}
	return g.Without(CauseFailing, r.In(cs).failingSlots()...).Without(CauseCrowded, s.slotToSpread(r, cs)...)
}

// WarmGoal is the goal of the revision that is kept for a fast rollback. It leaves a draining host only once no gateway
// may route to it.
func (s *Snapshot) WarmGoal(r Revision, cs *ClusterState) SlotGoal {
	g := SlotGoal{Count: len(r.Slots)}
	if s.Operations().HasUnfinishedSaga() {
		return g
	}
	g = g.Without(CauseLost, r.SlotsOnLostHosts(cs)...)
	if draining := r.SlotsOnDrainingHosts(cs); len(draining) > 0 {
		if _, routed := s.Routing().Reachability(cs).MayRouteToRevision(r.Name); !routed {
			g = g.Without(CauseDraining, draining...)
		}
	}
	return g
}

// IncomingGoal is the goal of a revision that is about to take over with n instances, in a deploy, a rollback or an undo.
// That must wait neither for a disconnected host nor for disk space.
func (s *Snapshot) IncomingGoal(r Revision, n int, cs *ClusterState) SlotGoal {
	disconnected := filter(r.Slots, func(slot Slot) bool { return !cs.Hosts[slot.Host].Connected && cs.PauseReason(slot.Host) == "" })
	avoided := cs.Failures.Avoided(r)
	cannotLaunch := filter(r.Slots, func(slot Slot) bool {
		running := slices.ContainsFunc(r.Processes(slot, cs), func(i fleet.Instance) bool { return i.State.HasProcess() })
		return !running && (cs.Hosts[slot.Host].UnschedulableReason != "" || avoided[slot.Host])
	})
	g := SlotGoal{Count: n, DiskReserves: s.diskReserves(cs)}.
		Without(CauseUnusable, disconnected...).
		Without(CauseUnusable, cs.SlotsAwayFromVolumes(r.Template, r.Slots)...).
		Without(CauseUnfit, cannotLaunch...)
	if s.HandoverIsExclusive(r.Name) {
		return g.Beside(s, r.Name)
	}
	return g
}

// Beside returns g with the slots of all other revisions as the [SlotGoal.Predecessors] of the named one.
func (g SlotGoal) Beside(s *Snapshot, revision string) SlotGoal {
	g.Predecessors = []Slot{}
	for _, other := range s.Revisions {
		if other.Value.Name != revision {
			g.Predecessors = append(g.Predecessors, slices.Concat(other.Value.Slots, other.Value.Leaving)...)
		}
	}
	return g
}

// RenewalGoal is the goal of an exclusive revision that is restarted. Each slot is replaced on its host, unless that
// accepts no new instances and another does.
func (r Revision) RenewalGoal(cs *ClusterState) SlotGoal {
	unschedulable := filter(r.Slots, func(s Slot) bool { return cs.UnschedulableReason(s.Host) != "" })
	return r.SteadyGoal().Without(CauseUnfit, unschedulable...).Without(CauseRenewed, r.Slots...)
}

// WorkerGoal is the goal of a job's run that has the given number of unfinished tasks. Workers that are still stopping
// count towards its parallelism. A worker ends with the run, so none is surplus.
func (r Revision) WorkerGoal(tasks, parallelism int, misplaced []Slot, cs *ClusterState) SlotGoal {
	unusable := slices.Concat(misplaced, r.SlotsOnLostHosts(cs), r.SlotsOnDrainingHosts(cs), cs.SlotsAwayFromVolumes(r.Template, r.Slots))
	staying := len(SlotsExcept(r.Slots, unusable))
	stopping := len(r.Leaving) + len(r.Slots) - staying
	return SlotGoal{Count: max(staying, min(tasks, parallelism-stopping))}.Without(CauseUnusable, unusable...)
}

// diskReserves returns the service's present hosts, whose lack of disk space must not prevent a recovery. A stopped
// service has none, and may use any host.
func (s *Snapshot) diskReserves(cs *ClusterState) map[string]bool {
	hosts := map[string]bool{}
	for _, doc := range s.Revisions {
		for _, slot := range slices.Concat(doc.Value.Slots, doc.Value.Leaving) {
			hosts[slot.Host] = true
		}
	}
	if s.wasStopped() {
		for name := range cs.Hosts {
			hosts[name] = true
		}
	}
	return hosts
}

// Blamed returns those of the slots whose hosts seem to be the reason why r fails.
func (r Revision) Blamed(slots []Slot, cs *ClusterState) []Slot {
	return filter(slots, func(s Slot) bool { return cs.Failures.Blames(r, s.Host) })
}

// failingSlots returns the slots that should have a live process, and have none because of their hosts. An exclusive one
// whose process has only stopped being ready is left out: it may still serve, and no other may be able to start.
func (r RunningRevision) failingSlots() []Slot {
	cs := r.cluster
	if len(cs.Failures.Avoided(r.Revision)) == 0 {
		return nil // the common case, which must be cheap
	}
	return filter(r.Blamed(r.Slots, cs), func(s Slot) bool {
		processes := r.Processes(s, cs)
		switch {
		case !r.slotDown(s):
			return false
		case len(processes) == 0: // its host may have refused the assignment
			return cs.Hosts[s.Host].Reported
		case r.Exclusive() && r.hasProcessIn(s, fleet.InstanceUnhealthy):
			return false
		}
		return slices.ContainsFunc(processes, func(i fleet.Instance) bool { return !i.Sleep.Asleep() })
	})
}

// needlessReplacements returns the slots that have failed to replace an outgoing one, which has no more reason to leave.
func (r RunningRevision) needlessReplacements() []Slot {
	if len(r.AwaitingReplacement) == 0 {
		return nil
	}
	cs := r.cluster
	return filter(r.Slots, func(s Slot) bool {
		failed := cs.Lost(s.Host) || r.slotDown(s) && cs.Failures.hasFailed(r.Revision, s.Host)
		if !failed {
			return false
		}
		old, found := r.predecessor(s)
		return found && r.ready(old) && cs.DrainReason(old.Host) == ""
	})
}

// slotToSpread returns the slot that should move now to spread r evenly, if any. Slots move one at a time, and only
// while nothing else is happening to the service.
func (s Scaling) slotToSpread(r Revision, cs *ClusterState) []Slot {
	if cs.UnevenDuration(r.Name) < SpreadAfter {
		return nil
	}
	running, c := r.In(cs), s.Catalog.Value
	changing := s.Operations().HasUnfinishedSaga() || c.Rollout.SetsTraffic() || !s.Desired.Value.IsApplied(&c)
	moving := len(r.AwaitingReplacement) > 0 || r.HasStoppableSlots(cs) || s.HasExitingProcess(cs)
	impaired := slices.ContainsFunc(r.Slots, func(slot Slot) bool { return !running.ready(slot) || running.slotEjected(slot) })
	if changing || moving || impaired {
		return nil
	}
	from, to, ok := r.NextMove(cs)
	holdsTask := s.IsPool() && slices.Contains(running.BusySlots(), from)
	if !ok || holdsTask || cs.Failures.hasFailed(r, to.Name) {
		return nil
	}
	return []Slot{from}
}
