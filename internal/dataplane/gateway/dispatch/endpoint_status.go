package dispatch

import (
	"time"

	"github.com/fairlead-platform/fairlead/view"
)

// EndpointStatus is an instance's health and weight in the control plane's endpoint list. Instances
// missing from that list have full weight.
type EndpointStatus struct {
	// Weight is in thousandths. Zero means ejected: used only if no other instance can serve.
	Weight int
	// Revision is used to check the route before the instance's host has announced it.
	Revision string
	// HealthIgnored is set if so many instances in this one's group or zone are unhealthy that health
	// is disregarded there. Other instances are preferred.
	HealthIgnored bool
	// RemoteZone is set if the instance is outside the preferred zone. It ranks below local instances
	// with the same HealthIgnored value.
	RemoteZone bool
	// Excluded means that the instance gets no requests even if no other instance can serve them: it is
	// out of rotation, and the service's policy disables falling back to unhealthy instances.
	Excluded bool
}

// rank returns the selection priority. Lower ranks are used first.
func (s EndpointStatus) rank() (r rank) {
	if s.HealthIgnored {
		r += 2
	}
	if s.RemoteZone {
		r++
	}
	return r
}

// rank is an instance's selection priority by health and zone. Lower ranks are used first.
type rank uint8

const numRanks = 4

// EndpointStatuses returns the status of s's endpoints by instance ID, or nil if s is nil. group is
// the queue's Key.Group, and zone is the gateway's zone; empty disables zone preference.
func EndpointStatuses(s *view.Service, group, zone string) map[string]EndpointStatus {
	if s == nil {
		return nil
	}
	prefer := prefersZone(s, group, zone)
	out := make(map[string]EndpointStatus, len(s.Endpoints))
	for _, e := range s.Endpoints {
		out[e.ID] = EndpointStatus{
			Weight: e.Weight, Revision: e.Revision, HealthIgnored: e.InRotation() && s.HealthIgnored(group, e.Zone),
			RemoteZone: prefer && e.Zone != zone, Excluded: !e.InRotation() && s.GuardFloor == view.NoFloor,
		}
	}
	return out
}

// prefersZone reports whether instances in zone are used first. The policy must allow it, and their
// total weight must reach the average per zone, since a smaller zone would be overloaded.
func prefersZone(s *view.Service, group, zone string) bool {
	if zone == "" || s.AnyZone || s.HealthIgnored(group, zone) {
		return false
	}
	total, zoneWeights := 0, map[string]int{}
	for _, e := range s.Endpoints {
		if e.InRotation() && !s.HealthIgnored(group, e.Zone) {
			zoneWeights[e.Zone] += e.Weight
			total += e.Weight
		}
	}
	return zoneWeights[zone] > 0 && zoneWeights[zone]*len(zoneWeights) >= total
}

// SetStatuses sets health and weights by instance ID. An instance that the route table forbids gets
// no requests, whatever its status.
func (q *Queue) SetStatuses(statuses map[string]EndpointStatus) []Command {
	q.resetCommands()
	q.statuses = statuses
	q.updateSelectable()
	return q.dispatch()
}

// FailOpenDelay is how long a request waits before unhealthy (ejected) instances are used, if no
// healthy instance has any request capacity assigned to this gateway.
const FailOpenDelay = time.Second

// FailOpen starts using unhealthy instances if a request has waited for [FailOpenDelay] and this
// gateway has been granted no capacity on any healthy instance. It stops when some is granted.
func (q *Queue) FailOpen(now time.Duration) []Command {
	q.resetCommands()
	if q.failingOpen || q.waiting.n == 0 || now-q.waiting.head.Arrived < FailOpenDelay {
		return nil
	}
	q.failingOpen = true
	q.updateSelectable() // clears failingOpen if a healthy instance has credits
	return q.dispatch()
}

// expectsHealthyOffer reports whether the view has a healthy, routable instance that its host has not
// yet announced to this gateway. This is normal at startup, when hosts connect one by one.
func (q *Queue) expectsHealthyOffer() bool {
	if q.rules == nil {
		return false
	}
	for id, s := range q.statuses {
		if s.Weight > 0 && q.instances[id] == nil && q.rules.allowsName(s.Revision) {
			return true
		}
	}
	return false
}

// updateSelectable recomputes which instances may receive requests: the live ones that the route
// allows. Unhealthy (ejected) instances are included only if there is no alternative.
func (q *Queue) updateSelectable() {
	q.selectable, q.free, q.uneven = q.selectable[:0], 0, false
	all := q.Instances()
	healthy, credits := 0, 0
	for _, in := range all {
		in.selectable = in.state == Live && q.rules != nil && q.rules.Allows(in.Revision, in.RevisionUID) &&
			!q.rules.isSlotRevoked(in.Slot)
		in.weight, in.rank = view.FullWeight, 0
		if s, known := q.statuses[in.ID]; known {
			in.weight, in.rank = s.Weight, s.rank()
			in.selectable = in.selectable && !s.Excluded
		}
		if r := q.records[in.ID]; r != nil && r.ejected {
			in.weight = 0
		}
		if in.selectable && in.weight > 0 {
			healthy, credits = healthy+1, credits+in.owned
		}
	}
	anyHealthy := healthy > 0 || q.expectsHealthyOffer()
	q.failingOpen = q.failingOpen && anyHealthy && credits == 0
	for _, in := range all {
		if !anyHealthy || q.failingOpen { // ignore health
			in.weight, in.rank = view.FullWeight, 0
		}
		in.selectable = in.selectable && in.weight > 0
		if in.selectable {
			q.selectable = append(q.selectable, in)
			q.free += in.idleCredits()
			q.uneven = q.uneven || in.weight != q.selectable[0].weight || in.rank != q.selectable[0].rank
		}
	}
}

// share returns the instance's relative capacity: its concurrent request limit times its weight.
func (in *Instance) share() uint64 { return uint64(in.owned) * uint64(in.weight) }

// maxPermits returns the instance's limit on concurrent requests, scaled by its weight and at least
// 1. The limit applies only while other instances have spare capacity.
func (in *Instance) maxPermits() int { return max(1, in.owned*in.weight/view.FullWeight) }
