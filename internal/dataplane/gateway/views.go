package gateway

import (
	"maps"
	"slices"
	"time"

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

// setSubscriptionsLocked subscribes to the services of the first table, and drops other cached views.
func (rt *requestRouter) setSubscriptionsLocked(services []string) {
	if rt.viewSource == nil {
		return
	}
	rt.viewSource.SetSubscriptions(services)
	for name := range rt.views {
		if rt.index.liveService(name) == nil {
			rt.dropViewLocked(name)
		}
	}
}

func (rt *requestRouter) editSubscriptionsLocked(added, removed []string) {
	if rt.viewSource == nil {
		return
	}
	if len(added) > 0 {
		rt.viewSource.Subscribe(added...)
	}
	if len(removed) > 0 {
		rt.viewSource.Unsubscribe(removed...)
	}
	for _, name := range removed {
		rt.dropViewLocked(name)
	}
}

func (rt *requestRouter) dropViewLocked(service string) {
	delete(rt.views, service)
	rt.setFailover(service, view.Failover{})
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
