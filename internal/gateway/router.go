package gateway

import (
	"cmp"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/gateway/dispatch"
	"github.com/fairlead-platform/fairlead/internal/gateway/upstream"
	"github.com/fairlead-platform/fairlead/internal/schema/naming"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/internal/stream/outlier"
	"github.com/fairlead-platform/fairlead/internal/stream/retrypolicy"
	"github.com/fairlead-platform/fairlead/view"
)

// requestRouter owns the request queues and updates them as the route table, views and hosts change.
// The lock order is host.mu, requestRouter.mu, groupQueue.mu, outbox.mu. The locks of index, active
// and demand come last.
type requestRouter struct {
	mu             sync.Mutex
	queues         map[string][]*groupQueue   // keyed by service name
	queueList      []*groupQueue              // immutable result of allQueues; nil after a change
	backends       map[string]*backend        // those that hosts offer, keyed by instance ID
	byAddress      map[string]*backend        // the latest of those at each address
	viewBackends   map[*backend]struct{}      // those from views; an ID occurs twice while its group changes
	unready        map[*backend]struct{}      // those that their hosts report as unready
	exited         map[string][]string        // by service, the IDs in its view whose hosts have reported their exit
	finalOutcomes  []*pb.InstanceOutcomes     // from instances removed since the last flush
	hosts          map[string]*host           // keyed by host name
	hostNames      []string                   // immutable result of ConnectedHosts; nil after a change
	views          map[string]*view.Service   // keyed by service name
	holds          map[string]routing.Route   // what the queues follow, for each service with a held route
	standbys       map[string]*standbyService // keyed by service name
	disconnected   bool                       // from the control plane, as of the last call to avoidUnready
	viewSource     Views
	zone           string              // preferred zone, if any
	handshaker     upstream.Handshaker // may be nil
	start          time.Time           // origin of the queues' monotonic clock
	setFailover    func(service string, f view.Failover)
	instanceReport instanceReport
	onRefused      func(service, instance string)
	rehearse       func(*service)

	table    atomic.Pointer[appliedTable] // nil until there is one
	index    *routeIndex
	active   activeBackends
	demand   demandReports
	outboxes atomic.Pointer[[]*outbox] // of the connected hosts; copy-on-write

	newQueue func() *dispatch.Queue // replaced in tests
}

// appliedTable is a route table that all queues follow.
type appliedTable struct {
	*routing.Table
	number      uint64 // counts the tables that this process has applied
	versionText string
}

// groupQueue is one request group's dispatch queue, with the lock that guards it.
type groupQueue struct {
	key dispatch.Key
	mu  sync.Mutex
	q   *dispatch.Queue
	// rulesTable is the number of the table that last set q's rules. It is guarded by mu.
	rulesTable uint64
	// unsettled lists the instances from the view that refused a connection or are no longer listed.
	// It is guarded by mu.
	unsettled map[*backend]struct{}
	// responses counts the responses started by any instance in the group.
	responses atomic.Uint64
	// retries is the group's budget, and refilledAt the value of responses when that was last refilled.
	retries    *retrypolicy.Budget
	refilledAt atomic.Uint64
	// spilled counts the attempts that went to another source for want of a healthy instance.
	spilled atomic.Uint64
	// detector penalizes the group's slow and failing instances.
	detector outlier.Detector
	// concurrency measures the demand for the group, for autoscaling.
	concurrency concurrencyMeter
	// view is the latest view of the service, or nil.
	view   atomic.Pointer[view.Service]
	router *requestRouter
	// mtls is for the instances that serve mutual TLS, and gatewayMTLS for such activators. They are immutable.
	mtls, gatewayMTLS upstream.MTLS
	// viewConcurrency is the route's ViewConcurrency, or zero if hosts serve the group. It is guarded by
	// requestRouter.mu.
	viewConcurrency int
	// hostless is set while the group uses the view's instances, because their hosts' processes seem to be down. The
	// next offer of an instance ends that. It is guarded by requestRouter.mu.
	hostless bool
	// endpoints is the part of view that concerns the group. It is guarded by requestRouter.mu.
	endpoints []view.Endpoint
}

// backend is the gateway's state for one instance.
type backend struct {
	// usage is nil until the queue first assigns a request to the instance. It is set under queue.mu.
	*usage
	inst     *dispatch.Instance
	queue    *groupQueue
	host     *host          // nil if the instance comes from the service's view
	address  string         // as in the offer or the view
	origin   string         // see view.Endpoint.Origin
	protocol view.Protocol  // from the revision's template; may be empty
	mtls     *upstream.MTLS // nil for plaintext; guarded by queue.mu
	// unreachableUntil is the uptime until which other sources and regions are preferred to the instance, or zero.
	unreachableUntil atomic.Int64
}

// usage is the part of a backend that only requests need. In a large region, most instances may get none.
type usage struct {
	pool     *upstream.Pool
	outcomes outcomeCounters
	activity activity
	stall    stallTracker
	waits    outlier.Waits

	openEnded openEnded
}

// useLocked creates b.usage if necessary. The caller holds b.queue.mu.
func (b *backend) useLocked() {
	if b.usage == nil {
		b.usage = &usage{pool: upstream.NewEndpointPool(b.address, b.origin)}
		b.pool.SetMTLS(b.mtls)
	}
}

// currentProtocol returns the protocol of the instance's revision, or else that of its service.
func (b *backend) currentProtocol() view.Protocol {
	return cmp.Or(b.protocol, b.queue.attributes().ProtocolOf(b.inst.Revision))
}

// queueEntry is a request submitted to a queue, and the queue's decision on it.
type queueEntry struct {
	dispatch.Request
	ready    chan struct{} // capacity 1; signals the decision to a queued request
	decision dispatch.Verb
	reason   dispatch.Reason
	inst     *dispatch.Instance
	table    string // version of the route table under which inst was assigned
}

func newRequestRouter(views Views, zone string) *requestRouter {
	rt := &requestRouter{
		newQueue: dispatch.NewQueue, setFailover: func(string, view.Failover) {},
		index: newRouteIndex(), demand: demandReports{wake: make(chan struct{}, 1)},
		queues: map[string][]*groupQueue{}, backends: map[string]*backend{}, byAddress: map[string]*backend{},
		viewBackends: map[*backend]struct{}{},
		unready:      map[*backend]struct{}{}, exited: map[string][]string{}, standbys: map[string]*standbyService{},
		hosts: map[string]*host{}, views: map[string]*view.Service{}, viewSource: views, zone: zone,
		holds: map[string]routing.Route{}, active: activeBackends{members: map[*backend]struct{}{}},
	}
	rt.onRefused = func(service, instance string) { views.ReportRefused(service, instance) }
	rt.outboxes.Store(new([]*outbox))
	return rt
}

// applyTable installs a route table. Once it returns, no request is dispatched under an older one.
func (rt *requestRouter) applyTable(t *routing.Table) {
	rt.mu.Lock()
	defer rt.mu.Unlock()
	rt.applyTableLocked(t)
}

// applyInitialTable installs t unless a table has already been applied.
func (rt *requestRouter) applyInitialTable(t *routing.Table) {
	rt.mu.Lock()
	defer rt.mu.Unlock()
	if rt.table.Load() == nil {
		rt.applyTableLocked(t)
	}
}

// applyTableLocked updates only the services whose routes differ from the previous table.
func (rt *requestRouter) applyTableLocked(t *routing.Table) {
	if t == nil {
		return
	}
	var previous appliedTable
	if p := rt.table.Load(); p != nil {
		previous = *p
	}
	next := &appliedTable{Table: t, number: previous.number + 1, versionText: t.Version.String()}
	changed, dropped := t.Diff(previous.Table)
	var services []*service
	var added, removed []string // services that become live, or cease to be
	for _, r := range changed {
		if r.Rules != "" {
			continue
		}
		switch wasLive := rt.index.liveService(r.Service) != nil; {
		case !wasLive && !r.Deleted:
			added = append(added, r.Service)
		case wasLive && r.Deleted:
			removed = append(removed, r.Service)
		}
		if delete(rt.holds, r.Service); r.Held() {
			rt.holds[r.Service] = r
		}
		services = append(services, rt.applyRouteLocked(next, r))
	}
	for _, name := range dropped {
		if rt.index.liveService(name) != nil {
			removed = append(removed, name)
		}
		delete(rt.holds, name)
		rt.applyRouteLocked(next, routing.Route{Service: name, Deleted: true})
	}
	rt.index.update(services, dropped, rt.index.rules.with(previous.Table, changed, dropped))
	rt.table.Store(next)
	rt.updateSubscriptionsLocked(previous.Table == nil, added, removed)
}

// applyRouteLocked makes a service's queues follow r and its view, and returns the service for the index.
// It deletes the queues that are left without a route, requests or instances. A request that still refers
// to one is routed again.
func (rt *requestRouter) applyRouteLocked(t *appliedTable, r routing.Route) *service {
	v := rt.views[r.Service]
	bypassed := bypassedGroups(r, v)
	effective := effectiveRoute(r.WithoutShares(bypassed), v)
	s, rules := newService(r, effective.Splits, v), dispatch.RulesByGroup(t.Version, effective)
	previous := rt.index.liveService(r.Service)
	s.bypassed, s.trial = bypassed, newTrial(s, previous)
	s.inherit(previous)
	for _, split := range s.splits {
		s.queues = append(s.queues, rt.ensureQueueLocked(dispatch.Key{Service: r.Service, Group: split.Group}))
	}
	for _, gq := range slices.Clone(rt.queues[r.Service]) {
		limit := r.ViewConcurrency
		if own := rules[gq.key.Group]; own == nil || !own.FromView || own.Hold {
			limit = 0
		}
		gq.mu.Lock()
		gq.rulesTable = t.number
		gq.executeLocked(gq.q.SetRules(rules[gq.key.Group]), nil)
		if rt.followViewLocked(gq); limit > 0 || gq.viewConcurrency > 0 {
			gq.viewConcurrency = limit
			rt.syncViewBackendsLocked(gq)
		}
		rt.deleteIfIdleLocked(gq)
		gq.mu.Unlock()
	}
	if rt.rehearse != nil && s.needsRehearsal(previous) {
		s.trial.BeginRehearsal()
		go rt.rehearse(s)
	}
	return s
}

// tableVersionLocked returns the version of the newest table that contains the queue's rules, or "" if
// rules is nil. While a table is being applied, the rules can be ahead of the router.
func (gq *groupQueue) tableVersionLocked(rules *dispatch.Rules) string {
	if rules == nil {
		return ""
	}
	if t := gq.router.table.Load(); t != nil && t.number >= gq.rulesTable {
		return t.versionText
	}
	return rules.VersionText
}

// awaitTableUpdate waits for any route table update in progress.
func (rt *requestRouter) awaitTableUpdate() {
	rt.mu.Lock()
	defer rt.mu.Unlock()
}

func (rt *requestRouter) ensureQueueLocked(k dispatch.Key) *groupQueue {
	for _, gq := range rt.queues[k.Service] {
		if gq.key == k {
			return gq
		}
	}
	gq := &groupQueue{key: k, q: rt.newQueue(), router: rt, mtls: upstream.MTLS{Service: k.Service, Handshaker: rt.handshaker}}
	gq.unsettled, gq.gatewayMTLS = map[*backend]struct{}{}, upstream.MTLS{Service: naming.InternalHost(k.Service), Handshaker: rt.handshaker}
	gq.retries = retrypolicy.NewBudget(retrypolicy.BudgetRatio, retrypolicy.BudgetMinPerSecond)
	rt.followViewLocked(gq) // nothing else has the queue yet
	rt.queues[k.Service], rt.queueList = append(rt.queues[k.Service], gq), nil
	return gq
}

// deleteIfIdleLocked deletes a queue that has no route, requests or instances. The caller holds rt.mu
// and gq.mu.
func (rt *requestRouter) deleteIfIdleLocked(gq *groupQueue) {
	if !gq.q.Idle() || len(gq.unsettled) > 0 {
		return
	}
	rest := slices.DeleteFunc(rt.queues[gq.key.Service], func(other *groupQueue) bool { return other == gq })
	if rt.queues[gq.key.Service], rt.queueList = rest, nil; len(rest) == 0 {
		delete(rt.queues, gq.key.Service)
	}
}

// allBackendsLocked yields every instance.
func (rt *requestRouter) allBackendsLocked(yield func(*backend) bool) {
	for _, b := range rt.backends {
		if !yield(b) {
			return
		}
	}
	maps.Keys(rt.viewBackends)(yield)
}

// allQueues returns every queue, in no order. The result must not be modified.
func (rt *requestRouter) allQueues() []*groupQueue {
	rt.mu.Lock()
	defer rt.mu.Unlock()
	return rt.allQueuesLocked()
}

func (rt *requestRouter) allQueuesLocked() []*groupQueue {
	if rt.queueList == nil {
		for _, queues := range rt.queues {
			rt.queueList = append(rt.queueList, queues...)
		}
	}
	return rt.queueList
}

// Waiting returns the number of queued requests for each service that has any.
func (g *Gateway) Waiting() map[string]int {
	out := map[string]int{}
	for _, gq := range g.router.allQueues() {
		gq.mu.Lock()
		if n := gq.q.Waiting(); n > 0 {
			out[gq.key.Service] += n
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
			if c.Verb == dispatch.Grant {
				c.Instance.UserData.(*backend).useLocked()
			}
			t := c.Request.UserData.(*queueEntry)
			t.decision, t.reason, t.inst, t.table = c.Verb, c.Reason, c.Instance, gq.tableVersionLocked(c.Rules)
			if t == ownEntry {
				decided = true // the caller is not waiting on t.ready
			} else {
				t.ready <- struct{}{}
			}
		case dispatch.ReportDemand:
			gq.router.demand.set(gq.key.Group, c.N)
		case dispatch.Close: // done by removeInstance, outside the lock
		default:
			if h := c.Instance.UserData.(*backend).host; h != nil {
				h.send(c.Verb, c.Instance.ID, c.N)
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
	b.queue.router.onRefused(b.queue.key.Service, b.inst.ID)
	b.queue.mu.Lock()
	b.queue.executeLocked(b.queue.q.ReleaseRefused(b.inst), nil)
	if b.host == nil {
		b.queue.unsettled[b] = struct{}{}
	}
	b.queue.mu.Unlock()
}

// updateHolds releases the held routes that no leader can end, because the gateway or the host of a live
// instance has none, and holds them again afterwards. It must be called periodically, because a released
// route follows the instances that are running.
func (rt *requestRouter) updateHolds(hasLeader bool) {
	rt.mu.Lock()
	defer rt.mu.Unlock()
	t := rt.table.Load()
	for name, applied := range rt.holds {
		// A disconnected host (nil outbox) cannot say whether it has a leader, so the route stays as it is: its
		// instances count as unattended only if the route is already released.
		unattended := func(inst *dispatch.Instance) bool {
			h := inst.UserData.(*backend).host
			return !hasLeader || h != nil && (h.lostLeader.Load() || h.outbox.Load() == nil && !applied.Held())
		}
		r, _ := t.Route(name)
		found := false
		released := r.Released(func(revision string, s routing.Split) string {
			group := rt.liveGroupLocked(name, revision, s, unattended)
			found = found || group != ""
			return group
		})
		if found || !hasLeader {
			r = released
		}
		if !routing.SameRouting(r, applied) {
			rt.holds[name] = r
			rt.index.update([]*service{rt.applyRouteLocked(t, r)}, nil, nil)
		}
	}
}

// liveGroupLocked returns the request group with a matching live instance of the revision that s allows, or "".
func (rt *requestRouter) liveGroupLocked(service, revision string, s routing.Split, match func(*dispatch.Instance) bool) string {
	for _, gq := range rt.queues[service] {
		gq.mu.Lock()
		live := gq.q.HasLive(revision, s, match)
		gq.mu.Unlock()
		if live {
			return gq.key.Group
		}
	}
	return ""
}
