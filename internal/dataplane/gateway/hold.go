package gateway

import "github.com/fairlead-platform/fairlead/internal/model/routetable"

// updateHolds releases the held routes while the gateway has no leader, and holds them again when it has
// one. It must be called periodically, because a released route follows the instances that are running.
func (rt *requestRouter) updateHolds(hasLeader bool) {
	rt.mu.Lock()
	defer rt.mu.Unlock()
	t := rt.table.Load()
	for name, applied := range rt.holds {
		r, _ := t.Route(name)
		if !hasLeader {
			r = r.Released(func(revision string, s routetable.Split) string { return rt.liveGroupLocked(name, revision, s) })
		}
		if !routetable.SameRouting(r, applied) {
			rt.holds[name] = r
			rt.index.update([]*service{rt.applyRouteLocked(t, r)}, nil)
		}
	}
}

// liveGroupLocked returns the request group with a live instance of the revision that s allows, or "".
func (rt *requestRouter) liveGroupLocked(service, revision string, s routetable.Split) string {
	for _, gq := range rt.queues[service] {
		gq.mu.Lock()
		live := gq.q.HasLive(revision, s)
		gq.mu.Unlock()
		if live {
			return gq.key.Group
		}
	}
	return ""
}
