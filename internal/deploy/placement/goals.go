package placement

import (
	"slices"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/list"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
)

// This file has the goal for each use of a revision.

// SpreadAfter is how long instances must have been spread unevenly before they move. A host that has just returned
// may fail again.
const SpreadAfter = 5 * time.Minute

// SteadyGoal is the goal of a revision that has traffic, and keeps its slots.
func SteadyGoal(r service.Revision) Goal { return Goal{Count: len(r.Slots), Routed: true} }

// ResizeGoal is the goal of an active revision that should have n instances, none of them on a lost or draining host.
func ResizeGoal(r service.Revision, n int, cs *service.ClusterState) Goal {
	return Goal{Count: n, Routed: true}.
		Without(CauseLost, SlotsOnLostHosts(r, cs)...).
		Without(CauseDraining, SlotsOnDrainingHosts(r, cs)...)
}

// ScaleGoal is the goal of an active revision in a scale saga.
func ScaleGoal(s service.Scaling, r service.Revision, cs *service.ClusterState) Goal {
	g := ResizeGoal(r, s.InstanceCount(r), cs)
	g.AwaitRemaining = !s.CurrentRollout().Surrenders(r.Name)
	if s.WasStopped() {
		g.DiskReserves = diskReserves(s.Snapshot, cs)
	}
	return g
}

// UpkeepGoal is the goal of a revision that keeps running, between sagas. It does what needs no operator's
// request and interrupts nothing.
func UpkeepGoal(s service.Scaling, r service.Revision, cs *service.ClusterState) Goal {
	if !s.Catalog.Value.Referenced(r.Name) {
		return WarmGoal(s.Snapshot, r, cs)
	}
	g := SteadyGoal(r).Without(CauseLost, SlotsOnLostHosts(r, cs)...)
	if s.AutoscalerPlaces(r) {
		g.Count = max(g.Count, s.InstanceCount(r))
	}
	if !r.Exclusive() {
		g = g.Without(CauseAbandoned, needlessReplacements(r.In(cs))...)
		g = g.Without(CauseDraining, SlotsOnDrainingHosts(r, cs)...)
	}
	if s.Routes.Value.Withheld {
		return g
	}
	return g.Without(CauseFailing, failingSlots(r.In(cs))...).Without(CauseCrowded, slotToSpread(s, r, cs)...)
}

// WarmGoal is the goal of the revision that is kept for a fast rollback. It leaves a draining host only once no gateway
// may route to it.
func WarmGoal(s *service.Snapshot, r service.Revision, cs *service.ClusterState) Goal {
	g := Goal{Count: len(r.Slots)}
	if s.Operations().HasUnfinishedSaga() {
		return g
	}
	g = g.Without(CauseLost, SlotsOnLostHosts(r, cs)...)
	if draining := SlotsOnDrainingHosts(r, cs); len(draining) > 0 {
		if _, routed := s.Routing().Reachability(cs).MayRouteToRevision(r.Name); !routed {
			g = g.Without(CauseDraining, draining...)
		}
	}
	return g
}

// IncomingGoal is the goal of a revision that is about to take over with n instances, in a deploy, a rollback or an undo.
// That must wait neither for a disconnected host nor for disk space.
func IncomingGoal(s *service.Snapshot, r service.Revision, n int, cs *service.ClusterState) Goal {
	disconnected := list.Filter(r.Slots, func(slot service.Slot) bool { return !cs.Hosts[slot.Host].Connected && cs.PauseReason(slot.Host) == "" })
	avoided := cs.Failures.Avoided(r)
	cannotLaunch := list.Filter(r.Slots, func(slot service.Slot) bool {
		running := slices.ContainsFunc(r.Processes(slot, cs), func(i fleet.Instance) bool { return i.State.HasProcess() })
		return !running && (cs.Hosts[slot.Host].UnschedulableReason != "" || avoided[slot.Host])
	})
	g := Goal{Count: n, DiskReserves: diskReserves(s, cs)}.
		Without(CauseUnusable, disconnected...).
		Without(CauseUnusable, SlotsAwayFromVolumes(cs, r.Template, r.Slots)...).
		Without(CauseUnfit, cannotLaunch...)
	if s.HandoverIsExclusive(r.Name) {
		return g.Beside(s, r.Name)
	}
	return g
}

// Beside returns g with the slots of all other revisions as the [Goal.Predecessors] of the named one.
func (g Goal) Beside(s *service.Snapshot, revision string) Goal {
	g.Predecessors = []service.Slot{}
	for _, other := range s.Revisions {
		if other.Value.Name != revision {
			g.Predecessors = append(g.Predecessors, slices.Concat(other.Value.Slots, other.Value.Leaving)...)
		}
	}
	return g
}

// RenewalGoal is the goal of an exclusive revision that is restarted. Each slot is replaced on its host, unless that
// accepts no new instances and another does.
func RenewalGoal(r service.Revision, cs *service.ClusterState) Goal {
	unschedulable := list.Filter(r.Slots, func(s service.Slot) bool { return cs.UnschedulableReason(s.Host) != "" })
	return SteadyGoal(r).Without(CauseUnfit, unschedulable...).Without(CauseRenewed, r.Slots...)
}

// WorkerGoal is the goal of a job's run that has the given number of unfinished tasks. Workers that are still stopping
// count towards its parallelism. A worker ends with the run, so none is surplus.
func WorkerGoal(r service.Revision, tasks, parallelism int, misplaced []service.Slot, cs *service.ClusterState) Goal {
	unusable := slices.Concat(misplaced, SlotsOnLostHosts(r, cs), SlotsOnDrainingHosts(r, cs), SlotsAwayFromVolumes(cs, r.Template, r.Slots))
	staying := len(service.SlotsExcept(r.Slots, unusable))
	stopping := len(r.Leaving) + len(r.Slots) - staying
	return Goal{Count: max(staying, min(tasks, parallelism-stopping))}.Without(CauseUnusable, unusable...)
}

// diskReserves returns the service's present hosts, whose lack of disk space must not prevent a recovery. A stopped
// service has none, and may use any host.
func diskReserves(s *service.Snapshot, cs *service.ClusterState) map[string]bool {
	hosts := map[string]bool{}
	for _, doc := range s.Revisions {
		for _, slot := range slices.Concat(doc.Value.Slots, doc.Value.Leaving) {
			hosts[slot.Host] = true
		}
	}
	if s.WasStopped() {
		for name := range cs.Hosts {
			hosts[name] = true
		}
	}
	return hosts
}

// Blamed returns those of the slots whose hosts seem to be the reason why r fails.
func Blamed(r service.Revision, slots []service.Slot, cs *service.ClusterState) []service.Slot {
	return list.Filter(slots, func(s service.Slot) bool { return cs.Failures.Blames(r, s.Host) })
}

// failingSlots returns the slots that should have a live process, and have none because of their hosts. An exclusive one
// whose process has only stopped being ready is left out: it may still serve, and no other may be able to start.
func failingSlots(r service.RunningRevision) []service.Slot {
	cs := r.Cluster
	if len(cs.Failures.Avoided(r.Revision)) == 0 {
		return nil // the common case, which must be cheap
	}
	return list.Filter(Blamed(r.Revision, r.Slots, cs), func(s service.Slot) bool {
		processes := r.Processes(s, cs)
		switch {
		case !r.SlotDown(s):
			return false
		case len(processes) == 0: // its host may have refused the assignment
			return cs.Hosts[s.Host].Reported
		case r.Exclusive() && hasProcessIn(&r, s, fleet.InstanceUnhealthy):
			return false
		}
		return slices.ContainsFunc(processes, func(i fleet.Instance) bool { return !i.Sleep.Asleep() })
	})
}

// needlessReplacements returns the slots that have failed to replace an outgoing one, which has no more reason to leave.
func needlessReplacements(r service.RunningRevision) []service.Slot {
	if len(r.AwaitingReplacement) == 0 {
		return nil
	}
	cs := r.Cluster
	return list.Filter(r.Slots, func(s service.Slot) bool {
		failed := cs.Lost(s.Host) || r.SlotDown(s) && cs.Failures.HasFailed(r.Revision, s.Host)
		if !failed {
			return false
		}
		old, found := predecessor(r.Revision, s)
		return found && ready(&r, old) && cs.DrainReason(old.Host) == ""
	})
}

// slotToSpread returns the slot that should move now to spread r evenly, if any. Slots move one at a time, and only
// while nothing else is happening to the service.
func slotToSpread(s service.Scaling, r service.Revision, cs *service.ClusterState) []service.Slot {
	if cs.UnevenDuration(r.Name) < SpreadAfter {
		return nil
	}
	running, c := r.In(cs), s.Catalog.Value
	changing := s.Operations().HasUnfinishedSaga() || c.Rollout.SetsTraffic() || !s.Desired.Value.IsApplied(&c)
	moving := len(r.AwaitingReplacement) > 0 || r.HasStoppableSlots(cs) || s.HasExitingProcess(cs)
	impaired := slices.ContainsFunc(r.Slots, func(slot service.Slot) bool { return !ready(&running, slot) || slotEjected(running, slot) })
	if changing || moving || impaired {
		return nil
	}
	from, to, ok := NextMove(r, cs)
	holdsTask := s.IsPool() && slices.Contains(running.BusySlots(), from)
	if !ok || holdsTask || cs.Failures.HasFailed(r, to.Name) {
		return nil
	}
	return []service.Slot{from}
}
