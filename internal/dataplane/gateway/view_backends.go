package gateway

import (
	"github.com/fairlead-platform/fairlead/internal/dataplane/gateway/dispatch"
	"github.com/fairlead-platform/fairlead/internal/dataplane/gateway/upstream"
	"github.com/fairlead-platform/fairlead/view"
)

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
		return listed
	}), nil)
}

// maintainViewBackends does for instances from views what hosts do for theirs. It resumes those that
// refused a connection, and removes those that have drained.
func (rt *requestRouter) maintainViewBackends() {
	rt.mu.Lock()
	defer rt.mu.Unlock()
	for _, b := range rt.backends {
		if b.host != nil {
			continue
		}
		b.queue.mu.Lock()
		if b.inst.State() == dispatch.Refused {
			rt.syncViewBackendsLocked(b.queue)
		}
		drained := b.inst.State() == dispatch.Terminating && b.inst.InFlight()+b.inst.Upgrades() == 0
		b.queue.mu.Unlock()
		if drained {
			rt.forgetBackendLocked(b)
			b.pool.Close()
		}
	}
}
