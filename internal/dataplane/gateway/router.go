package gateway

import (
	"sync"
	"sync/atomic"
	"time"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/dataplane/gateway/dispatch"
	"github.com/fairlead-platform/fairlead/internal/model/routetable"
	"github.com/fairlead-platform/fairlead/view"
)

// router connects the dispatch queues to routes, views and hosts. The lock order is host.mu,
// router.mu, shard.mu, outbox.mu.
type router struct {
	mu            sync.Mutex
	shards        map[dispatch.Key]*shard
	backends      map[string]*backend      // keyed by instance ID
	finalOutcomes []*pb.InstanceOutcomes   // from instances removed since the last flush
	hosts         map[string]*host         // keyed by host name
	views         map[string]*view.Service // keyed by service name
	subscribed    []string                 // sorted service names
	viewSource    Views                    // may be nil
	zone          string                   // preferred zone, if any

	index atomic.Pointer[index]
	boxes atomic.Pointer[[]*outbox] // of the connected hosts; copy-on-write
	meter func(service string) *meter

	newQueue func() *dispatch.Queue // replaced in tests
}

// shard holds the request queue for one group of instances (by default, a revision) and its lock.
type shard struct {
	key dispatch.Key
	mu  sync.Mutex
	q   *dispatch.Queue
	// responses counts the responses started by any instance in the group.
	responses atomic.Uint64
	// view is the latest view of the service, or nil.
	view   atomic.Pointer[view.Service]
	router *router
}

// backend is the gateway's state for one instance.
type backend struct {
	inst     *dispatch.Instance
	shard    *shard
	pool     *pool
	host     *host
	outcomes outcomeCounters
	stall    stallTracker
}

// ticket is a request's queue entry and the queue's decision on it.
type ticket struct {
	dispatch.Request
	ready    chan struct{} // capacity 1; signals the decision to a queued request
	decision dispatch.Verb
	reason   dispatch.Reason
	inst     *dispatch.Instance
	rules    *dispatch.Rules
}

func newRouter(meter func(string) *meter, views Views, zone string) *router {
	rt := &router{
		newQueue: dispatch.NewQueue,
		shards:   map[dispatch.Key]*shard{}, backends: map[string]*backend{},
		hosts: map[string]*host{}, views: map[string]*view.Service{}, viewSource: views, zone: zone, meter: meter,
	}
	rt.boxes.Store(new([]*outbox))
	return rt
}

// apply installs a route table. Once it returns, no request is dispatched under an older one.
func (rt *router) apply(t *routetable.Table) {
	rt.mu.Lock()
	defer rt.mu.Unlock()
	rt.applyTableLocked(t)
}

// applyInitial installs t unless a table has already been applied.
func (rt *router) applyInitial(t *routetable.Table) {
	rt.mu.Lock()
	defer rt.mu.Unlock()
	if rt.index.Load() == nil {
		rt.applyTableLocked(t)
	}
}

func (rt *router) applyTableLocked(t *routetable.Table) {
	if t == nil {
		return
	}
	rules := map[*shard]*dispatch.Rules{}
	ix := buildIndex(t, func(r routetable.Route) *service {
		s := &service{
			name: r.Service, deleted: r.Deleted, splits: r.Splits, limits: r.Limits,
			chooser: dispatch.NewChooser(r.Splits), meter: rt.meter(r.Service),
		}
		groupRules := dispatch.RulesOf(t.Version, r)
		for _, sp := range r.Splits {
			sh := rt.ensureShardLocked(dispatch.Key{Service: r.Service, Group: sp.Group})
			s.shards = append(s.shards, sh)
			rules[sh] = groupRules[sp.Group]
		}
		return s
	})
	for _, sh := range rt.shards {
		sh.mu.Lock()
		sh.execute(sh.q.SetRules(rules[sh]), nil)
		sh.mu.Unlock()
	}
	rt.index.Store(ix)
	rt.pruneLocked()
	rt.subscribeLocked(ix)
}

// waitForUpdate waits for any route table update in progress.
func (rt *router) waitForUpdate() {
	rt.mu.Lock()
	defer rt.mu.Unlock()
}

func (rt *router) ensureShardLocked(k dispatch.Key) *shard {
	sh := rt.shards[k]
	if sh == nil {
		sh = &shard{key: k, q: rt.newQueue(), router: rt}
		sh.q.SetStatuses(dispatch.EndpointStatuses(rt.views[k.Service], k.Group, rt.zone))
		sh.view.Store(rt.views[k.Service])
		rt.shards[k] = sh
	}
	return sh
}

// pruneLocked deletes the queues that have no route, requests or instances. A request that still
// refers to a deleted queue is routed again.
func (rt *router) pruneLocked() {
	for k, sh := range rt.shards {
		sh.mu.Lock()
		if sh.q.Idle() {
			delete(rt.shards, k)
		}
		sh.mu.Unlock()
	}
}

// waiting returns the number of queued requests by service.
func (rt *router) waiting() map[string]int {
	rt.mu.Lock()
	defer rt.mu.Unlock()
	out := map[string]int{}
	for k, sh := range rt.shards {
		sh.mu.Lock()
		if n := sh.q.Waiting(); n > 0 {
			out[k.Service] += n
		}
		sh.mu.Unlock()
	}
	return out
}

// execute runs the queue's commands with sh.mu held, and wakes the requests that they assign, reject
// or reroute. self, the caller's own request or nil, is not woken: decided is true instead.
func (sh *shard) execute(cs []dispatch.Command, self *ticket) (decided bool) {
	for i := range cs {
		c := &cs[i]
		switch c.Verb {
		case dispatch.Grant, dispatch.Reject, dispatch.Displace:
			t := c.Request.Owner.(*ticket)
			t.decision, t.reason, t.inst, t.rules = c.Verb, c.Reason, c.Instance, c.Rules
			if t == self {
				decided = true
			} else {
				t.ready <- struct{}{}
			}
		case dispatch.Demand:
			sh.router.broadcastDemand(sh.key.Group, c.N)
		case dispatch.Close: // done by removeInstance, outside the lock
		default:
			c.Instance.Owner.(*backend).host.send(c)
		}
	}
	return decided
}

// enqueue submits a request, and returns false if it must wait. A retry ignores the queue limit.
func (sh *shard) enqueue(t *ticket, now time.Duration, retry bool) bool {
	sh.mu.Lock()
	defer sh.mu.Unlock()
	if retry {
		return sh.execute(sh.q.Rejoin(&t.Request, now), t)
	}
	return sh.execute(sh.q.Arrive(&t.Request, now), t)
}

// leave removes a request from the queue. It returns false if the request was no longer waiting.
func (sh *shard) leave(t *ticket) bool {
	sh.mu.Lock()
	defer sh.mu.Unlock()
	waited, cs := sh.q.Leave(&t.Request)
	sh.execute(cs, nil)
	return waited
}

// expire rejects a request that is still queued after its deadline, and reports whether it did.
func (sh *shard) expire(t *ticket, now time.Duration) bool {
	sh.mu.Lock()
	defer sh.mu.Unlock()
	return sh.execute(sh.q.Expire(&t.Request, now), t)
}

// release frees the capacity that a request held on this instance, once its attempt has finished.
func (b *backend) release() {
	b.shard.mu.Lock()
	b.shard.execute(b.shard.q.Release(b.inst), nil)
	b.shard.mu.Unlock()
}

// releaseRefused is like release, but also suspends the instance because it refused the connection.
func (b *backend) releaseRefused() {
	b.shard.mu.Lock()
	b.shard.execute(b.shard.q.Refused(b.inst), nil)
	b.shard.mu.Unlock()
	b.pool.closeIdle(0)
}
