package gatewaytest

import (
	"maps"
	"math/rand/v2"
	"slices"

	"github.com/fairlead-platform/fairlead/internal/dataplane/gateway/dispatch"
	"github.com/fairlead-platform/fairlead/internal/model/routetable"
)

// router runs one service's dispatch queues at a simulated gateway. It is guarded by the Sim's lock.
type router struct {
	c         *Caller
	gateway   string
	table     *routetable.Table
	route     routetable.Route
	chooser   *dispatch.Chooser
	queues    map[string]*dispatch.Queue // keyed by the Group of the route's traffic splits
	inFlight  []*request
	waiting   []*request // may include requests that have left the queue
	displaced []*request // removed from their queue by a route change, and not yet requeued
	arrivals  int        // number of requests received
}

// request is a simulated client request at a gateway.
type request struct {
	dispatch.Request
	number   int // position in the order of arrival
	group    string
	instance *dispatch.Instance // nil while queued
	until    int64              // in calls to Caller.Tick: its duration if queued, else its end
	rules    *dispatch.Rules
	done     bool
	late     bool // a route change requeued it after its deadline
}

func (r *router) queueForGroup(group string) *dispatch.Queue {
	q := r.queues[group]
	if q == nil {
		q = dispatch.NewQueue()
		q.SetRandom(rand.NewPCG(1, 1))
		r.queues[group] = q
	}
	return q
}

// apply switches to route table t, if it is new, and requeues waiting requests that t reroutes.
func (r *router) apply(t *routetable.Table) {
	if t == nil || t == r.table {
		return
	}
	r.table = t
	r.route, _ = t.Route(r.c.cfg.Service)
	r.chooser = dispatch.NewChooser(r.route.Splits)
	rules := dispatch.RulesOf(t.Version, r.route)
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
	for _, a := range displaced {
		r.choose(a, true)
	}
}

// choose queues a request for one of the route's traffic splits. displaced means that a route change
// removed it from an earlier queue.
func (r *router) choose(a *request, displaced bool) {
	at := -1
	if r.chooser != nil {
		at = r.chooser.Choose("", uint32(a.number)*0x9E3779B1)
	}
	if at < 0 {
		r.c.failUnrouted(r, a)
		return
	}
	a.group = r.route.Splits[at].Group
	enter := r.queueForGroup(a.group).Arrive
	if displaced {
		a.late = r.c.sinceStart() >= a.Deadline
		enter = r.queueForGroup(a.group).Rejoin
	}
	r.execute(a.group, enter(&a.Request, r.c.sinceStart()))
	if a.instance == nil && !a.done && !displaced {
		r.waiting = append(r.waiting, a)
	}
}

// execute carries out the named queue's decisions to dispatch, reject or requeue requests.
func (r *router) execute(group string, cs []dispatch.Command) {
	for _, c := range slices.Clone(cs) {
		switch c.Verb {
		case dispatch.Grant:
			r.c.recordDispatch(r, c.Request.Owner.(*request), c)
		case dispatch.Reject:
			a := c.Request.Owner.(*request)
			a.done = true
			r.c.checkRejection(r, a, c.Reason, r.queueForGroup(group).Free())
		case dispatch.Displace:
			r.displaced = append(r.displaced, c.Request.Owner.(*request))
		}
	}
}

// tick completes requests whose simulated duration is over, and expires those queued too long.
func (r *router) tick() {
	inFlight := r.inFlight
	r.inFlight = nil
	for _, a := range inFlight {
		if a.done {
			continue
		}
		if a.until > r.c.ticks {
			r.inFlight = append(r.inFlight, a)
			continue
		}
		a.done = true
		r.c.recordResponse(r, a)
		r.execute(a.group, r.queueForGroup(a.group).Release(a.instance))
	}
	r.waiting = slices.DeleteFunc(r.waiting, func(a *request) bool { return a.done || a.instance != nil })
	for _, a := range r.waiting {
		if r.c.sinceStart() < a.Deadline {
			break // in order of arrival
		}
		r.execute(a.group, r.queueForGroup(a.group).Expire(&a.Request, r.c.sinceStart()))
	}
}

// busy returns the number of requests in flight to an instance.
func (r *router) busy(instance string) int {
	n := 0
	for _, a := range r.inFlight {
		if !a.done && a.instance.ID == instance {
			n++
		}
	}
	return n
}
