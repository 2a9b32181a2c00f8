package gateway

import (
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/fairlead-platform/fairlead/internal/gateway/crossregion"
	"github.com/fairlead-platform/fairlead/internal/gateway/dispatch"
	"github.com/fairlead-platform/fairlead/internal/schema/federation"
	"github.com/fairlead-platform/fairlead/view"
)

// applyView updates a service's instance health, weights and sources' shares. Once it returns, no request is
// dispatched using an older view.
func (rt *requestRouter) applyView(v *view.Service) {
	rt.mu.Lock()
	defer rt.mu.Unlock()
	if rt.table.Load() != nil && rt.index.liveService(v.Name) == nil {
		return // it was on its way when the subscription ended
	}
	rt.views[v.Name] = v
	rt.setFailover(v.Name, v.Failover)
	s := rt.index.liveService(v.Name)
	if s != nil && (s.route.FromView() || !slices.Equal(s.aliases, v.Aliases) || !slices.Equal(s.bypassed, bypassedGroups(s.route, v))) {
		rt.index.update([]*service{rt.applyRouteLocked(rt.table.Load(), s.route)}, nil, nil)
		return
	}
	for _, gq := range rt.queues[v.Name] {
		gq.mu.Lock()
		rt.followViewLocked(gq)
		gq.mu.Unlock()
	}
}

// followViewLocked passes the service's view to a queue, unless it has it. The caller holds rt.mu and gq.mu.
func (rt *requestRouter) followViewLocked(gq *groupQueue) {
	if v := rt.views[gq.key.Service]; v != nil && gq.view.Swap(v) != v {
		part := groupView(v, gq.key.Group)
		gq.endpoints = part.Endpoints
		gq.executeLocked(gq.q.SetView(part, gq.key.Group, rt.zone), nil)
	}
}

// updateSubscriptionsLocked follows a change in the live services, and drops the views of the others. The
// first table replaces the cached subscriptions.
func (rt *requestRouter) updateSubscriptionsLocked(first bool, added, removed []string) {
	unused := removed
	if first {
		rt.viewSource.SetSubscriptions(added)
		unused = slices.Collect(maps.Keys(rt.views))
	} else if len(added) > 0 {
		rt.viewSource.Subscribe(added...)
	}
	if len(removed) > 0 {
		rt.viewSource.Unsubscribe(removed...)
	}
	for _, name := range unused {
		if rt.index.liveService(name) == nil {
			delete(rt.views, name)
			rt.setFailover(name, view.Failover{})
		}
	}
}

// failOpen lets each queue use unhealthy instances if it has waited too long for a healthy one.
func (rt *requestRouter) failOpen(uptime time.Duration) {
	for _, gq := range rt.allQueues() {
		gq.mu.Lock()
		gq.executeLocked(gq.q.FailOpen(uptime), nil)
		gq.mu.Unlock()
	}
}

func (rt *requestRouter) currentView(service string) *view.Service {
	rt.mu.Lock()
	defer rt.mu.Unlock()
	return rt.views[service]
}

func (rt *requestRouter) currentViews() []*view.Service {
	rt.mu.Lock()
	defer rt.mu.Unlock()
	return slices.Collect(maps.Values(rt.views))
}

// replacements caches the result of replacedInstances, which anonymous clients can ask for.
type replacements struct {
	mu      sync.Mutex
	at      time.Time
	digests []string
}

// replacedInstances returns [federation.GatewayReport.Replaced]. The result must not be modified.
func (rt *requestRouter) replacedInstances() []string {
	r := &rt.replacements
	r.mu.Lock()
	defer r.mu.Unlock()
	if time.Since(r.at) >= crossregion.ReplacedInterval {
		r.digests = nil
		for _, v := range rt.currentViews() {
			if v.Deployed && len(v.Failover.Gateways) > 0 {
				r.digests = append(r.digests, rt.replacedIn(v)...)
			}
		}
		slices.Sort(r.digests)
		r.at = time.Now()
	}
	return r.digests
}

// replacedIn returns the digests of v's endpoints at which nothing serves, if their revision serves at an address that v
// lacks. So a gateway that has yet to hear from the hosts reports none.
func (rt *requestRouter) replacedIn(v *view.Service) (digests []string) {
	type location struct{ revision, address string }
	live := map[location]bool{}
	rt.mu.Lock()
	for _, gq := range rt.queues[v.Name] {
		gq.mu.Lock()
		for _, inst := range gq.q.Instances() {
			if inst.State() == dispatch.Live {
				live[location{inst.Revision, inst.UserData.(*backend).address}] = true
			}
		}
		gq.mu.Unlock()
	}
	rt.mu.Unlock()
	unlisted, moved := maps.Clone(live), map[string]bool{}
	for _, e := range v.Endpoints {
		delete(unlisted, location{e.Revision, e.Address})
	}
	for l := range unlisted {
		moved[l.revision] = true
	}
	for _, e := range v.Endpoints {
		if moved[e.Revision] && e.InRotation() && !e.IsActivator() && !live[location{e.Revision, e.Address}] {
			digests = append(digests, federation.Digest(e.ID))
		}
	}
	return digests
}

// syncViewBackendsLocked makes the queue's instances match its part of the service's view, if it is
// dispatched from the view. Instances that are no longer listed finish their requests and are then
// removed. So do those whose group, revision or address has changed, which get a new backend. The caller
// holds rt.mu and gq.mu.
func (rt *requestRouter) syncViewBackendsLocked(gq *groupQueue) {
	var v view.Service
	if gq.viewConcurrency > 0 {
		v.Endpoints = gq.endpoints
	}
	for _, e := range v.Endpoints {
		var b *backend
		if inst := gq.q.Instance(e.ID); inst != nil {
			if b = inst.UserData.(*backend); b.host != nil {
				continue
			}
		}
		if b != nil && (b.inst.Revision != e.Revision || b.address != e.Address) {
			gq.executeLocked(gq.q.Remove(e.ID), nil)
			gq.unsettled[b], b = struct{}{}, nil
		}
		if b == nil {
			b = &backend{queue: gq, address: e.Address, origin: e.Origin()}
			b.inst = &dispatch.Instance{ID: e.ID, Revision: e.Revision, FromView: true, UserData: b}
			rt.viewBackends[b] = struct{}{}
			gq.q.Register(b.inst)
		}
		b.setMTLSLocked(e.MTLS, e.IsActivator())
	}
	gq.executeLocked(gq.q.SetLimit(gq.viewConcurrency, func(id string) bool {
		_, listed := v.Endpoint(id)
		if !listed {
			gq.unsettled[gq.q.Instance(id).UserData.(*backend)] = struct{}{}
		}
		return listed
	}), nil)
}

// maintainViewBackends does for instances from views what hosts do for theirs. It resumes those that
// refused a connection, and removes those that have drained.
func (rt *requestRouter) maintainViewBackends() {
	rt.mu.Lock()
	defer rt.mu.Unlock()
	for _, gq := range rt.allQueuesLocked() {
		for _, b := range rt.settleLocked(gq) {
			if rt.forgetBackendLocked(b); b.usage != nil {
				b.pool.Close()
			}
		}
	}
}

// settleLocked resumes gq's suspended instances, and returns those that have drained. The caller holds
// rt.mu but not gq.mu.
func (rt *requestRouter) settleLocked(gq *groupQueue) (drained []*backend) {
	gq.mu.Lock()
	defer gq.mu.Unlock()
	for b := range gq.unsettled {
		if b.inst.State() == dispatch.Refused {
			rt.syncViewBackendsLocked(gq)
			break
		}
	}
	for b := range gq.unsettled {
		if b.inst.State() >= dispatch.Terminating {
			if b.inst.InFlight()+b.inst.Upgrades() > 0 {
				continue
			}
			drained = append(drained, b)
		}
		delete(gq.unsettled, b)
	}
	return drained
}
