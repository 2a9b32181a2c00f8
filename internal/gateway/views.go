package gateway

import (
	"maps"
	"slices"
	"time"

	"github.com/fairlead-platform/fairlead/internal/gateway/dispatch"
	"github.com/fairlead-platform/fairlead/internal/gateway/upstream"
	"github.com/fairlead-platform/fairlead/view"
)

// applyView updates a service's instance health and weights. Once it returns, no request is
// dispatched using an older view.
func (rt *requestRouter) applyView(v *view.Service) {
	rt.mu.Lock()
	defer rt.mu.Unlock()
	if rt.table.Load() != nil && rt.index.liveService(v.Name) == nil {
		return // it was on its way when the subscription ended
	}
	rt.views[v.Name] = v
	rt.setFailover(v.Name, v.Failover)
	for _, gq := range rt.queues[v.Name] {
		gq.view.Store(v)
		gq.mu.Lock()
		gq.executeLocked(gq.q.SetView(v, gq.key.Group, rt.zone), nil)
		if gq.viewConcurrency > 0 {
			rt.syncViewBackendsLocked(gq)
		}
		gq.mu.Unlock()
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

func (rt *requestRouter) currentViews() []*view.Service {
	rt.mu.Lock()
	defer rt.mu.Unlock()
	return slices.Collect(maps.Values(rt.views))
}

// syncViewBackendsLocked makes the queue's instances match the service's view, if the route is
// dispatched from the view. Instances that are no longer listed finish their requests and are then
// removed. The caller holds rt.mu and gq.mu.
func (rt *requestRouter) syncViewBackendsLocked(gq *groupQueue) {
	v := gq.view.Load()
	if v == nil || gq.viewConcurrency == 0 {
		v = &view.Service{}
	}
	for _, e := range v.Endpoints {
		b := rt.backends[e.ID]
		if b == nil {
			b = &backend{queue: gq, pool: upstream.NewPool(e.Address)}
			b.inst = &dispatch.Instance{ID: e.ID, Revision: e.Revision, FromView: true, UserData: b}
			rt.backends[e.ID] = b
			gq.q.Register(b.inst)
		}
		if b.host == nil {
			b.setMTLS(e.MTLS)
		}
	}
	gq.executeLocked(gq.q.SetLimit(gq.viewConcurrency, func(id string) bool {
		_, listed := v.Endpoint(id)
		if !listed {
			gq.unsettled[rt.backends[id]] = struct{}{}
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
			rt.forgetBackendLocked(b)
			b.pool.Close()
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
		if b.inst.State() == dispatch.Terminating {
			if b.inst.InFlight()+b.inst.Upgrades() > 0 {
				continue
			}
			drained = append(drained, b)
		}
		delete(gq.unsettled, b)
	}
	return drained
}
