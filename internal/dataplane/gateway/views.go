package gateway

import (
	"maps"
	"slices"
	"time"

	"github.com/fairlead-platform/fairlead/internal/dataplane/gateway/dispatch"
	"github.com/fairlead-platform/fairlead/view"
)

// applyView updates a service's instance health and weights from endpoint list v. Once it returns, no
// request is dispatched using an older list.
func (rt *router) applyView(v *view.Service) {
	rt.mu.Lock()
	defer rt.mu.Unlock()
	rt.views[v.Name] = v
	for k, sh := range rt.shards {
		if k.Service == v.Name {
			sh.view.Store(v)
			sh.mu.Lock()
			sh.execute(sh.q.SetStatuses(dispatch.EndpointStatuses(v, k.Group, rt.zone)), nil)
			sh.mu.Unlock()
		}
	}
}

// subscribeLocked subscribes to the endpoints of ix's live services, and drops all others.
func (rt *router) subscribeLocked(ix *index) {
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
		}
	}
}

// failOpen lets each queue use unhealthy instances if it has waited too long for a healthy one.
func (rt *router) failOpen(now time.Duration) {
	rt.mu.Lock()
	shards := slices.Collect(maps.Values(rt.shards))
	rt.mu.Unlock()
	for _, sh := range shards {
		sh.mu.Lock()
		sh.execute(sh.q.FailOpen(now), nil)
		sh.mu.Unlock()
	}
}

func (rt *router) currentViews() []*view.Service {
	rt.mu.Lock()
	defer rt.mu.Unlock()
	return slices.Collect(maps.Values(rt.views))
}
