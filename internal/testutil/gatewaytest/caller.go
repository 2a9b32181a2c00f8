package gatewaytest

import (
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/fairlead-platform/fairlead/internal/gateway/dispatch"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
)

// Caller sends simulated requests for one service to every gateway of a [Sim], using real dispatch
// queues. Simulated hosts notify it of their instances. It checks routing invariants and reports
// failures to [CallerConfig.OnViolation].
type Caller struct {
	cfg   CallerConfig
	sim   *Sim
	start time.Time

	// Guarded by the Sim's lock.
	ticks           int64
	queuesByGateway map[string]*gatewayQueues // keyed by gateway name
	instances       map[string]*announcedInstance
	responses       map[string]int // keyed by revision
}

// CallerConfig specifies the service to call and the invariants to check.
type CallerConfig struct {
	Service string
	// MaxQueueWait is the longest time that a request may be queued at a gateway.
	MaxQueueWait time.Duration
	// Exclusive requires that two revisions never serve at once. It disables the MaxQueueWait check.
	Exclusive bool
	// DowntimeAllowed reports whether the service is currently allowed to be unavailable.
	DowntimeAllowed func() bool
	// OnViolation is called for each violated invariant, with the Sim's lock held.
	OnViolation func(description string)
}

// The limit on concurrent requests from one gateway to one instance, and the request timeout.
const (
	creditsPerInstance = 8
	firstByteTimeout   = time.Minute
)

// announcedInstance is an instance that its host has announced to the gateways as able to serve.
type announcedInstance struct {
	fleet.Instance
	group     string // its request group
	withdrawn bool   // it accepts no new requests
}

// NewCaller creates the Sim's only simulated client, which sends requests on each [Caller.Tick].
func (s *Sim) NewCaller(cfg CallerConfig) *Caller {
	s.mu.Lock()
	defer s.mu.Unlock()
	c := &Caller{cfg: cfg, sim: s, start: time.Now(), queuesByGateway: map[string]*gatewayQueues{}, instances: map[string]*announcedInstance{}, responses: map[string]int{}}
	s.caller = c
	return c
}

func (c *Caller) sinceStart() time.Duration { return time.Since(c.start) }

// syncQueues applies a running gateway's route table to its request queues, and returns them. It
// creates them if necessary.
func (c *Caller) syncQueues(g *Gateway) *gatewayQueues {
	r := c.queuesByGateway[g.name]
	if r == nil {
		r = &gatewayQueues{caller: c, gateway: g.name, queues: map[string]*dispatch.Queue{}}
		c.queuesByGateway[g.name] = r
		for _, id := range slices.Sorted(maps.Keys(c.instances)) {
			if p := c.instances[id]; !p.withdrawn {
				r.addInstance(p)
			}
		}
	}
	r.apply(g.cache.Serving(), g.hasLeaderLocked())
	return r
}

// addInstance adds an instance to its request queue, so that waiting and future requests can use it.
func (r *gatewayQueues) addInstance(p *announcedInstance) {
	_, cs := r.queueForGroup(p.group).AddCredits(p.ID, p.Revision, p.RevisionUID, creditsPerInstance)
	r.execute(p.group, cs)
}

// syncRouterLocked makes simulated requests follow the gateway's current route table.
func (g *Gateway) syncRouterLocked() {
	if c := g.sim.caller; c != nil && !g.down {
		c.syncQueues(g)
	}
}

// dropRequestsLocked discards the gateway's queued and in-flight requests.
func (g *Gateway) dropRequestsLocked() {
	if c := g.sim.caller; c != nil {
		delete(c.queuesByGateway, g.name)
	}
}

// Tick advances the simulation one step: it completes due requests and sends a new one to each
// running gateway. Every eighth request lasts slowRequestTicks steps; the others last one.
func (c *Caller) Tick(slowRequestTicks int64) { c.tick(true, slowRequestTicks) }

// TickIdle is like [Caller.Tick], but sends no new requests.
func (c *Caller) TickIdle() { c.tick(false, 0) }

// Queued returns the number of requests that wait at gateways, by request group.
func (c *Caller) Queued() map[string]int {
	c.sim.mu.Lock()
	defer c.sim.mu.Unlock()
	queued := map[string]int{}
	for _, r := range c.queuesByGateway {
		for group, q := range r.queues {
			queued[group] += q.Waiting()
		}
	}
	return queued
}

func (c *Caller) tick(send bool, slowRequestTicks int64) {
	c.sim.mu.Lock()
	defer c.sim.mu.Unlock()
	c.ticks++
	for _, g := range c.sim.gateways {
		if g.down {
			continue
		}
		r := c.syncQueues(g)
		r.tick()
		if reason := c.describeOverdueLocked(r); reason != "" && !c.cfg.Exclusive && !c.downtimeAllowed() {
			c.violationf("%s", reason)
		}
		if !send || g.cache.Serving() == nil {
			continue
		}
		r.arrivals++
		a := &request{number: r.arrivals, durationTicks: 1}
		if a.number%8 == 0 {
			a.durationTicks = slowRequestTicks
		}
		a.Arrived, a.Deadline, a.UserData = c.sinceStart(), c.sinceStart()+firstByteTimeout, a
		r.enqueue(a, false)
	}
}

// ResponseCounts returns the number of completed requests by revision.
func (c *Caller) ResponseCounts() map[string]int {
	c.sim.mu.Lock()
	defer c.sim.mu.Unlock()
	return maps.Clone(c.responses)
}

func (c *Caller) violationf(format string, a ...any) {
	c.cfg.OnViolation(fmt.Sprintf(format, a...))
}

func (c *Caller) downtimeAllowed() bool {
	return c.cfg.DowntimeAllowed != nil && c.cfg.DowntimeAllowed()
}

// DescribeOverdue describes a request that has been queued for too long, or returns "".
func (c *Caller) DescribeOverdue() string {
	c.sim.mu.Lock()
	defer c.sim.mu.Unlock()
	for _, name := range slices.Sorted(maps.Keys(c.queuesByGateway)) {
		if reason := c.describeOverdueLocked(c.queuesByGateway[name]); reason != "" {
			return reason
		}
	}
	return ""
}

// describeOverdueLocked describes a request that has been queued at r for too long, or returns "".
func (c *Caller) describeOverdueLocked(r *gatewayQueues) string {
	for _, a := range r.waiting { // in order of arrival
		if a.done || a.instance != nil {
			continue
		}
		if waited := c.sinceStart() - a.Arrived; waited > c.cfg.MaxQueueWait {
			return fmt.Sprintf("gateway %s: a request for group %s has been queued for %s", r.gateway, a.group, waited)
		}
		break
	}
	return ""
}

// recordDispatch marks req as in flight to the instance named in grant. It reports a violation if
// that instance should not have received the request.
func (c *Caller) recordDispatch(r *gatewayQueues, req *request, grant dispatch.Command) {
	req.instance, req.rules, req.endTick = grant.Instance, grant.Rules, c.ticks+req.durationTicks
	p := c.instances[req.instance.ID]
	if p == nil || p.withdrawn {
		c.violationf("gateway %s dispatched a request to withdrawn instance %s of %s", r.gateway, req.instance.ID, req.instance.Revision)
	} else if p.Revision != req.instance.Revision {
		c.violationf("instance %s belongs to revision %s, not %s", req.instance.ID, p.Revision, req.instance.Revision)
	}
	if r.table == nil || req.rules.TableVersion != r.table.Version || p != nil && !r.allows(req.group, p.Instance) {
		c.violationf("gateway %s dispatched a request for group %s to %s, which route table %s does not allow", r.gateway, req.group, req.instance.Revision, req.rules.VersionText)
	}
	if c.cfg.Exclusive {
		for _, other := range c.queuesByGateway {
			for _, b := range other.inFlight {
				if !b.done && b.instance.Revision != req.instance.Revision {
					c.violationf("gateway %s dispatched a request to %s while %s is still serving one at gateway %s", r.gateway, req.instance.Revision, b.instance.Revision, other.gateway)
					break
				}
			}
		}
	}
	r.inFlight = append(r.inFlight, req)
}

// allows reports whether the current route lets inst serve the request group. It does not use
// dispatch.Rules, because that is the code under test.
func (r *gatewayQueues) allows(group string, inst fleet.Instance) bool {
	found := false
	for _, s := range r.route.Splits {
		if s.Group != group {
			continue
		}
		if s.Hold || !s.Allows(inst.Revision, inst.RevisionUID) {
			return false
		}
		found = true
	}
	return found && !r.route.Deleted
}

func (c *Caller) recordResponse(r *gatewayQueues, req *request) {
	if p := c.instances[req.instance.ID]; p == nil {
		c.violationf("gateway %s received a response from exited instance %s of %s", r.gateway, req.instance.ID, req.instance.Revision)
	}
	c.responses[req.instance.Revision]++
}

// checkRejection reports a violation if the gateway should not have rejected req. freeCredits is the
// number of unused credits in its request group.
func (c *Caller) checkRejection(r *gatewayQueues, req *request, reason dispatch.Reason, freeCredits int) {
	if freeCredits > 0 && !req.late || !c.cfg.Exclusive && !c.downtimeAllowed() {
		c.violationf("gateway %s rejected a request for %s (%s) while %d credits were free", r.gateway, req.group, reason, freeCredits)
	}
}

// failUnrouted fails a request that has no route. That is a violation unless downtime is allowed.
func (c *Caller) failUnrouted(r *gatewayQueues, req *request) {
	req.done = true
	if !c.downtimeAllowed() {
		c.violationf("gateway %s has no route for a request", r.gateway)
	}
}

// OnOffer is called when inst becomes ready to serve a request group. It adds inst to every gateway.
func (c *Caller) OnOffer(inst fleet.Instance, group string) {
	c.sim.mu.Lock()
	defer c.sim.mu.Unlock()
	if inst.Service != c.cfg.Service {
		return
	}
	p := &announcedInstance{Instance: inst, group: group}
	c.instances[inst.ID] = p
	for _, name := range slices.Sorted(maps.Keys(c.queuesByGateway)) {
		c.queuesByGateway[name].addInstance(p)
	}
}

// OnWithdraw is called when an instance stops accepting new requests. It informs every gateway.
func (c *Caller) OnWithdraw(instance string) {
	c.sim.mu.Lock()
	defer c.sim.mu.Unlock()
	p := c.instances[instance]
	if p == nil {
		return
	}
	p.withdrawn = true
	for _, name := range slices.Sorted(maps.Keys(c.queuesByGateway)) {
		r := c.queuesByGateway[name]
		r.execute(p.group, r.queueForGroup(p.group).Terminate(instance))
	}
}

// OnExit removes an instance from every gateway, and reports its in-flight requests as violations.
// drainTime is how long the instance drained. It is negative after a crash, which is no violation.
func (c *Caller) OnExit(instance string, drainTime time.Duration) {
	c.sim.mu.Lock()
	defer c.sim.mu.Unlock()
	p := c.instances[instance]
	if p == nil {
		return
	}
	delete(c.instances, instance)
	for _, name := range slices.Sorted(maps.Keys(c.queuesByGateway)) {
		r := c.queuesByGateway[name]
		for _, a := range r.inFlight {
			if a.done || a.instance.ID != instance {
				continue
			}
			a.done = true
			if drainTime >= 0 {
				c.violationf("gateway %s lost a request: instance %s of %s was stopped %s after it was withdrawn", name, instance, p.Revision, drainTime)
			}
		}
		r.execute(p.group, r.queueForGroup(p.group).Remove(instance))
	}
}

// Busy reports whether the instance has requests in flight.
func (c *Caller) Busy(instance string) bool {
	c.sim.mu.Lock()
	defer c.sim.mu.Unlock()
	for _, r := range c.queuesByGateway {
		if r.countInFlight(instance) > 0 {
			return true
		}
	}
	return false
}
