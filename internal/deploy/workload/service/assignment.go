package service

import (
	"slices"

	"github.com/fairlead-platform/fairlead/internal/model/routetable"
)

// ActiveSlots returns the slots (instance placements) that may receive the revision's traffic and use
// its identity: the current ones, and outgoing ones whose replacements are not ready yet.
func (r Revision) ActiveSlots() []Slot {
	awaiting := func(s Slot) bool { return slices.Contains(r.AwaitingReplacement, s.ID) }
	return slices.Concat(r.Slots, filter(r.Leaving, awaiting))
}

// RevokedSlots returns the instances of route's revisions that must no longer receive traffic, as
// ranges of slot numbers. They were either removed, or are on a host for which excluded is true.
// evicted reports whether a revision still relies on an instance on such a host.
func (s *Snapshot) RevokedSlots(
	route routetable.Route, excluded func(host string) bool,
) (revoked []routetable.SlotRange, evicted bool) {
	for _, doc := range s.Revisions {
		r := doc.Value
		if !RoutesTo(route, r.Name) {
			continue
		}
		bounds := []int{r.NextIndex}
		for _, slot := range r.ActiveSlots() {
			if excluded(slot.Host) {
				evicted = true
			} else if index, ok := routetable.SlotIndex(r.Name, slot.ID); ok {
				bounds = append(bounds, index)
			}
		}
		slices.Sort(bounds)
		start := 0
		for _, end := range bounds {
			if start < end {
				revoked = append(revoked, routetable.SlotRange{Revision: r.Name, Start: start, End: end})
			}
			start = end + 1
		}
	}
	return revoked, evicted
}
