package service

import (
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/fairlead-platform/fairlead/internal/model/fleet"
	"github.com/fairlead-platform/fairlead/internal/model/routetable"
)

// KindRestore and RestoreName are the key of the [LostPeriod] of the latest restore.
const KindRestore, RestoreName = "restore", "latest"

// LostPeriod is the time from a backup until it was restored. The store lacks the changes of that
// time. From and To are ULIDs, which sort by time as the UIDs of revisions and runs do. The zero value
// is empty.
type LostPeriod struct {
	From string `json:"from"`
	To   string `json:"to"`
	// Jobs lists the jobs that the replaced store had and the backup lacks.
	Jobs []string `json:"jobs,omitempty"`
}

// Created reports whether the revision or run with the given UID was created in the period.
func (p LostPeriod) Created(uid string) bool { return p.From <= uid && uid < p.To }

// Orphaned reports whether instance i belongs to a workload that the store lacks only because it was
// created after the restored backup. Such an instance runs until an operator decides otherwise.
func (s *Snapshot) Orphaned(i fleet.Instance, cs *ClusterState) bool {
	return !s.Desired.Exists() && !i.Ended() && cs.LostPeriod.Created(i.RevisionUID)
}

// ObsoleteSlot reports whether a host that has just started must give up a slot from its disk. i has
// the slot's identity, and a state that tells whether it has a process. In doubt, the slot is kept.
func (s *Snapshot) ObsoleteSlot(i fleet.Instance, cs *ClusterState) bool {
	wanted := s.Desired.Exists() && !s.Desired.Value.Deleted
	if len(s.Corrupt) > 0 || s.Routes.Value.Withheld || s.Orphaned(i, cs) {
		return false
	}
	if i.State.HasProcess() && !s.Empty() {
		return false // it may have clients, so it needs an ordinary stop
	}
	r := s.Revision(i.Revision).Value
	if !r.Owns(i) { // deleted, or missing from a store that was replaced
		_, routed := s.Reachability(cs).MayRouteToProcess(i)
		return !routed
	}
	unused := !s.Catalog.Value.KeepsRunning(r.Name) && s.RetentionReason(r) == ""
	return !wanted || unused || !slices.ContainsFunc(r.Slots, func(slot Slot) bool { return slot.ID == i.Slot && slot.Host == i.Host })
}

// UnrecordedInstances returns the running instances whose revision is not in the store. After a backup is
// restored, these are the instances that were deployed since the backup.
func (s *Snapshot) UnrecordedInstances(cs *ClusterState) []fleet.Instance {
	return slices.DeleteFunc(strayFinder{s, cs}.unroutedInstances(), func(i fleet.Instance) bool {
		return s.Revision(i.Revision).Value.Owns(i)
	})
}

// unroutedInstances returns the running instances to which the stored routes send no requests.
func (f strayFinder) unroutedInstances() []fleet.Instance {
	slots := f.snapshot.SlotFinder()
	return filter(f.cluster.InstancesOf(f.snapshot.Service), func(i fleet.Instance) bool {
		routed := RoutesTo(f.snapshot.Routes.Value.Current, i.Revision) && slots.HasSlot(i)
		return !routed && i.State != fleet.InstanceExited && !f.cluster.IsRetired(i.Host)
	})
}

// yieldsSlotTo reports whether r must leave process i its slot, because a host replaces the process of
// a slot that is assigned again. That is so if i is of a later revision with r's name: the service was
// recreated after the restored backup, and i serves until r is ready. An exclusive r stops i first.
func (r *Revision) yieldsSlotTo(i *fleet.Instance) bool {
	return i.Revision == r.Name && i.RevisionUID > r.UID &&
		i.State != fleet.InstanceExited && i.State != fleet.InstanceDraining && !r.Exclusive()
}

// SlotTaken reports whether assigning the slot would stop an instance that was deployed after the
// restored backup. See [Revision.RenumberSlots].
func (r Revision) SlotTaken(slot Slot, cs *ClusterState) bool {
	return cs.Reports != nil && slices.ContainsFunc(cs.Reports(r.Service).BySlot[slot.ID], func(i fleet.Instance) bool {
		return i.Host == slot.Host && r.yieldsSlotTo(&i)
	})
}

// RenumberSlots returns r with new IDs for its taken slots, and with a NextIndex that keeps future slots
// from being taken. The slots stay on their hosts. changed is false if r needs neither.
func (r Revision) RenumberSlots(cs *ClusterState) (_ Revision, changed bool) {
	before, shared, instances := r.NextIndex, false, cs.InstancesOf(r.Service)
	for k := range instances {
		if i := &instances[k]; r.yieldsSlotTo(i) {
			index, _ := routetable.SlotIndex(r.Name, i.Slot)
			r.NextIndex, shared = max(r.NextIndex, index+1), true
		}
	}
	if shared {
		leaving := r.Leaving // r has no process to stop in a taken slot
		r = r.ReplaceSlots(filter(r.Slots, func(s Slot) bool { return r.SlotTaken(s, cs) }))
		r.Leaving = leaving
	}
	return r, r.NextIndex != before
}

// planRenumberSlots plans to make room for a restored revision beside a later one with the same name.
// It precedes all work that assigns slots.
func (p planner) planRenumberSlots() Work {
	for _, doc := range p.snapshot.Revisions {
		if _, changed := doc.Value.RenumberSlots(p.cluster); changed {
			return Work{Kind: WorkRenumberSlots, Revision: doc.Value.Name, Reason: "instances that are newer than the backup use the name " + doc.Value.Name}
		}
	}
	return Work{}
}

// RestoreProgress describes which hosts and instances are back after a restore from backup.
type RestoreProgress struct {
	// Elapsed is the time since the leader took over.
	Elapsed time.Duration
	// HostsReported is true once every host has reported its instances or is considered lost.
	HostsReported bool
	// Unreported lists the known hosts whose instances are unknown, including lost hosts.
	Unreported []string
	// Ready reports whether an instance can take traffic.
	Ready func(fleet.Instance) bool
}

// RestorePending reports whether routes restored from a backup must still be held back, so that
// clients keep using their cached ones. It waits for all instances of each routed revision to be
// ready. After the revision's ready timeout, one ready instance is enough.
func (s *Snapshot) RestorePending(cs *ClusterState, p RestoreProgress) bool {
	for _, split := range s.Routes.Value.Current.Splits {
		rev, ready := s.Revision(split.Revision).Value, 0
		if rev.checkVolumesCurrent(cs) != nil {
			return true
		}
		for _, slot := range rev.Slots {
			if slices.ContainsFunc(rev.Processes(slot.ID, cs), p.Ready) {
				ready++
			}
		}
		if ready == len(rev.Slots) || ready > 0 && p.Elapsed > rev.Template.EffectiveReadyTimeout() {
			continue
		}
		if rev.Exclusive() && len(p.Unreported) > 0 {
			return true // any of these hosts may run an instance that the backup does not record
		}
		// An exclusive revision cannot become ready until the running one has stopped.
		if !p.HostsReported || !rev.Exclusive() && len((strayFinder{s, cs}).unroutedInstances()) > 0 {
			return true
		}
	}
	return false
}

// CheckVolumesCurrent returns an error if a restored revision must not replace the running instances,
// because they write to a newer volume. That lasts until the operator deploys.
func (s *Snapshot) CheckVolumesCurrent(cs *ClusterState) (err error) {
	for _, r := range s.Revisions {
		if r.Value.UID >= cs.LostPeriod.To {
			return nil
		}
		if err == nil && s.Catalog.Value.KeepsRunning(r.Value.Name) {
			err = r.Value.checkVolumesCurrent(cs)
		}
	}
	return err
}

// checkVolumesCurrent returns an error if r is from a restored backup, and a running instance shows that the
// service has since moved to another volume. Starting r would return the service to its old data.
func (r Revision) checkVolumesCurrent(cs *ClusterState) error {
	if r.UID >= cs.LostPeriod.From || len(r.Template.Container.Volumes) == 0 {
		return nil
	}
	added := map[string]bool{}
	for name, h := range cs.Hosts {
		for _, w := range h.VolumeWriters {
			if w.Service == r.Service && !w.Task && cs.LostPeriod.Created(w.RevisionUID) && !cs.IsRetired(name) {
				added[w.Volume] = true
			}
		}
	}
	dropped := filter(r.Template.Container.Volumes, func(v VolumeMount) bool { return !v.ReadOnly && !added[v.Name] })
	for _, v := range r.Template.Container.Volumes {
		delete(added, v.Name)
	}
	if len(added) == 0 || len(dropped) == 0 {
		return nil
	}
	return fmt.Errorf("the restored revision %s writes to volume %s, but the service has moved to volume %s since the backup. "+
		"To keep the newer data, run `fairlead deploy %[4]s --volume %[3]s:%[5]s`. To return to the old data, run `fairlead deploy %[4]s --force`",
		r.Name, dropped[0].Name, slices.Min(slices.Collect(maps.Keys(added))), r.Service, dropped[0].Path)
}

// guessCachedRoute returns the route that gateways are assumed to have after a restore from backup.
// It includes every reported revision, so that none is stopped too early. It is never published.
func (f cachedRouteFinder) guessCachedRoute() routetable.Route {
	plan := routetable.Route{Service: f.snapshot.Service}
	for _, i := range f.cluster.InstancesOf(f.snapshot.Service) {
		if !RoutesTo(plan, i.Revision) {
			plan.Splits = append(plan.Splits, routetable.Split{Revision: i.Revision, Allowed: []string{i.Revision}})
		}
	}
	return plan
}

// startBlockedByRestore reports whether r's missing instances must wait after a restore from backup.
// They wait if r is configured to run alone and a revision newer than the backup may be running.
func (s *Snapshot) startBlockedByRestore(r Revision, cs *ClusterState) bool {
	return r.Exclusive() && len(r.MissingSlots(cs)) > 0 && (s.Routes.Value.Withheld || len(s.UnrecordedInstances(cs)) > 0)
}
