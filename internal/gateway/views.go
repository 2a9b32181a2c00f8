package gateway

import (
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/fairlead-platform/fairlead/internal/gateway/crossregion"
	"github.com/fairlead-platform/fairlead/internal/gateway/dispatch"
	"github.com/fairlead-platform/fairlead/internal/schema/federation"
	"github.com/fairlead-platform/fairlead/internal/schema/naming"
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
	for _, r := range v.Removed {
		gone := r.Reason == view.RemovedBySource || v.ScaledToZero // every removal that leaves only activators counts as planned
		if b := rt.backends[r.ID]; b != nil && gone && b.queue.key.Service == v.Name {
			b.suspendIfUnattended()
		}
	}
	rt.setViewLocked(rt.trackStandbysLocked(v))
}

func (rt *requestRouter) setViewLocked(v *view.Service) {
	rt.views[v.Name] = v
	rt.pruneExitedLocked(v)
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
		if gq.hostless {
			rt.syncViewBackendsLocked(gq)
		}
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
			delete(rt.exited, name)
			delete(rt.standbys, name)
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

func (rt *requestRouter) pruneExitedLocked(v *view.Service) {
	if ids := rt.exited[v.Name]; len(ids) > 0 {
		rt.exited[v.Name] = slices.DeleteFunc(ids, func(id string) bool { _, listed := v.Endpoint(id); return !listed })
	}
}

// hostArrivalTime is how long after its start a gateway expects further hosts to connect.
const hostArrivalTime = 30 * time.Second

// instanceReport caches the results of reportInstances, which anonymous clients can ask for.
type instanceReport struct {
	mu     sync.Mutex
	at     time.Time
	report federation.GatewayReport
	digest string
}

// reportInstances returns what hosts have told the gateway about the endpoints in its views, and the digest of
// that. The report must not be modified.
func (rt *requestRouter) reportInstances() (_ federation.GatewayReport, digest string) {
	r := &rt.instanceReport
	r.mu.Lock()
	defer r.mu.Unlock()
	if time.Since(r.at) >= crossregion.InstancesInterval {
		views := rt.currentViews()
		r.report = federation.GatewayReport{Partial: len(views) == 0}
		for _, v := range views {
			if v.Deployed && len(v.Failover.Gateways) > 0 && !rt.addStandbys(&r.report, v.Name) {
				rt.addInstances(&r.report, v)
			}
		}
		r.report.Partial = r.report.Partial && time.Since(rt.start) < hostArrivalTime
		for _, digests := range [][]string{r.report.Replaced, r.report.Unready, r.report.Primaries, r.report.Standbys} {
			slices.Sort(digests)
		}
		r.at, r.digest = time.Now(), r.report.InstancesDigest()
	}
	return r.report, r.digest
}

// addInstances adds v's endpoints to a report. One is replaced if nothing serves at it, and its slot serves at an
// address that v lacks. It reports nothing about the instances of a host that it has yet to hear from.
func (rt *requestRouter) addInstances(report *federation.GatewayReport, v *view.Service) {
	live, unready := map[string]string{}, map[string]bool{} // by address; the former has IDs
	rt.mu.Lock()
	exited := slices.Clone(rt.exited[v.Name])
	for _, gq := range rt.queues[v.Name] {
		gq.mu.Lock()
		for _, inst := range gq.q.Instances() {
			b := inst.UserData.(*backend)
			if _, is := rt.unready[b]; is {
				unready[b.address] = true
			}
			if inst.State() == dispatch.Live {
				live[b.address] = inst.ID
			}
		}
		gq.mu.Unlock()
	}
	rt.mu.Unlock()
	unlisted := maps.Clone(live)
	for _, e := range v.Endpoints {
		delete(unlisted, e.Address)
	}
	successors := slices.Collect(maps.Values(unlisted))
	for _, e := range v.Endpoints {
		switch vacant := live[e.Address] == ""; {
		case !e.InRotation() && !unready[e.Address] || e.IsActivator(): // clients may get a new leader's verdict later
		case vacant && slices.ContainsFunc(successors, func(id string) bool { return naming.SameSlot(id, e.ID) }):
			report.Replaced = append(report.Replaced, federation.Digest(e.ID))
		case unready[e.Address], vacant && slices.Contains(exited, e.ID): // a restarted process listens before it is ready
			report.Unready = append(report.Unready, federation.Digest(e.ID))
		case vacant:
			report.Partial = true
		}
	}
}

// hostlessConcurrency is the limit for each instance of a hostless group. It equals the default that hosts apply.
const hostlessConcurrency = 100

// useHostsLocked ends the use of the view's instances in place of offered ones, such as the one with the given ID. The
// caller holds rt.mu but not gq.mu.
func (rt *requestRouter) useHostsLocked(gq *groupQueue, id string) {
	gq.mu.Lock()
	defer gq.mu.Unlock()
	if gq.hostless {
		gq.hostless = false
		rt.syncViewBackendsLocked(gq)
	}
	if inst := gq.q.Instance(id); inst != nil && inst.State() == dispatch.Terminating && gq.viewConcurrency == 0 {
		gq.executeLocked(gq.q.Remove(id), nil) // its requests finish, as it is unsettled
	}
}

// syncViewBackendsLocked makes the queue's instances match its part of the service's view, if it is
// dispatched from the view. Instances that are no longer listed finish their requests and are then
// removed. So do those whose group, revision or address has changed, which get a new backend. The caller
// holds rt.mu and gq.mu.
func (rt *requestRouter) syncViewBackendsLocked(gq *groupQueue) {
	var v view.Service
	limit := gq.viewConcurrency
	if limit > 0 {
		v.Endpoints = gq.endpoints
	} else if gq.hostless && gq.attributes().Concurrency == 0 { // only a host can enforce a limit that the user chose
		limit, v.Endpoints = hostlessConcurrency, slices.DeleteFunc(slices.Clone(gq.endpoints), func(e view.Endpoint) bool {
			return !e.InRotation() || e.Verdict == view.Unknown || e.Stopped || e.IsActivator() || slices.Contains(rt.exited[gq.key.Service], e.ID)
		})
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
	gq.executeLocked(gq.q.SetLimit(limit, func(id string) bool {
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

// settleLocked makes gq hostless if necessary, resumes its suspended instances, and returns those that have
// drained. The caller holds rt.mu but not gq.mu.
func (rt *requestRouter) settleLocked(gq *groupQueue) (drained []*backend) {
	gq.mu.Lock()
	defer gq.mu.Unlock()
	// A cached view could list addresses that other programs have taken since.
	if !gq.hostless && !rt.disconnected && gq.viewConcurrency == 0 && gq.q.LacksHosts(time.Since(rt.start)) {
		gq.hostless = true
		rt.syncViewBackendsLocked(gq)
	}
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
