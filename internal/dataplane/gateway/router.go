package gateway

import (
	"cmp"
	"sync"
	"sync/atomic"
	"time"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/dataplane/gateway/dispatch"
	"github.com/fairlead-platform/fairlead/internal/dataplane/gateway/upstream"
	"github.com/fairlead-platform/fairlead/internal/dataplane/outlier"
	"github.com/fairlead-platform/fairlead/internal/model/routetable"
	"github.com/fairlead-platform/fairlead/view"
)

// requestRouter owns the request queues and updates them as the route table, views and hosts change.
// The lock order is host.mu, requestRouter.mu, groupQueue.mu, outbox.mu.
type requestRouter struct {
	mu            sync.Mutex
	queues        map[dispatch.Key]*groupQueue
	backends      map[string]*backend      // keyed by instance ID
	finalOutcomes []*pb.InstanceOutcomes   // from instances removed since the last flush
	hosts         map[string]*host         // keyed by host name
	views         map[string]*view.Service // keyed by service name
	subscribed    []string                 // sorted service names
	viewSource    Views                    // may be nil
	zone          string                   // preferred zone, if any
	handshaker    upstream.Handshaker      // may be nil
	start         time.Time                // origin of the queues' monotonic clock
	setFailover   func(service string, f view.Failover)

	index    atomic.Pointer[routeIndex]
	outboxes atomic.Pointer[[]*outbox] // of the connected hosts; copy-on-write

	newQueue func() *dispatch.Queue // replaced in tests
}

// groupQueue is one request group's dispatch queue, with the lock that guards it.
type groupQueue struct {
	key dispatch.Key
	mu  sync.Mutex
	q   *dispatch.Queue
	// responses counts the responses started by any instance in the group.
	responses atomic.Uint64
	// detector penalizes the group's slow and failing instances.
	detector outlier.Detector
	// concurrency measures the demand for the group, for autoscaling.
	concurrency concurrencyMeter
	// view is the latest view of the service, or nil.
	view   atomic.Pointer[view.Service]
	router *requestRouter
	mtls   upstream.MTLS // for the instances that serve mutual TLS; immutable
	// viewConcurrency is the route's ViewConcurrency. It is guarded by requestRouter.mu.
	viewConcurrency int
}

// backend is the gateway's state for one instance.
type backend struct {
	inst     *dispatch.Instance
	queue    *groupQueue
	pool     *upstream.Pool
	host     *host         // nil if the instance comes from the service's view
	protocol view.Protocol // from the revision's template; may be empty
	outcomes outcomeCounters
	stall    stallTracker
	waits    outlier.Waits
	// unreachableUntil is the uptime until which other regions are preferred to the instance, or zero.
	unreachableUntil atomic.Int64
}

// currentProtocol returns the protocol of the instance's revision, or else that of its service.
func (b *backend) currentProtocol() view.Protocol {
	if v := b.queue.view.Load(); v != nil {
		return cmp.Or(b.protocol, v.Protocol, view.HTTP)
	}
	return cmp.Or(b.protocol, view.HTTP)
}

// queueEntry is a request submitted to a queue, and the queue's decision on it.
type queueEntry struct {
	dispatch.Request
	ready    chan struct{} // capacity 1; signals the decision to a queued request
	decision dispatch.Verb
	reason   dispatch.Reason
	inst     *dispatch.Instance
	rules    *dispatch.Rules
}

func newRequestRouter(views Views, zone string) *requestRouter {
	rt := &requestRouter{
		newQueue: dispatch.NewQueue, setFailover: func(string, view.Failover) {},
		queues: map[dispatch.Key]*groupQueue{}, backends: map[string]*backend{},
		hosts: map[string]*host{}, views: map[string]*view.Service{}, viewSource: views, zone: zone,
	}
	rt.outboxes.Store(new([]*outbox))
	return rt
}

// applyTable installs a route table. Once it returns, no request is dispatched under an older one.
func (rt *requestRouter) applyTable(t *routetable.Table) {
	rt.mu.Lock()
	defer rt.mu.Unlock()
	rt.applyTableLocked(t)
}

// applyInitialTable installs t unless a table has already been applied.
func (rt *requestRouter) applyInitialTable(t *routetable.Table) {
	rt.mu.Lock()
	defer rt.mu.Unlock()
	if rt.index.Load() == nil {
		rt.applyTableLocked(t)
	}
}

func (rt *requestRouter) applyTableLocked(t *routetable.Table) {
	if t == nil {
		return
	}
	rules, limits := map[*groupQueue]*dispatch.Rules{}, map[*groupQueue]int{}
	ix := buildIndex(t, func(r routetable.Route) *service {
		s := &service{
			name: r.Service, deleted: r.Deleted, visibility: r.Visibility, splits: r.Splits, limits: r.Limits,
			chooser: dispatch.NewSplitChooser(r.Splits),
		}
		groupRules := dispatch.RulesByGroup(t.Version, r)
		for _, sp := range r.Splits {
			gq := rt.ensureQueueLocked(dispatch.Key{Service: r.Service, Group: sp.Group})
			s.queues = append(s.queues, gq)
			rules[gq], limits[gq] = groupRules[sp.Group], r.ViewConcurrency
		}
		return s
	})
	for _, gq := range rt.queues {
		gq.mu.Lock()
		gq.executeLocked(gq.q.SetRules(rules[gq]), nil)
		if n := limits[gq]; n != gq.viewConcurrency {
			gq.viewConcurrency = n
			rt.syncViewBackendsLocked(gq)
		}
		gq.mu.Unlock()
	}
	rt.index.Store(ix)
	rt.pruneLocked()
	rt.subscribeLocked(ix)
}

// awaitTableUpdate waits for any route table update in progress.
func (rt *requestRouter) awaitTableUpdate() {
	rt.mu.Lock()
	defer rt.mu.Unlock()
}

func (rt *requestRouter) ensureQueueLocked(k dispatch.Key) *groupQueue {
	gq := rt.queues[k]
	if gq == nil {
		gq = &groupQueue{key: k, q: rt.newQueue(), router: rt, mtls: upstream.MTLS{Service: k.Service, Handshaker: rt.handshaker}}
		gq.q.SetStatuses(dispatch.EndpointStatuses(rt.views[k.Service], k.Group, rt.zone))
		gq.view.Store(rt.views[k.Service])
		rt.queues[k] = gq
	}
	return gq
}

// pruneLocked deletes the queues that have no route, requests or instances. A request that still
// refers to a deleted queue is routed again.
func (rt *requestRouter) pruneLocked() {
	for k, gq := range rt.queues {
		gq.mu.Lock()
		if gq.q.Idle() {
			delete(rt.queues, k)
		}
		gq.mu.Unlock()
	}
}

func (rt *requestRouter) queuedRequestsByService() map[string]int {
	rt.mu.Lock()
	defer rt.mu.Unlock()
	out := map[string]int{}
	for k, gq := range rt.queues {
		gq.mu.Lock()
		if n := gq.q.Waiting(); n > 0 {
			out[k.Service] += n
		}
		gq.mu.Unlock()
	}
	return out
}

// executeLocked carries out the queue's commands, waking requests and notifying hosts. It reports
// whether a command assigned, rejected or rerouted ownEntry, the caller's request, which may be nil.
func (gq *groupQueue) executeLocked(commands []dispatch.Command, ownEntry *queueEntry) (decided bool) {
	for i := range commands {
		c := &commands[i]
		switch c.Verb {
		case dispatch.Grant, dispatch.Reject, dispatch.Reroute:
			t := c.Request.UserData.(*queueEntry)
			t.decision, t.reason, t.inst, t.rules = c.Verb, c.Reason, c.Instance, c.Rules
			if t == ownEntry {
				decided = true // the caller is not waiting on t.ready
			} else {
				t.ready <- struct{}{}
			}
		case dispatch.ReportDemand:
			gq.router.broadcastDemand(gq.key.Group, c.N)
		case dispatch.Close: // done by removeInstance, outside the lock
		default:
			if h := c.Instance.UserData.(*backend).host; h != nil {
				h.send(c)
			}
		}
	}
	return decided
}

// enqueue submits a request and reports whether it was immediately assigned, rejected or rerouted.
// Otherwise the caller must wait on t.ready. A full queue rejects all requests except retries.
func (gq *groupQueue) enqueue(t *queueEntry, uptime time.Duration, retry bool) (decided bool) {
	gq.mu.Lock()
	defer gq.mu.Unlock()
	if retry {
		decided = gq.executeLocked(gq.q.Resubmit(&t.Request, uptime), t)
	} else {
		decided = gq.executeLocked(gq.q.Submit(&t.Request, uptime), t)
	}
	if !decided {
		t.ready = make(chan struct{}, 1)
	}
	return decided
}

// cancel removes a request from the queue. It returns false if the request was no longer waiting.
func (gq *groupQueue) cancel(t *queueEntry) bool {
	gq.mu.Lock()
	defer gq.mu.Unlock()
	waited, cs := gq.q.Cancel(&t.Request)
	gq.executeLocked(cs, nil)
	return waited
}

// expire rejects a request that is still queued after its deadline, and reports whether it did.
func (gq *groupQueue) expire(t *queueEntry, uptime time.Duration) bool {
	gq.mu.Lock()
	defer gq.mu.Unlock()
	return gq.executeLocked(gq.q.Expire(&t.Request, uptime), t)
}

// releaseCredit frees the credit that a finished attempt held on this instance.
func (b *backend) releaseCredit() {
	b.queue.mu.Lock()
	b.queue.executeLocked(b.queue.q.Release(b.inst), nil)
	b.queue.mu.Unlock()
}

// releaseRefused ends an attempt whose connection was refused, and suspends the instance.
func (b *backend) releaseRefused() {
	b.queue.mu.Lock()
	b.queue.executeLocked(b.queue.q.ReleaseRefused(b.inst), nil)
	b.queue.mu.Unlock()
}
