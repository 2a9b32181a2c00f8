package dispatch

import (
	"cmp"
	"slices"
	"strings"
	"time"

	"github.com/fairlead-platform/fairlead/internal/schema/viewdiff"
	"github.com/fairlead-platform/fairlead/internal/stream/outlier"
	"github.com/fairlead-platform/fairlead/view"
)

// EndpointStatus is an instance's health and weight in the view. Unlisted instances have full weight,
// unless they had none when they were last listed, or their slot is overridden or evacuated.
type EndpointStatus struct {
	// Weight is in thousandths. Zero means ejected: used only if no other instance can serve.
	Weight int
	// Revision is the name of the instance's revision.
	Revision string
	// HealthIgnored is set if the fraction guard applies to the instance. Others are preferred.
	HealthIgnored bool
	// RemoteZone is set if the instance is outside the preferred zone. Local ones are preferred.
	RemoteZone bool
	// Excluded is set if the service's policy or an evacuation forbids using this ejected instance as a last resort.
	Excluded bool
	// Failed is set if the instance is Excluded because it is unhealthy, rather than starting or withdrawn.
	Failed bool
	// Overridden is set if the instance is a standby or an operator took it out of rotation. It gets no requests.
	Overridden bool
	// Evacuated is set if the instance has no weight because of its zone.
	Evacuated bool
	// Unhealthy is set if the instance has a Weight only because of the fraction guard.
	Unhealthy bool
	// FailingRoutes is as in [view.Endpoint].
	FailingRoutes string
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

// viewContext is a view, with what else decides the statuses of its endpoints.
type viewContext struct {
	view          *view.Service // nil if there are no statuses
	group         string
	preferredZone string // empty if there is none
}

func newViewContext(s *view.Service, group, gatewayZone string) viewContext {
	if s == nil || s.ScaledToZero {
		return viewContext{}
	}
	if !prefersZone(s, group, gatewayZone) {
		gatewayZone = ""
	}
	return viewContext{s, group, gatewayZone}
}

func (c viewContext) status(e *view.Endpoint) EndpointStatus {
	return EndpointStatus{
		Weight: e.Weight, Revision: e.Revision, HealthIgnored: e.InRotation() && c.view.HealthIgnored(c.group, e.Zone),
		RemoteZone: c.preferredZone != "" && e.Zone != c.preferredZone,
		Excluded:   !e.InRotation() && !e.IsLastResort() && (c.view.GuardFloor == view.NoFloor || e.RemovalReason == view.RemovedByEvacuation),
		Failed:     c.view.GuardFloor == view.NoFloor && e.Verdict == view.Ineligible && !e.InRotation() && !e.IsLastResort() && !e.IsForbidden(),
		Overridden: e.IsForbidden(), Evacuated: e.RemovalReason == view.RemovedByEvacuation,
		Unhealthy: e.InRotation() && !e.Verdict.InRotation(), FailingRoutes: e.FailingRoutes,
	}
}

func (c viewContext) statuses() map[string]EndpointStatus {
	if c.view == nil {
		return nil
	}
	out := make(map[string]EndpointStatus, len(c.view.Endpoints))
	for i := range c.view.Endpoints {
		out[c.view.Endpoints[i].ID] = c.status(&c.view.Endpoints[i])
	}
	return out
}

// agreesWith reports whether an endpoint that is the same in both views also has the same status.
func (c viewContext) agreesWith(other viewContext) bool {
	sameGuard := func(a, b view.ZoneStatus) bool {
		return a.Group == b.Group && a.Zone == b.Zone && a.DegradedConfidence == b.DegradedConfidence
	}
	return c.view != nil && other.view != nil && c.group == other.group && c.preferredZone == other.preferredZone &&
		c.view.GuardFloor == other.view.GuardFloor && slices.EqualFunc(c.view.Zones, other.view.Zones, sameGuard)
}

// prefersZone reports whether instances in zone are used first. The service's policy must allow it.
// To avoid overload, the zone's capacity (the sum of its instances' weights) must be at least that of
// the average zone.
func prefersZone(s *view.Service, requestGroup, zone string) bool {
	if zone == "" || s.AnyZone || s.HealthIgnored(requestGroup, zone) {
		return false
	}
	type capacity struct {
		zone    string
		ignored bool
		weight  int
	}
	zones := make([]capacity, 0, 8) // there are few, so a search is faster than a map
	for i := range s.Endpoints {
		e := &s.Endpoints[i]
		at := slices.IndexFunc(zones, func(c capacity) bool { return c.zone == e.Zone })
		if at < 0 {
			at, zones = len(zones), append(zones, capacity{zone: e.Zone, ignored: s.HealthIgnored(requestGroup, e.Zone)})
		}
		zones[at].weight += max(0, e.Weight)
	}
	own, total, n := 0, 0, 0
	for _, c := range zones {
		if c.weight > 0 && !c.ignored {
			total, n = total+c.weight, n+1
		}
		if c.zone == zone {
			own = c.weight
		}
	}
	return own > 0 && own*n >= total
}

// SetStatuses sets health and weights by instance ID. The caller must execute the returned commands.
func (q *Queue) SetStatuses(statuses map[string]EndpointStatus) []Command {
	q.resetCommands()
	q.viewed = viewContext{}
	q.unregistered = map[string]EndpointStatus{}
	for id, status := range statuses {
		if q.instances[id] == nil {
			q.unregistered[id] = status
		}
	}
	for _, inst := range q.ordered {
		status, listed := statuses[inst.ID]
		q.setStatus(inst, status, listed)
	}
	q.updateWithdrawnSlots()
	q.invalidate()
	return q.dispatch()
}

// SetView is [Queue.SetStatuses] with the statuses of s's endpoints for a request group. There are none if s
// is nil or lists gateways. An empty gatewayZone disables zone preference. It usually converts only the
// endpoints that differ from the previous view, so s must not be modified afterwards.
func (q *Queue) SetView(s *view.Service, group, gatewayZone string) []Command {
	old, next := q.viewed, newViewContext(s, group, gatewayZone)
	if !next.agreesWith(old) {
		commands := q.SetStatuses(next.statuses())
		q.viewed = next
		return commands
	}
	q.resetCommands()
	q.viewed = next
	changed := false
	for before, after := range viewdiff.ChangedEndpoints(old.view.Endpoints, s.Endpoints) {
		changed = true
		switch inst := q.instances[cmp.Or(after, before).ID]; {
		case inst != nil && after != nil:
			q.setStatus(inst, next.status(after), true)
		case inst != nil:
			q.setStatus(inst, EndpointStatus{}, false)
		case after != nil:
			q.unregistered[after.ID] = next.status(after)
		default:
			delete(q.unregistered, before.ID)
		}
	}
	if changed {
		q.updateWithdrawnSlots()
		q.invalidate()
	}
	return q.dispatch()
}

func (q *Queue) setStatus(inst *Instance, status EndpointStatus, listed bool) {
	if inst.status, inst.listed = status, listed; listed {
		inst.wasEjected = status.Weight == 0
	}
	q.anyWithdrawn = q.anyWithdrawn || status.Overridden || status.Evacuated
}

// SetUnready ejects an instance that fails its host's checks, or restores it. Like the control plane's ejections,
// these are subject to the fraction guard. The caller must execute the returned commands.
func (q *Queue) SetUnready(inst *Instance, unready bool) []Command {
	q.resetCommands()
	if inst.unready == unready {
		return nil
	}
	inst.unready = unready
	q.invalidate()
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
	q.invalidate() // clears failingOpen if a healthy instance has credits
	return q.dispatch()
}

// expectsHealthyInstance reports whether the view has a healthy, routable instance that its host has
// not yet announced to this gateway. This is normal at startup, when hosts connect one by one.
func (q *Queue) expectsHealthyInstance() bool {
	if q.rules == nil {
		return false
	}
	for _, s := range q.unregistered {
		if s.Weight > 0 && q.rules.allowsRevisionName(s.Revision) {
			return true
		}
	}
	return false
}

// hostDelay is how long a request waits for a host to offer an instance that the view lists. Hosts reconnect sooner.
const hostDelay = 3 * time.Second

// LacksHosts reports whether a request has waited too long for any of the view's healthy instances to be offered.
func (q *Queue) LacksHosts(uptime time.Duration) bool {
	return len(q.picker.members) == 0 && q.waiting.n > 0 && uptime-q.waiting.head.Arrived >= hostDelay && q.expectsHealthyInstance()
}

// onlyFailedInstances reports whether the policy has ejected every instance, and no successor is known. Waiting
// would then only turn a clear error into a timeout.
func (q *Queue) onlyFailedInstances() (anyFailed bool) {
	for _, inst := range q.ordered {
		if inst.state == Live && inst.routed {
			if anyFailed = inst.listed && inst.status.Failed; !anyFailed {
				return false
			}
		}
	}
	for _, s := range q.unregistered {
		anyFailed = anyFailed && (s.Failed || !q.rules.allowsRevisionName(s.Revision))
	}
	return anyFailed
}

// updateWithdrawnSlots records the slots whose instance is overridden or evacuated. A host can offer a
// restarted instance before the view lists it, so a slot stays withdrawn until the view shows otherwise.
// It takes linear time during an evacuation, and must follow every change of view or rules.
func (q *Queue) updateWithdrawnSlots() {
	if !q.anyWithdrawn && len(q.withdrawnSlots) == 0 {
		return
	}
	if len(q.withdrawnSlots) > 0 {
		for _, inst := range q.ordered {
			if inst.listed {
				delete(q.withdrawnSlots, inst.Slot)
			}
		}
	}
	q.anyWithdrawn = false
	for _, inst := range q.ordered {
		if s := inst.status; (s.Overridden || s.Evacuated) && inst.Slot != "" {
			q.withdrawnSlots[inst.Slot], q.anyWithdrawn = s, true
		}
	}
	for slot := range q.withdrawnSlots {
		if q.rules != nil && q.rules.isSlotRevoked(slot) {
			delete(q.withdrawnSlots, slot)
		}
	}
}

// maxEagerChanges is the number of changes after a request for which a queue stays ready for the next one.
const maxEagerChanges = 64

// invalidate follows a change that can affect which instances may receive requests. A queue that has
// no requests leaves the work to its next one.
func (q *Queue) invalidate() {
	if q.stale = true; q.eagerChanges > 0 || q.waiting.n > 0 || q.failingOpen {
		q.eagerChanges = max(0, q.eagerChanges-1)
		q.updateSelectable()
	}
}

func (q *Queue) refresh() {
	if q.stale {
		q.updateSelectable()
	}
}

// updateSelectable recomputes which instances may receive requests: the live ones that the route
// allows. Unhealthy (ejected) instances are included only if there is no alternative. It takes linear
// time, so it must not run for every request.
func (q *Queue) updateSelectable() {
	q.picker.reset()
	q.freeCredits, q.stale = 0, false
	usable, ready := 0, 0
	for _, inst := range q.ordered {
		inst.selectable = inst.state == Live && inst.routed
		inst.weight, inst.priority = view.FullWeight, 0
		if s := &inst.status; inst.listed {
			inst.weight, inst.priority = s.Weight, s.priority()
			inst.selectable = inst.selectable && !s.Excluded && !s.Overridden
		} else if slot, withdrawn := q.withdrawnSlots[inst.Slot]; withdrawn || inst.wasEjected { // it is starting or about to stop
			inst.weight, inst.selectable = 0, inst.selectable && !slot.Overridden
		}
		if r := q.histories[inst.ID]; r != nil && r.ejected {
			inst.weight = 0
		}
		if inst.selectable {
			if usable++; inst.weight > 0 && !inst.unready {
				ready++
			}
		}
	}
	var floor view.GuardFloor
	if q.viewed.view != nil {
		floor = q.viewed.view.GuardFloor
	}
	healthy, credits, enoughReady := 0, 0, ready >= floor.MinEndpoints(usable)
	for _, inst := range q.ordered {
		if inst.unready && enoughReady {
			inst.weight = 0
		}
		if inst.selectable && inst.weight > 0 {
			healthy, credits = healthy+1, credits+inst.credits
		}
	}
	anyHealthy := healthy > 0 || q.expectsHealthyInstance()
	q.failingOpen = q.failingOpen && anyHealthy && credits == 0
	q.anyHealthy = healthy > 0 && !q.failingOpen
	for _, inst := range q.ordered {
		if !anyHealthy || q.failingOpen { // ignore health
			inst.weight, inst.priority = view.FullWeight, 0
		}
		inst.selectable = inst.selectable && inst.weight > 0
		if inst.selectable {
			if inst.History == nil {
				inst.History = new(outlier.History)
			}
			inst.failingRoutes = q.failingRoutes(inst)
			q.picker.add(inst)
			q.freeCredits += inst.idleCredits()
		}
	}
}

// failingRoutes returns the routes whose requests should avoid inst, each once.
func (q *Queue) failingRoutes(inst *Instance) (names []string) {
	if inst.status.FailingRoutes != "" {
		names = slices.DeleteFunc(strings.Split(inst.status.FailingRoutes, ","), func(name string) bool { return name == "" })
	}
	for name, h := range q.routeHistories {
		if r := h[inst.ID]; r != nil && r.ejected {
			names = append(names, name)
		}
	}
	slices.Sort(names)
	return slices.Compact(names)
}

// weightedCredits returns the instance's relative capacity for load balancing.
func (inst *Instance) weightedCredits() uint64 { return uint64(inst.credits) * uint64(inst.weight) }

// softLimit returns the instance's credits scaled by its weight, and at least 1. The instance gets
// more concurrent requests than this only if the alternatives are full.
func (inst *Instance) softLimit() int { return max(1, inst.credits*inst.weight/view.FullWeight) }
