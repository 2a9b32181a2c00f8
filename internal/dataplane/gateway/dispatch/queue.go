package dispatch

import (
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"time"
)

// Queue assigns requests to one group of instances (by default, one revision's) by weight and load.
// Requests wait in arrival order while no instance has spare capacity. It is not safe for concurrent
// use. Its methods return commands for the caller to run, valid until the next call.
type Queue struct {
	rules          *Rules // nil if the group has no route
	instances      map[string]*Instance
	selectable     []*Instance
	free           int                        // spare request capacity of selectable instances
	random         *rand.Rand                 // nil means the runtime's unpredictable generator
	ties           []*Instance                // scratch space for leastBusy
	statuses       map[string]EndpointStatus  // keyed by instance ID; immutable; nil without a view
	uneven         bool                       // selectable instances differ in weight or rank
	failingOpen    bool                       // unhealthy instances are used as a last resort
	records        map[string]*requestHistory // keyed by instance ID
	waiting        fifo
	reportedDemand int       // queue length last reported to hosts
	out            []Command // result of the current call
}

// NewQueue returns an empty queue with no rules.
func NewQueue() *Queue {
	return &Queue{instances: map[string]*Instance{}, records: map[string]*requestHistory{}}
}

// Waiting returns the number of queued requests.
func (q *Queue) Waiting() int { return q.waiting.n }

// Free returns how many more requests can be dispatched to instances without waiting.
func (q *Queue) Free() int { return q.free }

// ReportedDemand returns the queue length last reported to hosts, in a Demand command.
func (q *Queue) ReportedDemand() int { return q.reportedDemand }

// Rules returns the queue's routing rules, or nil if the route table does not use this queue.
func (q *Queue) Rules() *Rules { return q.rules }

// Instance returns the instance with the given ID, or nil.
func (q *Queue) Instance(id string) *Instance { return q.instances[id] }

// Instances returns all instances, sorted by ID.
func (q *Queue) Instances() []*Instance {
	out := slices.AppendSeq(make([]*Instance, 0, len(q.instances)), maps.Values(q.instances))
	slices.SortFunc(out, func(a, b *Instance) int { return strings.Compare(a.ID, b.ID) })
	return out
}

// Idle reports whether the queue has no route, requests or instances, and can be deleted.
func (q *Queue) Idle() bool {
	return q.rules == nil && q.waiting.n == 0 && len(q.instances) == 0
}

// SetRules replaces the queue's routing rules; nil means that it has no route. Requests already
// assigned to an instance are unaffected.
func (q *Queue) SetRules(r *Rules) []Command {
	q.resetCommands()
	q.rules = r
	q.updateSelectable()
	for w := q.waiting.head; w != nil; {
		next := w.next
		if r == nil || !r.Admits(w.Tag) {
			q.waiting.remove(w)
			q.appendCommand(Command{Verb: Displace, Request: w})
		}
		w = next
	}
	return q.dispatch()
}

// Arrive submits a new request. It is assigned to an instance, queued, rejected, or handed back
// because the route table no longer sends it to this queue.
func (q *Queue) Arrive(r *Request, now time.Duration) []Command {
	return q.enqueue(r, now, false)
}

// Rejoin resubmits a request that is being retried or was moved by a route change. It keeps its
// position by arrival time and is exempt from the queue limit.
func (q *Queue) Rejoin(r *Request, now time.Duration) []Command {
	return q.enqueue(r, now, true)
}

func (q *Queue) enqueue(r *Request, now time.Duration, retry bool) []Command {
	q.resetCommands()
	switch {
	case q.rules == nil || !q.rules.Admits(r.Tag):
		return q.appendCommand(Command{Verb: Displace, Request: r})
	case now >= r.Deadline:
		return q.appendCommand(Command{Verb: Reject, Reason: DeadlineExceeded, Request: r})
	case q.free > 0 && q.waiting.n == 0:
		q.grant(r)
		return q.out
	case !retry && q.waiting.n >= q.rules.MaxWaiting:
		return q.appendCommand(Command{Verb: Reject, Reason: Full, Request: r})
	}
	q.waiting.insert(r)
	return q.dispatch()
}

// Leave removes a canceled request and reports whether it was still queued.
func (q *Queue) Leave(r *Request) (bool, []Command) {
	q.resetCommands()
	if !r.waiting {
		return false, nil
	}
	q.waiting.remove(r)
	return true, q.dispatch()
}

// Expire rejects a request whose deadline has passed, if it still waits.
func (q *Queue) Expire(r *Request, now time.Duration) []Command {
	q.resetCommands()
	if !r.waiting || now < r.Deadline {
		return nil
	}
	q.waiting.remove(r)
	q.appendCommand(Command{Verb: Reject, Reason: DeadlineExceeded, Request: r})
	return q.dispatch()
}

// Release frees the capacity that one request held on in. The request must be done with its
// connection.
func (q *Queue) Release(in *Instance) []Command {
	q.resetCommands()
	in.inUse--
	switch {
	case in.state == Gone:
		return nil
	case in.state != Live:
		in.owned--
		q.appendCommand(Command{Verb: Return, Instance: in, N: 1})
	case in.owed > 0:
		in.owed--
		in.owned--
		q.appendCommand(Command{Verb: Return, Instance: in, N: 1})
	case in.selectable:
		q.free++
		if q.waiting.n == 0 {
			return nil
		}
	}
	return q.dispatch()
}

func (q *Queue) resetCommands() { q.out = q.out[:0] }

func (q *Queue) appendCommand(c Command) []Command {
	q.out = append(q.out, c)
	return q.out
}

// dispatch assigns queued requests, in order, to instances with spare capacity. It also reports
// significant changes in the queue's length.
func (q *Queue) dispatch() []Command {
	for q.free > 0 && q.waiting.n > 0 {
		r := q.waiting.head
		q.waiting.remove(r)
		q.grant(r)
	}
	if n := q.waiting.n; n != q.reportedDemand && (n == 0 || q.reportedDemand == 0 || n >= 2*q.reportedDemand || 2*n <= q.reportedDemand) {
		q.reportedDemand = n
		q.appendCommand(Command{Verb: Demand, N: n})
	}
	return q.out
}

// grant assigns r to an instance. At least one selectable instance must have spare capacity.
func (q *Queue) grant(r *Request) {
	in := q.pick(r.Avoid)
	in.inUse++
	q.free--
	q.appendCommand(Command{Verb: Grant, Request: r, Instance: in, Rules: q.rules})
}
