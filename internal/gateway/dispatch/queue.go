package dispatch

import (
	"math/rand/v2"
	"slices"
	"time"
)

// Queue assigns requests to the instances of one request group, by weight and load. Requests wait in
// arrival order while no credit that they may use is free. A Queue is not safe for concurrent use. Its methods
// return commands for the caller to execute, which are valid until the next call.
type Queue struct {
	rules          *Rules // nil if the group has no route
	instances      map[string]*Instance
	ordered        []*Instance // all instances, sorted by ID
	picker         picker
	freeCredits    int                       // summed over the selectable instances
	anyHealthy     bool                      // the selectable instances, if there are any, are healthy
	stale          bool                      // the three fields above and Instance.selectable need a refresh
	eagerChanges   int                       // changes left until the queue becomes stale
	viewed         viewContext               // the source of statuses
	unregistered   map[string]EndpointStatus // of the view's endpoints that are not in instances, by ID
	failingOpen    bool                      // unhealthy instances are used as a last resort
	histories      histories
	routeHistories map[string]histories      // of the named routes that have had recent failures
	byToken        map[uint64]*Instance      // built when a session needs it
	withdrawnSlots map[string]EndpointStatus // the status of unlisted instances, by slot
	anyWithdrawn   bool                      // withdrawnSlots may need an update
	upgrades       int                       // summed over all instances
	waiting        fifo
	reportedDemand int       // queue length last reported to hosts
	commands       []Command // result of the current call
}

// NewQueue returns an empty queue with no rules.
func NewQueue() *Queue {
	return &Queue{
		instances: map[string]*Instance{}, histories: histories{}, withdrawnSlots: map[string]EndpointStatus{},
		unregistered: map[string]EndpointStatus{},
	}
}

// SetRandom replaces the source of the queue's random choices, to make a simulation repeatable.
func (q *Queue) SetRandom(source rand.Source) { q.picker.random = rand.New(source) }

// Waiting returns the number of queued requests.
func (q *Queue) Waiting() int { return q.waiting.n }

// FreeCredits returns how many more requests can be dispatched without waiting.
func (q *Queue) FreeCredits() int {
	q.refresh()
	return q.freeCredits
}

// Selectable reports whether one of the queue's instances may receive requests.
func (q *Queue) Selectable(inst *Instance) bool {
	q.refresh()
	return inst.selectable
}

// AnySelectable reports whether an instance that may receive requests matches.
func (q *Queue) AnySelectable(match func(*Instance) bool) bool {
	q.refresh()
	return slices.ContainsFunc(q.picker.members, match)
}

// FailsRoute reports whether some instances may receive requests, and all of those fail a route.
func (q *Queue) FailsRoute(route string) bool {
	q.refresh()
	n := q.picker.failing[route]
	return n > 0 && n == len(q.picker.members)
}

// SelectableExcept returns how many instances may receive requests, apart from those with the given IDs.
func (q *Queue) SelectableExcept(ids []string) int {
	q.refresh()
	n := len(q.picker.members)
	for _, id := range ids {
		if inst := q.instances[id]; inst != nil && inst.selectable {
			n--
		}
	}
	return n
}

// ReportedDemand returns the queue length last reported to hosts.
func (q *Queue) ReportedDemand() int { return q.reportedDemand }

// Rules returns the queue's routing rules, or nil if the route table does not use this queue.
func (q *Queue) Rules() *Rules { return q.rules }

// Instance returns the instance with the given ID, or nil.
func (q *Queue) Instance(id string) *Instance { return q.instances[id] }

// Instances returns all instances, sorted by ID.
func (q *Queue) Instances() []*Instance { return slices.Clone(q.ordered) }

// Idle reports whether the queue has no route, requests or instances, and can be deleted.
func (q *Queue) Idle() bool {
	return q.rules == nil && q.waiting.n == 0 && len(q.instances) == 0
}

// SetRules replaces the queue's routing rules; nil means that it has no route. Requests in flight are
// unaffected. The caller must execute the returned commands.
func (q *Queue) SetRules(r *Rules) []Command {
	q.resetCommands()
	q.rules = r
	for _, inst := range q.ordered {
		inst.routed = r.routes(inst)
	}
	q.updateWithdrawnSlots()
	q.invalidate()
	q.rerouteWaiting()
	return q.dispatch()
}

// accepts reports whether r belongs in the queue.
func (q *Queue) accepts(r *Request) bool {
	if q.rules != nil && r.Diverted {
		return q.rules.Diverted
	}
	return q.rules != nil && (q.rules.AcceptsTag(r.Tag) || q.rules.SessionsOnly && r.Tag == "" && q.HoldsSession(r.Session.Token, r.Route))
}

// rerouteWaiting hands back the requests that no longer belong in the queue.
func (q *Queue) rerouteWaiting() {
	for w := q.waiting.head; w != nil; {
		next := w.next
		if !q.accepts(w) {
			q.waiting.remove(w)
			q.appendCommand(Command{Verb: Reroute, Request: w})
		}
		w = next
	}
}

// Submit adds a new request. Unless it has to wait, the returned commands tell the caller to send it
// to an instance, reject it or reroute it.
func (q *Queue) Submit(r *Request, uptime time.Duration) []Command {
	return q.enqueue(r, uptime, false)
}

// Resubmit is like [Queue.Submit] for a retried or rerouted request. The request keeps its position
// by arrival time and is exempt from the queue limit.
func (q *Queue) Resubmit(r *Request, uptime time.Duration) []Command {
	return q.enqueue(r, uptime, true)
}

func (q *Queue) enqueue(r *Request, uptime time.Duration, retry bool) []Command {
	q.resetCommands()
	q.refresh()
	q.eagerChanges, r.pinned = maxEagerChanges, nil
	switch {
	case !q.accepts(r):
		return q.appendCommand(Command{Verb: Reroute, Request: r})
	case uptime >= r.Deadline:
		return q.appendCommand(Command{Verb: Reject, Reason: DeadlineExceeded, Request: r})
	case q.freeCredits > 0 && q.assign(r): // any that are waiting cannot use these credits
		return q.commands
	case !retry && q.waiting.n >= q.rules.MaxWaiting:
		return q.appendCommand(Command{Verb: Reject, Reason: Full, Request: r})
	}
	q.waiting.insert(r)
	return q.dispatch()
}

// Cancel removes a request from the queue. The caller must execute the returned commands.
func (q *Queue) Cancel(r *Request) (wasQueued bool, commands []Command) {
	q.resetCommands()
	if !r.waiting {
		return false, nil
	}
	q.waiting.remove(r)
	return true, q.dispatch()
}

// Expire rejects r if it is queued past its deadline. The caller must execute the returned commands.
func (q *Queue) Expire(r *Request, uptime time.Duration) []Command {
	q.resetCommands()
	if !r.waiting || uptime < r.Deadline {
		return nil
	}
	q.waiting.remove(r)
	q.appendCommand(Command{Verb: Reject, Reason: DeadlineExceeded, Request: r})
	return q.dispatch()
}

// Release frees the credit that a request held on inst. The request must be done with its connection.
// The caller must execute the returned commands.
func (q *Queue) Release(inst *Instance) []Command {
	q.resetCommands()
	inst.inFlight--
	returnable := inst.idleCredits() > 0
	switch {
	case inst.state == Gone:
		return nil
	case inst.state != Live && returnable:
		inst.credits--
		q.appendCommand(Command{Verb: ReturnCredits, Instance: inst, N: 1})
	case inst.creditsToReturn > 0 && returnable:
		inst.creditsToReturn--
		inst.credits--
		q.appendCommand(Command{Verb: ReturnCredits, Instance: inst, N: 1})
	case inst.selectable:
		q.freeCredits++
		if q.waiting.n == 0 {
			q.picker.reindex(inst)
			return nil
		}
	}
	q.picker.reindex(inst)
	return q.dispatch()
}

// resetCommands starts a Queue operation by discarding the commands that the last one returned.
func (q *Queue) resetCommands() { q.commands = q.commands[:0] }

// appendCommand adds c to the current Queue operation's result, and returns that result so far.
func (q *Queue) appendCommand(c Command) []Command {
	q.commands = append(q.commands, c)
	return q.commands
}

// dispatch assigns queued requests to instances while credits are free. It returns all the commands
// that the current Queue operation has produced for its caller.
func (q *Queue) dispatch() []Command {
	if q.rules != nil && q.rules.SessionsOnly { // a session that loses its instance must not move to another one here
		q.rerouteWaiting()
	}
	blocked := make([]string, 0, 4) // routes that avoid every instance with a free credit
	for r := q.waiting.head; r != nil && q.freeCredits > 0; {
		next := r.next
		if !slices.Contains(blocked, r.Route) && !q.assign(r) && r.pinned == nil {
			blocked = append(blocked, r.Route)
		}
		r = next
	}
	if q.rules != nil && q.rules.FromView {
		return q.rejectIfNoInstances()
	}
	if q.waiting.n > 0 && len(q.picker.members) == 0 && q.rules != nil && q.onlyFailedInstances() {
		q.rejectIfNoInstances()
	}
	// Tell hosts only when the queue's length has at least doubled or halved.
	if n := q.waiting.n; n != q.reportedDemand && (n == 0 || q.reportedDemand == 0 || n >= 2*q.reportedDemand || 2*n <= q.reportedDemand) {
		q.reportedDemand = n
		q.appendCommand(Command{Verb: ReportDemand, N: n})
	}
	return q.commands
}

// assign gives r to an instance, unless it must wait for others than those with a free credit. At least one
// selectable instance must have a free credit.
func (q *Queue) assign(r *Request) bool {
	inst := q.pin(r)
	if q.rules.SessionsOnly && r.Tag == "" && !r.Diverted && (inst == nil || inst.cachedToken() != r.Session.Token) {
		return false // penalties change without the queue's lock; the next dispatch reroutes r
	}
	if inst == nil {
		inst = q.picker.pick(r.Route, r.Avoid)
	}
	if inst == nil || inst.inFlight >= inst.credits {
		return false
	}
	if r.waiting {
		q.waiting.remove(r)
	}
	inst.inFlight++
	q.freeCredits--
	q.picker.reindex(inst)
	q.appendCommand(Command{Verb: Grant, Request: r, Instance: inst, Rules: q.rules})
	return true
}

// Supply is a queue's ability to serve requests, regardless of its load.
type Supply uint8

const (
	// NoSupply means that no instance is usable, or known to be about to become so.
	NoSupply Supply = iota
	// Expected means that the view lists a healthy instance that its host has not offered.
	Expected
	// Available means that an instance is usable, or that the route holds requests for a deploy.
	Available
)

// Supply reports whether waiting in the queue can succeed. It ignores the instances for which reachable
// returns false.
func (q *Queue) Supply(reachable func(*Instance) bool) Supply {
	q.refresh()
	for _, inst := range q.picker.members {
		if reachable(inst) {
			return Available
		}
	}
	switch {
	case q.rules != nil && q.rules.Hold:
		return Available
	case q.expectsHealthyInstance():
		return Expected
	}
	return NoSupply
}

// Prospect describes how well a queue could serve a request, ignoring load. When a service has several sources,
// the gateway prefers the queues with the highest value.
type Prospect uint8

const (
	Rejects    Prospect = iota // there is no instance, and none is expected
	Waits                      // there is no instance, but the request may wait for one
	LastResort                 // all instances are unhealthy or suspect
	Healthy                    // an instance is healthy and trusted
)

// Prospect reports what would become of a request that has reason to avoid the instances for which trusted
// returns false.
func (q *Queue) Prospect(trusted func(*Instance) bool) Prospect {
	q.refresh()
	switch {
	case q.anyHealthy && slices.ContainsFunc(q.picker.members, trusted):
		return Healthy
	case len(q.picker.members) > 0:
		return LastResort
	case q.rules != nil && q.rules.FromView && !q.rules.Hold:
		return Rejects
	}
	return Waits
}

// Request is a queue entry. The caller allocates it and sets the exported fields. It may be reused
// once it has left the queue.
type Request struct {
	// Arrived and Deadline are times since the gateway started. The queue is ordered by Arrived.
	Arrived, Deadline time.Duration
	// Tag is the traffic tag in the host name (TAG---HOST), or empty if routed by percentage.
	Tag string
	// Diverted is set if the request was meant for a revision whose baseline the queue serves.
	Diverted bool
	// Avoid is the instance that failed the previous attempt. It is used only if no other is free.
	Avoid *Instance
	// Route is the name of the request's routing rule, if any. The request waits rather than use an instance that
	// fails that route, unless all do.
	Route string
	// Session, if set, may select an instance, for which the request then waits even if it is Avoid.
	Session Session
	// UserData is for the caller's use. The queue ignores it.
	UserData any

	waiting    bool
	prev, next *Request
	pinned     *Instance // the latest that Session selected
}

// fifo is a doubly linked list in order of arrival.
type fifo struct {
	head, tail *Request
	n          int
}

// insert adds r in arrival order. The usual case, the newest request, takes constant time.
func (f *fifo) insert(r *Request) {
	after := f.tail
	for after != nil && after.Arrived > r.Arrived {
		after = after.prev
	}
	r.waiting, r.prev = true, after
	if after == nil {
		r.next, f.head = f.head, r
	} else {
		r.next, after.next = after.next, r
	}
	if r.next == nil {
		f.tail = r
	} else {
		r.next.prev = r
	}
	f.n++
}

func (f *fifo) remove(r *Request) {
	if r.prev == nil {
		f.head = r.next
	} else {
		r.prev.next = r.next
	}
	if r.next == nil {
		f.tail = r.prev
	} else {
		r.next.prev = r.prev
	}
	r.waiting, r.prev, r.next = false, nil, nil
	f.n--
}
