package gatewaytest

import (
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/fairlead-platform/fairlead/internal/dataplane/gateway/dispatch"
	"github.com/fairlead-platform/fairlead/internal/model/fleet"
)

// Caller sends simulated requests for one service to every gateway of a [Sim], using real dispatch
// queues. Simulated hosts notify it of their instances. It checks routing invariants and reports
// failures to [CallerConfig.OnViolation].
type Caller struct {
	cfg   CallerConfig
	sim   *Sim
	start time.Time

	// Guarded by the Sim's lock.
	ticks     int64
	routers   map[string]*router // keyed by gateway name
	instances map[string]*offeredInstance
	responses map[string]int // keyed by revision
	lost      int            // requests lost with their gateway or instance
}

// CallerConfig specifies the service to call and the invariants to check.
type CallerConfig struct {
	Service string
	// Wait is the longest time that a request may be queued at a gateway.
	Wait time.Duration
	// Exclusive requires that two revisions never serve at once, and allows requests to exceed Wait.
	Exclusive bool
	// Unserved reports whether the service is currently allowed to be unavailable.
	Unserved func() bool
	// OnViolation is called for each violated invariant, with the Sim's lock held.
	OnViolation func(description string)
}

// The limit on concurrent requests from one gateway to one instance, and the request timeout.
const (
	creditsPerInstance = 8
	firstByteTimeout   = time.Minute
)

// offeredInstance is an instance that its host has announced to the gateways as able to serve.
type offeredInstance struct {
	fleet.Instance
	group     string // name of the gateway queue whose requests it serves
	withdrawn bool   // it accepts no new requests
}

// NewCaller creates the Sim's only simulated client, which sends requests on each [Caller.Tick].
func (s *Sim) NewCaller(cfg CallerConfig) *Caller {
	s.mu.Lock()
	defer s.mu.Unlock()
	c := &Caller{cfg: cfg, sim: s, start: time.Now(), routers: map[string]*router{}, instances: map[string]*offeredInstance{}, responses: map[string]int{}}
	s.caller = c
	return c
}

func (c *Caller) sinceStart() time.Duration { return time.Since(c.start) }

// routerFor returns a running gateway's request queues, updated to its current route table.
func (c *Caller) routerFor(g *Gateway) *router {
	r := c.routers[g.name]
	if r == nil {
		r = &router{c: c, gateway: g.name, queues: map[string]*dispatch.Queue{}}
		c.routers[g.name] = r
		for _, id := range slices.Sorted(maps.Keys(c.instances)) {
			if p := c.instances[id]; !p.withdrawn {
				r.offer(p)
			}
		}
	}
	r.apply(g.cache.Serving())
	return r
}

// offer adds an instance to its request queue, so that waiting and future requests can use it.
func (r *router) offer(p *offeredInstance) {
	_, cs := r.queueForGroup(p.group).Offer(p.ID, p.Revision, p.RevisionUID, creditsPerInstance)
	r.execute(p.group, cs)
}

// syncRouterLocked applies the gateway's current route table to its request queues, if it has any.
func (g *Gateway) syncRouterLocked() {
	if c := g.sim.caller; c != nil && !g.down {
		c.routerFor(g)
	}
}

// dropRequestsLocked discards the gateway's queued and in-flight requests.
func (g *Gateway) dropRequestsLocked() {
	if c := g.sim.caller; c != nil {
		if r := c.routers[g.name]; r != nil {
			c.lost += len(r.inFlight) + len(r.waiting)
			delete(c.routers, g.name)
		}
	}
}

// Tick advances the simulation one step: it completes due requests and sends a new one to each
// running gateway. Every eighth request lasts slowRequestTicks steps; the others last one.
func (c *Caller) Tick(slowRequestTicks int64) {
	c.sim.mu.Lock()
	defer c.sim.mu.Unlock()
	c.ticks++
	for _, g := range c.sim.gateways {
		if g.down {
			continue
		}
		r := c.routerFor(g)
		r.tick()
		if reason := c.overdueLocked(r); reason != "" && !c.cfg.Exclusive && !c.downtimeAllowed() {
			c.violationf("%s", reason)
		}
		if g.cache.Serving() == nil {
			continue
		}
		r.arrivals++
		a := &request{number: r.arrivals, until: 1}
		if a.number%8 == 0 {
			a.until = slowRequestTicks
		}
		a.Arrived, a.Deadline, a.Owner = c.sinceStart(), c.sinceStart()+firstByteTimeout, a
		r.choose(a, false)
	}
}

// Answered returns the number of completed requests by revision.
func (c *Caller) Answered() map[string]int {
	c.sim.mu.Lock()
	defer c.sim.mu.Unlock()
	return maps.Clone(c.responses)
}

func (c *Caller) violationf(format string, a ...any) {
	c.cfg.OnViolation(fmt.Sprintf(format, a...))
}

func (c *Caller) downtimeAllowed() bool { return c.cfg.Unserved != nil && c.cfg.Unserved() }

// Overdue describes a request that has been queued for too long, or returns "".
func (c *Caller) Overdue() string {
	c.sim.mu.Lock()
	defer c.sim.mu.Unlock()
	for _, name := range slices.Sorted(maps.Keys(c.routers)) {
		if reason := c.overdueLocked(c.routers[name]); reason != "" {
			return reason
		}
	}
	return ""
}

// overdueLocked describes a request that has been queued at r for too long, or returns "".
func (c *Caller) overdueLocked(r *router) string {
	for _, a := range r.waiting { // in order of arrival
		if a.done || a.instance != nil {
			continue
		}
		if waited := c.sinceStart() - a.Arrived; waited > c.cfg.Wait {
			return fmt.Sprintf("gateway %s: a request for group %s has been queued for %s", r.gateway, a.group, waited)
		}
		break
	}
	return ""
}

// recordDispatch records that g assigned request a to an instance, and checks that this is allowed.
func (c *Caller) recordDispatch(r *router, a *request, g dispatch.Command) {
	a.instance, a.rules, a.until = g.Instance, g.Rules, c.ticks+a.until
	p := c.instances[a.instance.ID]
	if p == nil || p.withdrawn {
		c.violationf("gateway %s dispatched a request to withdrawn instance %s of %s", r.gateway, a.instance.ID, a.instance.Revision)
	} else if p.Revision != a.instance.Revision {
		c.violationf("instance %s belongs to revision %s, not %s", a.instance.ID, p.Revision, a.instance.Revision)
	}
	if r.table == nil || a.rules.Table != r.table.Version || p != nil && !r.allows(a.group, p.Instance) {
		c.violationf("gateway %s dispatched a request for group %s to %s, which route table %s does not allow", r.gateway, a.group, a.instance.Revision, a.rules.Text)
	}
	if c.cfg.Exclusive {
		for _, other := range c.routers {
			for _, b := range other.inFlight {
				if !b.done && b.instance.Revision != a.instance.Revision {
					c.violationf("gateway %s dispatched a request to %s while %s is still serving one at gateway %s", r.gateway, a.instance.Revision, b.instance.Revision, other.gateway)
					break
				}
			}
		}
	}
	r.inFlight = append(r.inFlight, a)
}

// allows reports whether the current route lets instance i serve requests from the named queue. It
// decides independently of dispatch.Rules, because that is the code under test.
func (r *router) allows(group string, i fleet.Instance) bool {
	found := false
	for _, s := range r.route.Splits {
		if s.Group != group {
			continue
		}
		if s.Hold || !s.Allows(i.Revision, i.RevisionUID) {
			return false
		}
		found = true
	}
	return found && !r.route.Deleted
}

func (c *Caller) recordResponse(r *router, a *request) {
	if p := c.instances[a.instance.ID]; p == nil {
		c.violationf("gateway %s received a response from exited instance %s of %s", r.gateway, a.instance.ID, a.instance.Revision)
	}
	c.responses[a.instance.Revision]++
}

// checkRejection reports a violation if request a was rejected although instances had room for it or
// the service should have been available. freeCredits is how many more requests they could take.
func (c *Caller) checkRejection(r *router, a *request, reason dispatch.Reason, freeCredits int) {
	if freeCredits > 0 && !a.late || !c.cfg.Exclusive && !c.downtimeAllowed() {
		c.violationf("gateway %s rejected a request for %s (%s) while %d credits were free", r.gateway, a.group, reason, freeCredits)
	}
}

// failUnrouted fails a request that has no route. Unless the service is allowed to be unavailable, it
// also reports an invariant violation.
func (c *Caller) failUnrouted(r *router, a *request) {
	a.done = true
	if !c.downtimeAllowed() {
		c.violationf("gateway %s has no route for a request", r.gateway)
	}
}

// Offered tells every gateway that instance i can now serve requests from the queue named group.
func (c *Caller) Offered(i fleet.Instance, group string) {
	c.sim.mu.Lock()
	defer c.sim.mu.Unlock()
	if i.Service != c.cfg.Service {
		return
	}
	p := &offeredInstance{Instance: i, group: group}
	c.instances[i.ID] = p
	for _, name := range slices.Sorted(maps.Keys(c.routers)) {
		c.routers[name].offer(p)
	}
}

// Withdrawn tells every gateway to send no new requests to the instance.
func (c *Caller) Withdrawn(instance string) {
	c.sim.mu.Lock()
	defer c.sim.mu.Unlock()
	p := c.instances[instance]
	if p == nil {
		return
	}
	p.withdrawn = true
	for _, name := range slices.Sorted(maps.Keys(c.routers)) {
		r := c.routers[name]
		r.execute(p.group, r.queueForGroup(p.group).Terminate(instance))
	}
}

// Exited removes an instance from every gateway, and reports each request still in flight to it as a
// violation. drained is how long the instance was given to finish its requests. A negative value
// means that losing them is expected, and suppresses the violations.
func (c *Caller) Exited(instance string, drained time.Duration) {
	c.sim.mu.Lock()
	defer c.sim.mu.Unlock()
	p := c.instances[instance]
	if p == nil {
		return
	}
	delete(c.instances, instance)
	for _, name := range slices.Sorted(maps.Keys(c.routers)) {
		r := c.routers[name]
		for _, a := range r.inFlight {
			if a.done || a.instance.ID != instance {
				continue
			}
			a.done = true
			if c.lost++; drained >= 0 {
				c.violationf("gateway %s lost a request: instance %s of %s was stopped %s after it was withdrawn", name, instance, p.Revision, drained)
			}
		}
		r.execute(p.group, r.queueForGroup(p.group).Remove(instance))
	}
}

// Busy reports whether the instance has requests in flight.
func (c *Caller) Busy(instance string) bool {
	c.sim.mu.Lock()
	defer c.sim.mu.Unlock()
	for _, r := range c.routers {
		if r.busy(instance) > 0 {
			return true
		}
	}
	return false
}
