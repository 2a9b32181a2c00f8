package service

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/kind"
	"github.com/fairlead-platform/fairlead/internal/base/list"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

// KindRestore and RestoreName are the key of the [LostPeriod] of the latest restore.
var KindRestore, RestoreName = kind.New[LostPeriod]("restore"), "latest"

// LostPeriod is the time from a backup until it was restored. The store lacks the changes of that
// time. From and To are ULIDs, which sort by time as the UIDs of revisions and runs do. The zero value
// is empty.
type LostPeriod struct {
	From string `json:"from"`
	To   string `json:"to"`
}

// Created reports whether the revision or run with the given UID was created in the period.
func (p LostPeriod) Created(uid string) bool { return p.From <= uid && uid < p.To }

// EndedAfter reports whether t is set, and the store was restored after it.
func (p LostPeriod) EndedAfter(t time.Time) bool {
	return !t.IsZero() && t.Before(p.End())
}

// TimeOfULID returns the time in an ID that begins like a ULID.
func TimeOfULID(id string) time.Time {
	var milliseconds int64
	for _, digit := range id[:min(len(id), 10)] {
		milliseconds = milliseconds<<5 | int64(strings.IndexRune("0123456789ABCDEFGHJKMNPQRSTVWXYZ", digit))
	}
	return time.UnixMilli(milliseconds)
}

// Restoration has the rules about the differences between records that were restored from a backup and what
// runs.
type Restoration struct{ *Snapshot }

// Restoration applies the [Restoration] rules to s.
func (s *Snapshot) Restoration() Restoration { return Restoration{s} }

// Orphaned reports whether instance i belongs to a workload that the store lacks only because it was
// created after the restored backup. Such an instance runs until an operator decides otherwise.
func (s Restoration) Orphaned(i fleet.Instance, cs *ClusterState) bool {
	return !s.Desired.Exists() && !i.Ended() && s.Unknown(i, cs)
}

// Unknown reports whether the store may have lost the record of i's revision. That is so for every pod without one,
// even in an empty store, because a deletion ends only once the runtime has accepted it.
func (s Restoration) Unknown(i fleet.Instance, cs *ClusterState) bool {
	return cs.LostPeriod.Created(i.RevisionUID) || cs.Hosts[i.Host].Kubernetes && !s.Revision(i.Revision).Value.Owns(i)
}

// ObsoleteSlot reports whether a host that has just started must give up a slot from its disk. i has
// the slot's identity, and a state that tells whether it has a process. In doubt, the slot is kept.
func (s Restoration) ObsoleteSlot(i fleet.Instance, cs *ClusterState) bool {
	wanted := s.Desired.Exists() && !s.Desired.Value.Deleted
	if len(s.Corrupt) > 0 || s.Routes.Value.Withheld || s.Orphaned(i, cs) {
		return false
	}
	if i.State.HasProcess() && !s.Empty() {
		return false // it may have clients, so it needs an ordinary stop
	}
	r := s.Revision(i.Revision).Value
	if !r.Owns(i) { // deleted, or missing from a store that was replaced
		_, routed := s.Routing().Reachability(cs).MayRouteToProcess(i)
		return !routed
	}
	unused := !s.Catalog.Value.KeepsRunning(r.Name) && s.RetentionReason(r) == ""
	return !wanted || unused || !slices.ContainsFunc(r.Slots, func(slot Slot) bool { return slot.ID == i.Slot && slot.Host == i.Host })
}

// WouldOverlap reports whether a host's slot i, which has no process, would start an exclusive service that runs on
// another host.
func (s Restoration) WouldOverlap(i fleet.Instance, cs *ClusterState) bool {
	return !i.State.HasProcess() && s.Desired.Value.Template.Exclusive() &&
		slices.ContainsFunc(cs.InstancesOf(s.Service), func(other fleet.Instance) bool { return other.Host != i.Host && other.State.HasProcess() })
}

// UnrecordedInstances returns the running instances whose revision is not in the store. After a backup is
// restored, these are the instances that were deployed since the backup.
func (s Restoration) UnrecordedInstances(cs *ClusterState) []fleet.Instance {
	return slices.DeleteFunc(s.UnroutedInstances(cs), func(i fleet.Instance) bool {
		return s.Revision(i.Revision).Value.Owns(i)
	})
}

// RunsLaterRevision reports whether an unrecorded instance belongs to a revision that is newer than the store's latest.
func (s Restoration) RunsLaterRevision(cs *ClusterState) bool {
	latest := s.Revision(s.Catalog.Value.Latest).Value
	return latest.UID != "" && slices.ContainsFunc(s.UnrecordedInstances(cs), func(i fleet.Instance) bool { return i.RevisionUID > latest.UID })
}

// BaselineToAwait returns the revision from the backup that must be ready before the named one gets traffic, or "". Clients
// are using later revisions, to which the store can neither send a failed request nor roll back.
func (s Restoration) BaselineToAwait(revision string, cs *ClusterState) string {
	if !s.Routes.Value.Withheld || len(s.UnrecordedInstances(cs)) == 0 {
		return ""
	}
	rev, baseline := s.Revision(revision).Value, s.Revision(Primary(s.Catalog.Value.Traffic)).Value
	if !rev.CanShareTraffic(baseline) || !*rev.Strategy.WithDefaults(false).AutoRollback {
		return ""
	}
	return baseline.Name
}

// UnroutedInstances returns the running instances to which the stored routes send no requests.
func (s Restoration) UnroutedInstances(cs *ClusterState) []fleet.Instance {
	slots := s.SlotFinder()
	return list.Filter(cs.InstancesOf(s.Service), func(i fleet.Instance) bool {
		routed := RoutesTo(s.Routes.Value.Current, i.Revision) && slots.HasSlot(i)
		return !routed && i.State != fleet.InstanceExited && !s.Lingers(i) && !cs.IsRetired(i.Host)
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
	return slices.ContainsFunc(cs.Reports(r.Service).BySlot[slot.ID], func(i fleet.Instance) bool {
		return i.Host == slot.Host && r.yieldsSlotTo(&i)
	})
}

// RenumberSlots returns r with new IDs for its taken slots, and with a NextIndex that keeps future slots
// from being taken. The slots stay on their hosts. changed is false if r needs neither.
func (r Revision) RenumberSlots(cs *ClusterState) (_ Revision, changed bool) {
	before, shared, instances := r.NextIndex, false, cs.InstancesOf(r.Service)
	for k := range instances {
		if i := &instances[k]; r.yieldsSlotTo(i) {
			index, _ := routing.SlotIndex(r.Name, i.Slot)
			r.NextIndex, shared = max(r.NextIndex, index+1), true
		}
	}
	if shared {
		leaving := r.Leaving // r has no process to stop in a taken slot
		r = r.ReplaceSlots(list.Filter(r.Slots, func(s Slot) bool { return r.SlotTaken(s, cs) }))
		r.Leaving = leaving
	}
	return r, r.NextIndex != before
}

// VolumeMove protects a service's data after the store is restored from a backup. If the service was switched
// from one volume to another after the backup was taken, the restored records still name the first volume.
// Starting the service from them would silently give it outdated data. Fairlead therefore refuses, until an
// operator deploys with the newer volume, or accepts the older one by deploying with --force.
//
// The zero value means that no such switch was detected.
type VolumeMove struct {
	From string `json:"from"` // the older volume, which the restored records name
	To   string `json:"to"`   // the newer volume, which a running instance was found to write to
	Path string `json:"path"` // where the restored revision mounts From
	// Force is the value that [Desired.Force] had when the switch was detected. Every deploy with --force changes
	// Desired.Force, so if the two differ, an operator has since forced a deploy, and From may be used again.
	Force string `json:"force,omitempty"`
}

// reversedBy reports whether t writes to the old volume without using the newer one.
func (m VolumeMove) reversedBy(t workload.Template) bool {
	return slices.ContainsFunc(t.AllVolumes(), func(v workload.VolumeMount) bool { return v.Name == m.From && !v.ReadOnly }) &&
		!slices.ContainsFunc(t.AllVolumes(), func(v workload.VolumeMount) bool { return v.Name == m.To })
}

// Forbids reports whether d would return the service to the old volume without having been forced to.
func (m VolumeMove) Forbids(d Desired) bool {
	return !d.Deleted && d.Force == m.Force && m.reversedBy(d.Template)
}

// Advice describes the move of a service and the operator's choices.
func (m VolumeMove) Advice(service string) string {
	return fmt.Sprintf("%s has moved from volume %s to volume %s since the restored backup, which also lacks later changes to its "+
		"image and settings. To keep the newer data, run `fairlead deploy %[1]s --volume %[3]s:%[4]s`. "+
		"To return to the old data, run `fairlead deploy %[1]s --volume %[2]s:%[4]s --force`", service, m.From, m.To, m.Path)
}

// VolumeMove returns the [VolumeMove] that is stored in the catalog. If there is none, it detects one: an instance
// that was deployed after the backup writes to a volume that the restored revision lacks, instead of one that it has.
func (s Restoration) VolumeMove(cs *ClusterState) VolumeMove {
	if m := s.Catalog.Value.VolumeMove; m.From != "" {
		return m
	}
	r := s.Revision(s.Catalog.Value.Latest).Value
	if r.UID >= cs.LostPeriod.From || len(r.Template.AllVolumes()) == 0 {
		return VolumeMove{}
	}
	added := map[string]bool{}
	for name, h := range cs.Hosts {
		for _, w := range h.VolumeWriters {
			if w.Service == r.Service && !w.Task && cs.LostPeriod.Created(w.RevisionUID) && !cs.IsRetired(name) {
				added[w.Volume] = true
			}
		}
	}
	dropped := list.Filter(r.Template.AllVolumes(), func(v workload.VolumeMount) bool { return !v.ReadOnly && !added[v.Name] })
	for _, v := range r.Template.AllVolumes() {
		delete(added, v.Name)
	}
	if len(added) == 0 || len(dropped) == 0 {
		return VolumeMove{}
	}
	return VolumeMove{dropped[0].Name, slices.Min(slices.Collect(maps.Keys(added))), dropped[0].Path, s.Desired.Value.Force}
}

// VolumeMoveToRecord returns the value to store in [Catalog.VolumeMove]. That is normally the result of
// [Restoration.VolumeMove]. Once an operator has deployed a new revision that uses the older volume, there is
// nothing left to prevent, so it returns the zero value, which clears the stored one.
func (s Restoration) VolumeMoveToRecord(cs *ClusterState) VolumeMove {
	m, latest := s.VolumeMove(cs), s.Revision(s.Catalog.Value.Latest).Value
	if latest.UID >= cs.LostPeriod.From && m.reversedBy(latest.Template) {
		return VolumeMove{}
	}
	return m
}

// UsesOldVolume reports whether the named revision is from the restored backup and must not start, because
// it would reverse the service's [VolumeMove].
func (s Restoration) UsesOldVolume(revision string, cs *ClusterState) bool {
	r := s.Revision(revision).Value
	return r.UID < cs.LostPeriod.From && s.VolumeMove(cs).reversedBy(r.Template)
}

// guessCachedRoute returns the route that gateways are assumed to have after a restore from backup.
// It includes every reported revision, so that none is stopped too early. It is never published.
func (s Routing) guessCachedRoute(cs *ClusterState) routing.Route {
	plan := routing.Route{Service: s.Service}
	for _, i := range cs.InstancesOf(s.Service) {
		if !RoutesTo(plan, i.Revision) {
			plan.Splits = append(plan.Splits, routing.Split{Revision: i.Revision, Allowed: []string{i.Revision}})
		}
	}
	return plan
}

// End returns the time of the restore, or zero if there has been none.
func (p LostPeriod) End() time.Time {
	if p.To == "" {
		return time.Time{}
	}
	return TimeOfULID(p.To)
}
