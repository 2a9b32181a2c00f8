package service

import (
	"fmt"
	"slices"
)

// displaced reports whether r must stay stopped because another revision has the traffic and one
// of the two is exclusive.
func (s *Snapshot) displaced(r Revision) bool {
	lead := Lead(s.Catalog.Value.Traffic)
	return lead != "" && lead != r.Name && (r.Exclusive() || s.Revision(lead).Value.Exclusive())
}

// Predecessors returns the processes that must exit before a process of the exclusive revision r
// starts: every process of the service outside r's current slots. Processes on retired hosts are
// assumed to have exited.
func (r Revision) Predecessors(w *World) []Instance {
	return slices.DeleteFunc(slices.Clone(w.Of[r.Service]), func(i Instance) bool {
		current := r.Owns(i) && slices.ContainsFunc(r.Slots, func(s Slot) bool {
			return s.ID == i.Slot && s.Host == i.Host
		})
		return current || i.State == InstanceExited || w.IsRetired(i.Host)
	})
}

// ReplaceSlots moves every slot to Leaving and adds a new one on the same host.
func (r Revision) ReplaceSlots() Revision {
	r.Leaving, r.Slots = slices.Concat(r.Leaving, r.Slots), slices.Clone(r.Slots)
	for i := range r.Slots {
		r.Slots[i].ID = SlotID(r.Name, r.NextIndex)
		r.NextIndex++
	}
	return r
}

// planLostExclusive raises an alert for an exclusive instance that cannot be replaced safely.
func (s *Snapshot) planLostExclusive(w *World) Work {
	r := s.Revision(Lead(s.Catalog.Value.Traffic)).Value
	if !r.Exclusive() {
		return Work{}
	}
	for _, slot := range slices.Concat(r.Slots, r.Leaving) {
		if w.Gone[slot.Host] && !w.IsRetired(slot.Host) {
			return Work{NeedsOperator: fmt.Sprintf(
				"host %s is unreachable and may still run the exclusive instance %s, so it is not "+
					"replaced. Restore the host, or shut it down and run `fairlead hosts retire %[1]s`",
				slot.Host, slot.ID)}
		}
	}
	return Work{}
}
