package service

import (
	"github.com/fairlead-platform/fairlead/internal/model/alert"
	"github.com/fairlead-platform/fairlead/internal/model/workload"
)

// SlotsToRebalance returns the slots whose move would spread the revision more evenly, for example
// after an outage. It returns nil if the revision is exclusive or any of its hosts is unreachable or
// draining.
func (r Revision) SlotsToRebalance(w *World) []Slot {
	if r.Exclusive() {
		return nil
	}
	for _, s := range r.Slots {
		if !w.Hosts[s.Host].Reachable() || w.DrainReason(s.Host) != "" {
			return nil
		}
	}
	var moves []Slot
	for range r.Slots {
		shrunk := r.Shrink(len(r.Slots) - 1)
		from := shrunk.Leaving[len(shrunk.Leaving)-1]
		to, err := pickHost(shrunk.Slots, w)
		if err != nil || !r.improvesSpread(from, to) {
			break
		}
		moves = append(moves, from)
		r.Slots = append(shrunk.Slots, Slot{ID: from.ID, Host: to.Name, Zone: to.Zone})
	}
	return moves
}

// improvesSpread reports whether moving the slot reduces the imbalance between zones, or between
// hosts in one zone.
func (r Revision) improvesSpread(from Slot, to workload.Host) bool {
	zones, hosts := countSlots(r.Slots)
	if from.Zone != to.Zone {
		return zones[from.Zone]-zones[to.Zone] >= 2
	}
	return hosts[from.Host]-hosts[to.Name] >= 2
}

// SpreadWarnings reports whether the revision's slots could be spread over more hosts.
func (r Revision) SpreadWarnings(w *World) alert.List {
	moves := r.SlotsToRebalance(w)
	if len(moves) == 0 {
		return nil
	}
	_, hosts := countSlots(r.Slots)
	rest := r
	rest.Slots = r.slotsExcept(moves[:1])
	to, err := pickHost(rest.Slots, w)
	if err != nil {
		return nil
	}
	return alert.List{alert.New("UnevenPlacement", "{service}: {instances} of {total} instances are on host {host}, and {spare_host} has capacity. "+
		"Run `fairlead restart {service}` to spread them.", r.Service, hosts[moves[0].Host], len(r.Slots), moves[0].Host, to.Name)}
}
