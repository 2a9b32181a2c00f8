package gateway

import (
	"github.com/fairlead-platform/fairlead/internal/dataplane/gateway/dispatch"
	"github.com/fairlead-platform/fairlead/internal/model/routetable"
)

// updateHolds releases the held routes that no leader can end, because the gateway or the host of a live
// instance has none, and holds them again afterwards. It must be called periodically, because a released
// route follows the instances that are running.
func (rt *requestRouter) updateHolds(hasLeader bool) {
	rt.mu.Lock()
	defer rt.mu.Unlock()
	t := rt.table.Load()
	for name, applied := range rt.holds {
		// A disconnected host (nil outbox) cannot say whether it has a leader, so the route stays as it is: its
		// instances count as unattended only if the route is already released.
		unattended := func(inst *dispatch.Instance) bool {
			h := inst.UserData.(*backend).host
			return !hasLeader || h != nil && (h.lostLeader.Load() || h.outbox.Load() == nil && !applied.Held())
		}
		r, _ := t.Route(name)
		found := false
		released := r.Released(func(revision string, s routetable.Split) string {
			group := rt.liveGroupLocked(name, revision, s, unattended)
			found = found || group != ""
			return group
		})
		if found || !hasLeader {
			r = released
		}
		if !routetable.SameRouting(r, applied) {
			rt.holds[name] = r
			rt.index.update([]*service{rt.applyRouteLocked(t, r)}, nil)
		}
	}
}

// liveGroupLocked returns the request group with a matching live instance of the revision that s allows, or "".
func (rt *requestRouter) liveGroupLocked(service, revision string, s routetable.Split, match func(*dispatch.Instance) bool) string {
	for _, gq := range rt.queues[service] {
		gq.mu.Lock()
		live := gq.q.HasLive(revision, s, match)
		gq.mu.Unlock()
		if live {
			return gq.key.Group
		}
	}
	return ""
}
