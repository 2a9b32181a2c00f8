package service

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/view"
)

// supersedes reports whether primary replaces c.Warm as its successor. It does not if the traffic returns to an older
// revision or a former primary, or if the rollout of c.Warm was left unfinished.
func (s *Snapshot) supersedes(c Catalog, primary string) bool {
	unfinished := c.Rollout.Revision == c.Warm && (c.Rollout.SetsTraffic() || c.Rollout.Phase == PhaseCanceled)
	return !unfinished && s.Revision(c.Warm).Value.Number < s.Revision(primary).Value.Number &&
		!slices.ContainsFunc(c.PastPrimaries, func(p PastPrimary) bool { return p.Revision == primary })
}

// mayStandBy reports whether a revision may keep running beside the primary one, for a fast rollback. One without a
// main port may be a worker, which would go on working.
func (s *Snapshot) mayStandBy(revision, primary string) bool {
	r := s.Revision(revision).Value
	mayWork := s.IsPool() || r.Template.onlyTunnel()
	return !mayWork && !r.Exclusive() && !s.Revision(primary).Value.Exclusive()
}

// SessionSplit returns the split that keeps sessions on the warm revision while route is published, if they may stay
// there. It is not stored with the route, so it never delays the end of the standby.
func (s Routing) SessionSplit(route routing.Route) (_ routing.Split, ok bool) {
	var shares []TrafficShare
	for _, p := range route.Splits {
		shares = append(shares, TrafficShare{Revision: p.Revision, Percent: p.Percent})
	}
	// A route is published before the catalog records it, and sessions must not move in between.
	stored, c := s.Catalog.Value, s.UpdatedCatalog(shares, "", time.Time{}, 1)
	warm := s.Revision(c.Warm).Value
	conflicts := func(p routing.Split) bool {
		r := s.Revision(p.Revision).Value
		return p.Hold || r.Name != warm.Name && (!r.CanShareTraffic(warm) || r.Template.MTLS != warm.Template.MTLS ||
			r.Template.EffectiveProtocol() != warm.Template.EffectiveProtocol())
	}
	switch {
	case warm.Name == "", !c.WarmSuperseded, warm.Template.EffectiveProtocol() == view.TCP, slices.ContainsFunc(route.Splits, conflicts):
		return routing.Split{}, false
	case stored.Warm == warm.Name && stored.Referenced(warm.Name) && s.Scaling().Autoscaled():
		return routing.Split{}, false // a tag keeps it active, so its sessions would scale it up
	}
	split := s.BuildRoute([]TrafficShare{{Revision: warm.Name, Percent: 100, Group: warm.RequestGroup()}}, nil).Splits[0]
	split.Percent, split.SessionsOnly = 0, true
	return split, true
}

// planExpireWarm plans to release the warm revision once its time is up or its memory is needed.
// The warm revision is the previous one, which is kept running for a fast rollback.
func (p planner) planExpireWarm() Work {
	c := p.snapshot.Catalog.Value
	if c.Warm != "" && onOvercommittedHost(p.snapshot.Revision(c.Warm).Value, p.cluster) {
		return Work{Kind: WorkExpireWarm, Revision: c.Warm, Reason: "other instances need the memory of " + c.Warm}
	}
	if c.Warm != "" && p.snapshot.Stopped() {
		return Work{Kind: WorkExpireWarm, Revision: c.Warm, Reason: "the service is stopped"}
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
