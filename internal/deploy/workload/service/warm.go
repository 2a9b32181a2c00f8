package service

import (
	"cmp"
	"fmt"
	"slices"
)

// planExpireWarm plans to stop keeping the previous revision running once the period for a fast
// rollback has ended.
func (p planner) planExpireWarm() Work {
	c := p.s.Catalog.Value
	if c.Warm == "" || !p.w.WarmExpired(c.Warm) {
		return Work{}
	}
	return Work{Kind: WorkExpireWarm, Revision: c.Warm, Reason: "the fast rollback window for " + c.Warm + " has expired"}
}

// planMoveWarm plans to move the revision kept for fast rollback off lost or draining hosts.
func (p planner) planMoveWarm() Work {
	r := p.s.Revision(p.s.Catalog.Value.Warm).Value
	gone := r.SlotsOnLostHosts(p.w)
	if len(gone) == 0 {
		gone = p.s.unrouted(r, r.SlotsOnDrainingHosts(p.w), p.w)
	}
	if len(gone) == 0 || p.anyOpen() {
		return Work{}
	}
	reason := cmp.Or(p.w.DrainReason(gone[0].Host), "host lost")
	return Work{Kind: WorkMoveWarm, Revision: r.Name, Reason: fmt.Sprintf("instance %s, kept warm for rollback, must move off host %s (%s)", gone[0].ID, gone[0].Host, reason)}
}

// unrouted returns slots unchanged if no gateway can still route to revision r, and otherwise nil.
func (s *Snapshot) unrouted(r Revision, slots []Slot, w *World) []Slot {
	if len(slots) == 0 {
		return nil
	}
	if _, reached := s.Reachability(w).Revision(r.Name); reached {
		return nil
	}
	return slots
}

// RelocateWarm moves the revision that is kept running for a fast rollback off lost hosts, and
// returns it. It also moves it off draining hosts, unless a gateway may still route to it.
func (s *Snapshot) RelocateWarm(w *World) (Revision, error) {
	r := s.Revision(s.Catalog.Value.Warm).Value
	n := len(r.Slots)
	r = r.EvictLost(w)
	drains := s.unrouted(r, r.SlotsOnDrainingHosts(w), w)
	r.Slots, r.Leaving = r.slotsExcept(drains), append(slices.Clone(r.Leaving), drains...)
	return r.Grow(n, w)
}
