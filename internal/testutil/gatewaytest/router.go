package gatewaytest

import (
	"maps"
	"math/rand/v2"
	"slices"

	"github.com/fairlead-platform/fairlead/internal/gateway/dispatch"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
)

// gatewayQueues runs one service's dispatch queues at a simulated gateway. It is guarded by the Sim's lock.
type gatewayQueues struct {
	caller    *Caller
	gateway   string
	table     *routing.Table
	route     routing.Route
	chooser   *dispatch.SplitChooser
	queues    map[string]*dispatch.Queue // keyed by request group
	inFlight  []*request
	waiting   []*request // may include requests that have left the queue
	displaced []*request // removed from their queue by a route change, and not yet requeued
	arrivals  int        // number of requests received
}

// request is a simulated client request at a gateway.
type request struct {
	dispatch.Request
	number        int                // position in the order of arrival
	group         string             // its request group
	durationTicks int64              // how many calls to Caller.Tick it stays in flight
	instance      *dispatch.Instance // nil while queued
	endTick       int64              // value of Caller.ticks at which it completes; set on dispatch
	rules         *dispatch.Rules
	done          bool
	late          bool // a route change requeued it after its deadline
}

func (r *gatewayQueues) queueForGroup(requestGroup string) *dispatch.Queue {
	q := r.queues[requestGroup]
	if q == nil {
		q = dispatch.NewQueue()
		q.SetRandom(rand.NewPCG(1, 1))
		r.queues[requestGroup] = q
	}
	return q
}

// liveGroup returns the request group with a live instance of the revision that s allows, or "".
func (r *gatewayQueues) liveGroup(revision string, s routing.Split) string {
	for group, q := range r.queues {
		if q.HasLive(revision, s, func(*dispatch.Instance) bool { return true }) {
			return group
		}
	}
	return ""
}

// apply follows the service's route in table t, and requeues the waiting requests that it reroutes.
func (r *gatewayQueues) apply(t *routing.Table, hasLeader bool) {
	if t == nil {
		return
	}
	route, _ := t.Route(r.caller.cfg.Service)
	if route.Held() && !hasLeader {
		route = route.Released(r.liveGroup)
	}
	if t == r.table && routing.SameRouting(route, r.route) {
		return
	}
	r.table, r.route = t, route
	r.chooser = dispatch.NewSplitChooser(r.route.Splits)
	rules := dispatch.RulesByGroup(t.Version, r.route)
	for g := range rules {
		r.queueForGroup(g)
	}
	// Update the routed groups first, so that displaced requests can use any of them.
	for _, unrouted := range []bool{false, true} {
		for _, g := range slices.Sorted(maps.Keys(r.queues)) {
			if (rules[g] == nil) == unrouted {
				r.execute(g, r.queues[g].SetRules(rules[g]))
			}
		}
	}
	displaced := r.displaced
	r.displaced = nil
	for _, req := range displaced {
		r.enqueue(req, true)
	}
}

// enqueue chooses a request group for req by the route's traffic split, and adds req to its queue.
// isRequeue is true if a route change removed req from another queue.
func (r *gatewayQueues) enqueue(req *request, isRequeue bool) {
	at := -1
	if r.chooser != nil {
		at = r.chooser.Choose("", uint32(req.number)*0x9E3779B1)
	}
	if at < 0 {
		r.caller.failUnrouted(r, req)
		return
	}
	req.group = r.route.Splits[at].Group
	enter := r.queueForGroup(req.group).Submit
	if isRequeue {
		req.late = r.caller.sinceStart() >= req.Deadline
		enter = r.queueForGroup(req.group).Resubmit
	}
	r.execute(req.group, enter(&req.Request, r.caller.sinceStart()))
	if req.instance == nil && !req.done && !isRequeue {
		r.waiting = append(r.waiting, req)
	}
}

// execute dispatches, rejects or requeues requests as commanded by the request group's queue.
func (r *gatewayQueues) execute(group string, commands []dispatch.Command) {
	for _, c := range slices.Clone(commands) {
		switch c.Verb {
		case dispatch.Grant:
			r.caller.recordDispatch(r, c.Request.UserData.(*request), c)
		case dispatch.Reject:
			req := c.Request.UserData.(*request)
			req.done = true
			r.caller.checkRejection(r, req, c.Reason, r.queueForGroup(group).FreeCredits())
		case dispatch.Reroute:
			r.displaced = append(r.displaced, c.Request.UserData.(*request))
		}
	}
}

// tick completes requests whose simulated duration is over, and expires those queued too long.
func (r *gatewayQueues) tick() {
	inFlight := r.inFlight
	r.inFlight = nil
	for _, req := range inFlight {
		if req.done {
			continue
		}
		if req.endTick > r.caller.ticks {
			r.inFlight = append(r.inFlight, req)
			continue
		}
		req.done = true
		r.caller.recordResponse(r, req)
		r.execute(req.group, r.queueForGroup(req.group).Release(req.instance))
	}
	r.waiting = slices.DeleteFunc(r.waiting, func(req *request) bool { return req.done || req.instance != nil })
	for _, req := range r.waiting {
		if r.caller.sinceStart() < req.Deadline {
			break // in order of arrival
		}
		r.execute(req.group, r.queueForGroup(req.group).Expire(&req.Request, r.caller.sinceStart()))
	}
}

func (r *gatewayQueues) countInFlight(instance string) int {
	n := 0
	for _, req := range r.inFlight {
		if !req.done && req.instance.ID == instance {
			n++
		}
	}
	return n
}
