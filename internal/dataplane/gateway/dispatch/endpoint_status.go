package dispatch

import (
	"time"

	"github.com/fairlead-platform/fairlead/view"
)

// EndpointStatus is an instance's health and weight in the view. Unlisted instances have full weight.
type EndpointStatus struct {
	// Weight is in thousandths. Zero means ejected: used only if no other instance can serve.
	Weight int
	// Revision is the name of the instance's revision.
	Revision string
	// HealthIgnored is set if the fraction guard applies to the instance. Others are preferred.
	HealthIgnored bool
	// RemoteZone is set if the instance is outside the preferred zone. Local ones are preferred.
	RemoteZone bool
	// Excluded is set if the service's policy forbids using this ejected instance as a last resort.
	Excluded bool
	// Overridden is set if an operator took the instance out of rotation, so it gets no requests at all.
	Overridden bool
}

// priority returns the instance's load-balancing tier. Lower tiers receive requests first.
func (s EndpointStatus) priority() (r priority) {
	if s.HealthIgnored {
		r += 2
	}
	if s.RemoteZone {
		r++
	}
	return r
}

// priority orders instances for selection, by health and then by zone. Lower values are used first.
type priority uint8

// numPriorities is the number of load-balancing tiers into which instances are ranked.
const numPriorities = 4

// EndpointStatuses returns the statuses of a view's endpoints by instance ID, for the given request
// group. It returns nil if the view is nil or lists gateways. An empty gatewayZone disables zone
// preference.
func EndpointStatuses(s *view.Service, group, gatewayZone string) map[string]EndpointStatus {
	if s == nil || s.ScaledToZero {
		return nil
	}
	prefer := prefersZone(s, group, gatewayZone)
	out := make(map[string]EndpointStatus, len(s.Endpoints))
	for _, e := range s.Endpoints {
		out[e.ID] = EndpointStatus{
			Weight: e.Weight, Revision: e.Revision, HealthIgnored: e.InRotation() && s.HealthIgnored(group, e.Zone),
			RemoteZone: prefer && e.Zone != gatewayZone, Excluded: !e.InRotation() && !e.IsLastResort() && s.GuardFloor == view.NoFloor,
			Overridden: e.RemovalReason == view.RemovedByOverride,
		}
	}
	return out
}

// prefersZone reports whether instances in zone are used first. The service's policy must allow it.
// To avoid overload, the zone's capacity (the sum of its instances' weights) must be at least that of
// the average zone.
func prefersZone(s *view.Service, requestGroup, zone string) bool {
	if zone == "" || s.AnyZone || s.HealthIgnored(requestGroup, zone) {
		return false
	}
	total, zoneWeights := 0, map[string]int{}
	for _, e := range s.Endpoints {
		if e.InRotation() && !s.HealthIgnored(requestGroup, e.Zone) {
			zoneWeights[e.Zone] += e.Weight
			total += e.Weight
		}
	}
	return zoneWeights[zone] > 0 && zoneWeights[zone]*len(zoneWeights) >= total
}

// SetStatuses sets health and weights by instance ID. The caller must execute the returned commands.
func (q *Queue) SetStatuses(statuses map[string]EndpointStatus) []Command {
	q.resetCommands()
	q.statuses = statuses
	q.updateSelectable()
	return q.dispatch()
}

// FailOpenDelay is how long a request waits for a healthy instance before [Queue.FailOpen] applies.
const FailOpenDelay = time.Second

// FailOpen starts using unhealthy instances if a request has waited for [FailOpenDelay] and no
// healthy instance has credits. This lasts until a healthy instance gets credits. The caller must
// execute the returned commands.
func (q *Queue) FailOpen(uptime time.Duration) []Command {
	q.resetCommands()
	if q.failingOpen || q.waiting.n == 0 || uptime-q.waiting.head.Arrived < FailOpenDelay {
		return nil
	}
	q.failingOpen = true
	q.updateSelectable() // clears failingOpen if a healthy instance has credits
	return q.dispatch()
}

// expectsHealthyInstance reports whether the view has a healthy, routable instance that its host has
// not yet announced to this gateway. This is normal at startup, when hosts connect one by one.
func (q *Queue) expectsHealthyInstance() bool {
	if q.rules == nil {
		return false
	}
	for id, s := range q.statuses {
		if s.Weight > 0 && q.instances[id] == nil && q.rules.allowsRevisionName(s.Revision) {
			return true
		}
	}
	return false
}

// updateOverriddenSlots records the slots whose instance is overridden. A host can offer a restarted
// instance before the view lists it, so a slot stays overridden until the view shows otherwise.
func (q *Queue) updateOverriddenSlots(instances []*Instance) {
	for _, inst := range instances {
		if s, listed := q.statuses[inst.ID]; listed && !s.Overridden {
			delete(q.overriddenSlots, inst.Slot)
		}
	}
	for _, inst := range instances {
		if q.statuses[inst.ID].Overridden && inst.Slot != "" {
			q.overriddenSlots[inst.Slot] = true
		}
	}
	for slot := range q.overriddenSlots {
		if q.rules != nil && q.rules.isSlotRevoked(slot) {
			delete(q.overriddenSlots, slot)
		}
	}
}

// updateSelectable recomputes which instances may receive requests: the live ones that the route
// allows. Unhealthy (ejected) instances are included only if there is no alternative.
func (q *Queue) updateSelectable() {
	q.selectable, q.freeCredits, q.uneven = q.selectable[:0], 0, false
	all := q.Instances()
	q.updateOverriddenSlots(all)
	healthy, credits := 0, 0
	for _, inst := range all {
		inst.selectable = inst.state == Live && q.rules != nil && q.rules.allows(inst) &&
			!q.rules.isSlotRevoked(inst.Slot)
		inst.weight, inst.priority = view.FullWeight, 0
		if s, known := q.statuses[inst.ID]; known {
			inst.weight, inst.priority = s.Weight, s.priority()
			inst.selectable = inst.selectable && !s.Excluded && !s.Overridden
		} else if q.overriddenSlots[inst.Slot] {
			inst.selectable = false
		}
		if r := q.histories[inst.ID]; r != nil && r.ejected {
			inst.weight = 0
		}
		if inst.selectable && inst.weight > 0 {
			healthy, credits = healthy+1, credits+inst.credits
		}
	}
	anyHealthy := healthy > 0 || q.expectsHealthyInstance()
	q.failingOpen = q.failingOpen && anyHealthy && credits == 0
	for _, inst := range all {
		if !anyHealthy || q.failingOpen { // ignore health
			inst.weight, inst.priority = view.FullWeight, 0
		}
		inst.selectable = inst.selectable && inst.weight > 0
		if inst.selectable {
			q.selectable = append(q.selectable, inst)
			q.freeCredits += inst.idleCredits()
			q.uneven = q.uneven || inst.weight != q.selectable[0].weight || inst.priority != q.selectable[0].priority
		}
	}
}

// weightedCredits returns the instance's relative capacity for load balancing.
func (inst *Instance) weightedCredits() uint64 { return uint64(inst.credits) * uint64(inst.weight) }

// softLimit returns the instance's credits scaled by its weight, and at least 1. The instance gets
// more concurrent requests than this only if the alternatives are full.
func (inst *Instance) softLimit() int { return max(1, inst.credits*inst.weight/view.FullWeight) }
