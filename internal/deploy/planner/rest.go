package planner

import (
	"slices"

	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
)

// AtRest reports whether the service runs exactly its slots and waits for nothing. If [Plan] has no work
// for such a service, the passage of time creates none, and restarts only add exits to record.
func AtRest(s *service.Snapshot, cs *service.ClusterState) bool {
	c := &s.Catalog.Value
	if !s.Desired.Exists() || c.Warm != "" || c.Rollout.Active() || s.Scaling().MaySleep() || len(s.Operations().OpenSagas()) > 0 {
		return false
	}
	if !s.IsPool() && !routing.SameRouting(s.Routes.Value.Current, s.Routing().AppliedRoute()) {
		return false
	}
	inSlots := 0
	for i := range s.Revisions {
		r := &s.Revisions[i].Value
		unused := len(r.Slots) == 0 && (r.State == service.RevisionRetired || s.Operations().IsFailedRelease(r.Name))
		if !unused && !c.Referenced(r.Name) || r.HasStoppableSlots(cs) || r.Release.MayRun() {
			return false
		}
		if len(r.AwaitingReplacement) > 0 || cs.UnevenDuration(r.Name) > 0 {
			return false
		}
		for k, slot := range slices.Concat(r.Slots, r.Leaving) {
			processes := r.Processes(slot, cs)
			if k < len(r.Slots) && (len(processes) == 0 || cs.Lost(slot.Host) || cs.DrainReason(slot.Host) != "") {
				return false
			}
			if slices.ContainsFunc(processes, func(i fleet.Instance) bool { return i.RestartGeneration != processes[0].RestartGeneration }) {
				return false // an interrupted restart is ended once the host is reachable
			}
			for p := range processes {
				if processes[p].State != fleet.InstanceLive && cs.Failures.Blames(*r, slot.Host) {
					return false // it moves as soon as another host has room
				}
				if processes[p].Host == slot.Host {
					inSlots++
				}
			}
		}
	}
	return inSlots == len(cs.InstancesOf(s.Service))
}
