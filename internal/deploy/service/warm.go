package service

import (
	"cmp"
	"errors"
	"fmt"
)

// planExpireWarm plans to release the warm revision once its time is up or its memory is needed.
// The warm revision is the previous one, which is kept running for a fast rollback.
func (p planner) planExpireWarm() Work {
	c := p.snapshot.Catalog.Value
	if c.Warm != "" && onOvercommittedHost(p.snapshot.Revision(c.Warm).Value, p.cluster) {
		return Work{Kind: WorkExpireWarm, Revision: c.Warm, Reason: "other instances need the memory of " + c.Warm}
	}
	if c.Warm == "" || !p.cluster.WarmExpired(c.Warm) {
		return Work{}
	}
	return Work{Kind: WorkExpireWarm, Revision: c.Warm, Reason: "the fast rollback window for " + c.Warm + " has expired"}
}

// planMoveWarm plans to move the revision kept for fast rollback off lost or draining hosts, or to
// release it if it fits nowhere else.
func (p planner) planMoveWarm() Work {
	r := p.snapshot.Revision(p.snapshot.Catalog.Value.Warm).Value
	gone := r.SlotsOnLostHosts(p.cluster)
	if len(gone) == 0 {
		gone = p.snapshot.drainableSlots(r, p.cluster)
	}
	if len(gone) == 0 || p.hasUnfinishedSaga() {
		return Work{}
	}
	if _, err := p.snapshot.RelocateWarm(p.cluster); errors.Is(err, ErrNoCapacity) {
		return Work{Kind: WorkExpireWarm, Revision: r.Name, Reason: "no other host has room for " + r.Name}
	}
	reason := cmp.Or(p.cluster.DrainReason(gone[0].Host), "host lost")
	return Work{
		Kind: WorkMoveWarm, Revision: r.Name,
		Reason: fmt.Sprintf("instance %s, kept warm for rollback, must move off host %s (%s)", gone[0].ID, gone[0].Host, reason),
	}
}

// drainableSlots returns r's slots to move off draining hosts, or nil while a gateway may route to r.
func (s *Snapshot) drainableSlots(r Revision, cs *ClusterState) []Slot {
	slots := r.SlotsOnDrainingHosts(cs)
	if len(slots) == 0 {
		return nil
	}
	if _, reached := s.Routing().Reachability(cs).MayRouteToRevision(r.Name); reached {
		return nil
	}
	return slots
}

// RelocateWarm returns the revision kept for a fast rollback, with its slots moved off lost hosts.
// Slots on draining hosts move too, unless a gateway may still route to the revision.
func (s *Snapshot) RelocateWarm(cs *ClusterState) (Revision, error) {
	r := s.Revision(s.Catalog.Value.Warm).Value
	n := len(r.Slots)
	r = r.EvictLost(cs)
	return r.Evict(s.drainableSlots(r, cs)).Grow(n, cs)
}
