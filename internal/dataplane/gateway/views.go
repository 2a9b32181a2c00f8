package gateway

import (
	"maps"
	"slices"
	"time"

	"github.com/fairlead-platform/fairlead/internal/dataplane/gateway/dispatch"
	"github.com/fairlead-platform/fairlead/view"
)

// applyView updates a service's instance health and weights. Once it returns, no request is
// dispatched using an older view.
func (rt *requestRouter) applyView(v *view.Service) {
	rt.mu.Lock()
	defer rt.mu.Unlock()
	rt.views[v.Name] = v
	rt.setFailover(v.Name, v.Failover)
	for k, gq := range rt.queues {
		if k.Service == v.Name {
			gq.view.Store(v)
			gq.mu.Lock()
			gq.executeLocked(gq.q.SetStatuses(dispatch.EndpointStatuses(v, k.Group, rt.zone)), nil)
			if gq.viewConcurrency > 0 {
				rt.syncViewBackendsLocked(gq)
			}
			gq.mu.Unlock()
		}
	}
}

// subscribeLocked subscribes to the views of the live services in ix, and drops all other views.
func (rt *requestRouter) subscribeLocked(ix *routeIndex) {
	if rt.viewSource == nil {
		return
	}
	names := make([]string, 0, len(ix.services))
	for name, s := range ix.services {
		if !s.deleted {
			names = append(names, name)
		}
	}
	slices.Sort(names)
	if rt.subscribed != nil && slices.Equal(names, rt.subscribed) {
		return
	}
	rt.subscribed = names
	rt.viewSource.SetSubscriptions(names)
	for name := range rt.views {
		if _, found := slices.BinarySearch(names, name); !found {
			delete(rt.views, name)
			rt.setFailover(name, view.Failover{})
		}
	}
}

// failOpen lets each queue use unhealthy instances if it has waited too long for a healthy one.
func (rt *requestRouter) failOpen(uptime time.Duration) {
	rt.mu.Lock()
	queues := slices.Collect(maps.Values(rt.queues))
	rt.mu.Unlock()
	for _, gq := range queues {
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
