package dispatch

import (
	"github.com/fairlead-platform/fairlead/internal/schema/rules"
	"github.com/fairlead-platform/fairlead/internal/stream/outlier"
)

// Session selects the same instance in every process, without shared state. Zero means unset in both fields.
type Session struct {
	// Token is the [rules.InstanceToken] of the session's instance.
	Token uint64
	// Key is the [rules.Hash] of a value from the client. It selects an instance by rendezvous hashing if Token does not.
	Key uint64
}

func (inst *Instance) cachedToken() uint64 {
	if inst.token == 0 {
		inst.token = rules.InstanceToken(inst.ID)
	}
	return inst.token
}

// HoldsSession reports whether the queue has a healthy instance with a token, which would get a route's requests.
func (q *Queue) HoldsSession(token uint64, route string) bool {
	q.refresh()
	return q.anyHealthy && q.keepsSession(q.withToken(token), route)
}

func (q *Queue) withToken(token uint64) *Instance {
	if token != 0 && q.byToken == nil {
		q.byToken = make(map[uint64]*Instance, len(q.ordered))
		for _, inst := range q.ordered {
			q.byToken[inst.cachedToken()] = inst
		}
	}
	return q.byToken[token]
}

// keepsSession reports whether sessions may use inst, which may be nil. Zones, weights and slowness do not count:
// they differ between gateways, and long polls make an instance look slow.
func (q *Queue) keepsSession(inst *Instance, route string) bool {
	if inst == nil || !inst.selectable || inst.state == Gone {
		return false
	}
	if q.rules.SessionsOnly { // another revision can take the session, so there is no need for a last resort
		return !inst.status.Unhealthy && !inst.failsRoute(route) && inst.History.Route(route).Penalty() != outlier.Failing
	}
	tiers := &q.picker.tiers
	guarded := inst.status.Unhealthy && inst.status.HealthIgnored && len(tiers[0].members)+len(tiers[1].members) > 0
	return !guarded && (!inst.failsRoute(route) || !q.picker.avoids(route)) &&
		(inst.History.Route(route).Penalty() != outlier.Failing || len(q.picker.members) == 1)
}

// pin returns the instance that r's session selects, or nil.
func (q *Queue) pin(r *Request) *Instance {
	if r.Session == (Session{}) || q.keepsSession(r.pinned, r.Route) {
		return r.pinned
	}
	if r.pinned = q.withToken(r.Session.Token); q.keepsSession(r.pinned, r.Route) {
		return r.pinned
	}
	if r.pinned = nil; r.Session.Key != 0 {
		var best uint64
		for _, inst := range q.picker.members {
			if score := rules.Rank(r.Session.Key, inst.cachedToken()); score >= best && q.keepsSession(inst, r.Route) {
				r.pinned, best = inst, score
			}
		}
	}
	return r.pinned
}
