package service

import (
	"time"

	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
)

// Reports holds the processes of one service, as hosts last reported them. It is shared, so it must
// not be modified.
type Reports struct {
	All    []fleet.Instance
	BySlot map[string][]fleet.Instance
}

// NewReports indexes all, which it retains.
func NewReports(all []fleet.Instance) *Reports {
	r := &Reports{All: all, BySlot: make(map[string][]fleet.Instance, len(all))}
	for i := range all {
		if others, ok := r.BySlot[all[i].Slot]; ok {
			r.BySlot[all[i].Slot] = append(others, all[i])
		} else {
			r.BySlot[all[i].Slot] = all[i : i+1 : i+1]
		}
	}
	return r
}

// InstancesOf returns the reported processes of a service. The result must not be modified.
func (cs *ClusterState) InstancesOf(service string) []fleet.Instance {
	return cs.Reports(service).All
}

// LiveFor returns how long i has been live by now.
func (cs *ClusterState) LiveFor(i fleet.Instance) time.Duration {
	if i.ReportedAt.IsZero() {
		return i.LiveFor
	}
	return cs.Hosts[i.Host].LiveFor(i, cs.Now)
}

// crashLooping is like [fleet.Instance.CrashLooping], but counts the time since i was reported.
func (cs *ClusterState) crashLooping(i fleet.Instance) bool {
	if !i.CrashLooping() {
		return false
	}
	i.LiveFor = cs.LiveFor(i)
	return i.CrashLooping()
}

// SlotFinder finds the slots of a service's processes.
type SlotFinder map[revisionID]revisionSlots

type revisionID struct{ name, uid string }

type revisionSlots struct{ current, leaving SlotSet }

// NewSlotFinder indexes the slots of revisions.
func NewSlotFinder(revisions ...Revision) SlotFinder {
	f := SlotFinder{}
	for i := range revisions {
		f.add(&revisions[i])
	}
	return f
}

// SlotFinder indexes the slots of all of the service's revisions.
func (s *Snapshot) SlotFinder() SlotFinder {
	f := SlotFinder{}
	for i := range s.Revisions {
		f.add(&s.Revisions[i].Value)
	}
	return f
}

func (f SlotFinder) add(r *Revision) {
	if len(r.Slots)+len(r.Leaving) > 0 {
		f[revisionID{r.Name, r.UID}] = revisionSlots{NewSlotSet(r.Slots), NewSlotSet(r.Leaving)}
	}
}

// IsCurrent reports whether process i runs in a slot that is not marked to stop.
func (f SlotFinder) IsCurrent(i fleet.Instance) bool {
	return f[revisionID{i.Revision, i.RevisionUID}].current.Has(i.Slot, i.Host)
}

// HasSlot reports whether process i runs in a slot, including one that is marked to stop.
func (f SlotFinder) HasSlot(i fleet.Instance) bool {
	slots := f[revisionID{i.Revision, i.RevisionUID}]
	return slots.current.Has(i.Slot, i.Host) || slots.leaving.Has(i.Slot, i.Host)
}
