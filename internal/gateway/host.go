package gateway

import (
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"unique"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/gateway/dispatch"
	"github.com/fairlead-platform/fairlead/view"
)

// host is the gateway's state for one host. Its instances and credits outlive a disconnection.
type host struct {
	name   string
	outbox atomic.Pointer[outbox] // messages to send to the host; nil while disconnected
	// lostLeader is set while the host is connected, and reports that it cannot reach the leader.
	lostLeader atomic.Bool

	mu              sync.Mutex
	instances       map[string]bool // IDs of the host's backends; true if announced on the current stream
	rejectionLogged bool            // a rejected announcement was logged on the current stream
	session         string          // identifies the process of the latest stream
	offered         bool            // an instance was accepted on that stream
	displaced       []string        // the latest processes whose open streams another one replaced
}

// maxDisplaced limits the length of host.displaced.
const maxDisplaced = 64

// send queues the message for a command that concerns n credits of an instance, or drops it if the host is
// disconnected. That is safe because each new stream starts with the gateway's current credit balances.
func (h *host) send(verb dispatch.Verb, id string, n int) {
	box := h.outbox.Load()
	if box == nil {
		return
	}
	box.update(func() {
		switch verb {
		case dispatch.ReturnCredits:
			box.returnedCredits[id] += int32(n)
		case dispatch.ReportRefused:
			box.discardedCredits[id] += int32(n)
		case dispatch.Withdraw:
			box.withdrawn[id] = struct{}{}
		case dispatch.Close:
			box.exited[id] = struct{}{}
		}
	})
}

// ConnectedHosts returns the sorted names of the hosts with an open stream to this gateway. The result
// must not be modified.
func (g *Gateway) ConnectedHosts() []string {
	rt := g.router
	rt.mu.Lock()
	defer rt.mu.Unlock()
	if rt.hostNames == nil {
		for name, h := range rt.hosts {
			if h.outbox.Load() != nil {
				rt.hostNames = append(rt.hostNames, name)
			}
		}
		slices.Sort(rt.hostNames)
	}
	return rt.hostNames
}

func (rt *requestRouter) ensureHost(name string) *host {
	rt.mu.Lock()
	defer rt.mu.Unlock()
	h := rt.hosts[name]
	if h == nil {
		h = &host{name: name, instances: map[string]bool{}}
		rt.hosts[name] = h
	}
	return h
}

// attachHost registers a new stream from the named host, replacing any previous one. It adds the
// gateway's credit balances to welcome, and queues welcome as the first message in the new outbox.
//
// Two processes can claim one name, as after a disk is cloned, and would then displace each other forever. So the outbox is
// nil for a session that was displaced before, if the current session has offered a valid instance. Only the original host
// can, because an instance's token names that host's address.
func (rt *requestRouter) attachHost(name, session string, welcome *pb.CreditWelcome) (*host, *outbox) {
	box, h := newOutbox(), rt.ensureHost(name)
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.outbox.Load() != nil && session != h.session {
		if h.offered && slices.Contains(h.displaced, session) {
			return h, nil
		}
		h.displaced = append(h.displaced[max(len(h.displaced)-maxDisplaced, 0):], h.session)
	}
	h.session, h.offered = session, false
	rt.mu.Lock()
	defer rt.mu.Unlock()
	h.rejectionLogged = false
	old := h.outbox.Swap(box)
	if old != nil {
		close(old.replaced)
	}
	rt.replaceOutboxLocked(old, box)
	for id := range h.instances {
		h.instances[id] = false
		b := rt.backends[id]
		b.queue.mu.Lock()
		welcome.Balances = append(welcome.Balances, &pb.CreditBalance{Instance: id, Credits: int32(b.inst.Credits())})
		box.update(func() { // the balance includes the unsent changes
			delete(box.returnedCredits, id)
			delete(box.discardedCredits, id)
		})
		b.queue.mu.Unlock()
	}
	for _, gq := range rt.allQueuesLocked() {
		gq.mu.Lock()
		if n := gq.q.ReportedDemand(); n > 0 {
			box.update(func() { box.demand[gq.key.Group] = int32(n) })
		}
		gq.mu.Unlock()
	}
	box.update(func() { box.welcome = welcome })
	return h, box
}

// detachHost unregisters the outbox of a closed stream. A newer stream from h is unaffected.
// Once it returns, no message from the closed stream is applied.
func (rt *requestRouter) detachHost(h *host, box *outbox) {
	h.mu.Lock()
	defer h.mu.Unlock()
	rt.mu.Lock()
	defer rt.mu.Unlock()
	if h.outbox.CompareAndSwap(box, nil) {
		h.lostLeader.Store(false)
	}
	rt.replaceOutboxLocked(box, nil)
}

// replaceOutboxLocked updates the list of connected hosts' outboxes. Either argument may be nil.
func (rt *requestRouter) replaceOutboxLocked(removed, added *outbox) {
	boxes := slices.DeleteFunc(slices.Clone(*rt.outboxes.Load()), func(o *outbox) bool { return o == removed })
	if added != nil {
		boxes = append(boxes, added)
	}
	rt.outboxes.Store(&boxes)
	rt.hostNames = nil
}

// applyOffer adds the credits that host h offers for an instance, registering the instance if new.
func (rt *requestRouter) applyOffer(h *host, o *pb.InstanceOffer) error {
	key := dispatch.Key{Service: o.GetService(), Group: o.GetGroup()}
	if o.GetInstance() == "" || key.Service == "" || key.Group == "" || o.GetRevision() == "" || o.GetAddress() == "" {
		return fmt.Errorf("cannot add instance %q from host %s: its ID, service, group, revision or address is missing", o.GetInstance(), h.name)
	}
	rt.mu.Lock()
	defer rt.mu.Unlock()
	b := rt.backends[o.GetInstance()]
	if b == nil {
		gq := rt.ensureQueueLocked(key)
		if rt.useHostsLocked(gq, o.GetInstance()); gq.q.Instance(o.GetInstance()) != nil { // instances are added and removed only under rt.mu
			return fmt.Errorf("cannot add instance %q from host %s: the ID belongs to an instance that is not deployed", o.GetInstance(), h.name)
		}
		b = &backend{queue: gq, host: h, address: o.GetAddress(), origin: o.GetAddress(), protocol: view.Protocol(intern(o.GetProtocol()))}
		rt.backends[o.GetInstance()] = b
		if old := rt.byAddress[b.address]; old != nil {
			old.suspendIfUnattended()
		}
		rt.byAddress[b.address] = b
	} else if b.host != h || b.queue.key != key || b.inst.Revision != o.GetRevision() ||
		b.inst.RevisionUID != o.GetRevisionUid() || b.address != o.GetAddress() {
		return fmt.Errorf("cannot add instance %q from host %s: the ID is already registered with a different host, "+
			"service, group, revision or address", o.GetInstance(), h.name)
	}
	b.queue.mu.Lock()
	isNew := b.inst == nil
	if isNew {
		b.inst = &dispatch.Instance{
			ID: o.GetInstance(), Revision: intern(o.GetRevision()), RevisionUID: intern(o.GetRevisionUid()), Slot: o.GetSlot(), UserData: b,
		}
		b.setMTLSLocked(o.GetMtls(), false)
		b.queue.q.Register(b.inst)
	}
	_, wasUnready := rt.unready[b]
	changed := o.GetUnready() != wasUnready
	if changed {
		if rt.unready[b] = struct{}{}; wasUnready {
			delete(rt.unready, b)
		}
		b.queue.executeLocked(b.queue.q.SetUnready(b.inst, o.GetUnready() && rt.isUnattendedLocked(b)), nil)
	}
	b.queue.mu.Unlock()
	if isNew || changed {
		rt.followHostsLocked(key.Service)
	}
	if changed && o.GetGrant() == 0 {
		return nil // an instance that has refused a connection stays suspended
	}
	b.queue.mu.Lock()
	defer b.queue.mu.Unlock()
	_, cs := b.queue.q.AddCredits(o.GetInstance(), o.GetRevision(), o.GetRevisionUid(), int(o.GetGrant()))
	b.queue.executeLocked(cs, nil)
	return nil
}

// suspendIfUnattended stops requests to an offered instance until its host reconnects, unless the host is connected and
// so can withdraw it. The instance seems to be gone, and another program may have its address, as when a machine has
// rejoined under a new name. Mutual TLS makes that harmless.
func (b *backend) suspendIfUnattended() {
	b.queue.mu.Lock()
	defer b.queue.mu.Unlock()
	if b.host.outbox.Load() == nil && b.mtls == nil {
		b.queue.executeLocked(b.queue.q.Suspend(b.inst), nil)
	}
}

// isUnattendedLocked reports whether the gateway or an instance's host is disconnected from the control plane.
func (rt *requestRouter) isUnattendedLocked(b *backend) bool {
	return rt.disconnected || b.host.lostLeader.Load()
}

// avoidUnready takes the instances that their hosts report as unready out of rotation, if the control plane cannot.
// They stay out until they are ready.
func (rt *requestRouter) avoidUnready(disconnected bool) {
	rt.mu.Lock()
	defer rt.mu.Unlock()
	rt.disconnected = disconnected
	for service := range rt.standbys {
		rt.followHostsLocked(service)
	}
	for b := range rt.unready {
		if rt.isUnattendedLocked(b) {
			b.queue.mu.Lock()
			b.queue.executeLocked(b.queue.q.SetUnready(b.inst, true), nil)
			b.queue.mu.Unlock()
		}
	}
}

// intern lets the instances of a revision share a string.
func intern(s string) string { return unique.Make(s).Value() }

// backend returns the host's instance with the given ID, or nil.
func (rt *requestRouter) backend(h *host, id string) *backend {
	rt.mu.Lock()
	defer rt.mu.Unlock()
	if b := rt.backends[id]; b != nil && b.host == h {
		return b
	}
	return nil
}

// withdrawInstance stops new requests to an instance. It confirms to h even if the ID is unknown.
func (rt *requestRouter) withdrawInstance(h *host, id string, handover bool) {
	b := rt.backend(h, id)
	if b == nil {
		h.send(dispatch.Withdraw, id, 0)
		return
	}
	b.queue.mu.Lock()
	defer b.queue.mu.Unlock()
	if b.usage != nil {
		b.pool.Drain()
		if handover {
			b.openEnded.beginHandover()
		}
	}
	b.queue.executeLocked(b.queue.q.Terminate(id), nil)
}

// returnCredits gives n of an instance's credits back to host h, as soon as they are unused.
func (rt *requestRouter) returnCredits(h *host, id string, n int) {
	if b := rt.backend(h, id); b != nil {
		b.queue.mu.Lock()
		defer b.queue.mu.Unlock()
		b.queue.executeLocked(b.queue.q.ReturnCredits(id, n), nil)
	}
}

// removeInstance deletes an instance and closes its connections. The returned channel is closed when
// no connection remains. It is nil if there never was one.
func (rt *requestRouter) removeInstance(h *host, id string) <-chan struct{} {
	rt.mu.Lock()
	b := rt.backends[id]
	if b == nil || b.host != h {
		rt.mu.Unlock()
		return nil
	}
	rt.forgetBackendLocked(b)
	if v := rt.views[b.queue.key.Service]; v != nil {
		rt.exited[v.Name] = append(rt.exited[v.Name], id)
		rt.pruneExitedLocked(v)
	}
	rt.mu.Unlock()
	if b.usage == nil {
		return nil
	}
	return b.pool.Close()
}

// forgetBackendLocked removes an instance from the router and its queue, keeping its last outcomes.
// Afterwards, b.usage does not change.
func (rt *requestRouter) forgetBackendLocked(b *backend) {
	id := b.inst.ID
	if delete(rt.viewBackends, b); b.host != nil {
		delete(rt.backends, id)
		delete(rt.unready, b)
	}
	if rt.byAddress[b.address] == b {
		delete(rt.byAddress, b.address)
	}
	b.queue.mu.Lock()
	defer b.queue.mu.Unlock()
	if b.usage != nil {
		if r, _ := b.flushOutcomes(); r != nil && len(rt.finalOutcomes) < maxInstancesPerBatch {
			rt.finalOutcomes = append(rt.finalOutcomes, r)
		}
	}
	if b.inst.State() != dispatch.Gone { // otherwise its ID belongs to a newer backend
		b.queue.executeLocked(b.queue.q.Remove(id), nil)
	}
	rt.deleteIfIdleLocked(b.queue)
}

func (rt *requestRouter) closeIdleConns() {
	for _, b := range rt.active.list() {
		b.pool.CloseExpired()
	}
}

func (rt *requestRouter) closeUpstreamConns() {
	rt.mu.Lock()
	defer rt.mu.Unlock()
	for b := range rt.allBackendsLocked {
		b.queue.mu.Lock()
		b.useLocked() // a later request must find a closed pool
		b.queue.mu.Unlock()
		<-b.pool.Close()
	}
}

// EvictHost ends a host's stream and stops routing to its instances. It is for revoked hosts: the
// instances of a host that merely disconnects continue to serve. The caller must prevent the host
// from reconnecting.
func (g *Gateway) EvictHost(name string) {
	h := g.router.ensureHost(name)
	h.mu.Lock()
	defer h.mu.Unlock()
	if box := h.outbox.Swap(nil); box != nil {
		close(box.replaced)
		g.router.mu.Lock()
		g.router.replaceOutboxLocked(box, nil)
		g.router.mu.Unlock()
	}
	for id := range h.instances {
		g.router.removeInstance(h, id)
	}
	clear(h.instances)
}
