package gateway

import (
	"fmt"
	"maps"
	"slices"
	"sync"
	"sync/atomic"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/dataplane/gateway/dispatch"
)

// host is the gateway's state for one host. Its instances, and the request capacity that it granted
// for them, remain usable while it is disconnected.
type host struct {
	name string
	box  atomic.Pointer[outbox] // messages to send to the host; nil while disconnected

	mu              sync.Mutex
	offered         map[string]bool // IDs of the instances announced on the current stream
	instances       map[string]bool // IDs of the instances announced on any stream
	rejectionLogged bool            // a rejected announcement was logged on the current stream
}

// send queues a command for the host. Commands are dropped while it is disconnected, because the next
// stream starts by restating the request capacity that the gateway holds for each instance.
func (h *host) send(c *dispatch.Command) {
	if box := h.box.Load(); box != nil {
		box.command(c)
	}
}

func (rt *router) connectedHosts() []string {
	rt.mu.Lock()
	defer rt.mu.Unlock()
	var out []string
	for name, h := range rt.hosts {
		if h.box.Load() != nil {
			out = append(out, name)
		}
	}
	slices.Sort(out)
	return out
}

func (rt *router) ensureHost(name string) *host {
	rt.mu.Lock()
	defer rt.mu.Unlock()
	h := rt.hosts[name]
	if h == nil {
		h = &host{name: name, instances: map[string]bool{}}
		rt.hosts[name] = h
	}
	return h
}

// attach registers a new stream from the named host, replacing any previous one. It fills welcome,
// the first message, with the request capacity that the gateway holds for each of the host's
// instances. The returned outbox gets only later changes, so nothing is counted twice.
func (rt *router) attach(name string, welcome *pb.CreditWelcome) (*host, *outbox) {
	box, h := newOutbox(), rt.ensureHost(name)
	h.mu.Lock()
	defer h.mu.Unlock()
	rt.mu.Lock()
	defer rt.mu.Unlock()
	h.offered, h.rejectionLogged = map[string]bool{}, false
	old := h.box.Swap(box)
	if old != nil {
		close(old.replaced)
	}
	rt.replaceOutbox(old, box)
	for id, b := range rt.backends {
		if b.host != h {
			continue
		}
		b.shard.mu.Lock()
		welcome.Balances = append(welcome.Balances, &pb.CreditBalance{Instance: id, Credits: int32(b.inst.Owned())})
		box.dropCredits(id)
		b.shard.mu.Unlock()
	}
	for k, sh := range rt.shards {
		sh.mu.Lock()
		if n := sh.q.ReportedDemand(); n > 0 {
			box.update(func() { box.demand[k.Group] = int32(n) })
		}
		sh.mu.Unlock()
	}
	box.update(func() { box.welcome = welcome })
	return h, box
}

// detach unregisters the stream to host h that box feeds, without affecting a newer stream.
func (rt *router) detach(h *host, box *outbox) {
	rt.mu.Lock()
	defer rt.mu.Unlock()
	h.box.CompareAndSwap(box, nil)
	rt.replaceOutbox(box, nil)
}

// replaceOutbox replaces old with next in the list of connected hosts' outboxes. Either may be nil.
func (rt *router) replaceOutbox(old, next *outbox) {
	boxes := slices.DeleteFunc(slices.Clone(*rt.boxes.Load()), func(o *outbox) bool { return o == old })
	if next != nil {
		boxes = append(boxes, next)
	}
	rt.boxes.Store(&boxes)
}

// broadcastDemand tells every connected host that n requests are waiting in group's queue.
func (rt *router) broadcastDemand(group string, n int) {
	for _, box := range *rt.boxes.Load() {
		box.update(func() { box.demand[group] = int32(n) })
	}
}

// offer registers the instance that host h announces in o, and adds the request capacity granted.
func (rt *router) offer(h *host, o *pb.InstanceOffer) error {
	key := dispatch.Key{Service: o.GetService(), Group: o.GetGroup()}
	if o.GetInstance() == "" || key.Service == "" || key.Group == "" || o.GetRevision() == "" || o.GetAddress() == "" {
		return fmt.Errorf("cannot add instance %q from host %s: the offer is missing required fields", o.GetInstance(), h.name)
	}
	rt.mu.Lock()
	defer rt.mu.Unlock()
	b := rt.backends[o.GetInstance()]
	if b == nil {
		b = &backend{shard: rt.ensureShardLocked(key), pool: newPool(o.GetAddress()), host: h}
		rt.backends[o.GetInstance()] = b
	} else if b.host != h || b.shard.key != key || b.inst.Revision != o.GetRevision() ||
		b.inst.RevisionUID != o.GetRevisionUid() || b.pool.address != o.GetAddress() {
		return fmt.Errorf("cannot add instance %q from host %s: the offer conflicts with an earlier one for the same ID", o.GetInstance(), h.name)
	}
	b.shard.mu.Lock()
	defer b.shard.mu.Unlock()
	if b.inst == nil {
		b.inst = &dispatch.Instance{
			ID: o.GetInstance(), Revision: o.GetRevision(), RevisionUID: o.GetRevisionUid(), Slot: o.GetSlot(), Owner: b,
		}
		b.shard.q.Register(b.inst)
	}
	_, cs := b.shard.q.Offer(o.GetInstance(), o.GetRevision(), o.GetRevisionUid(), int(o.GetGrant()))
	b.shard.execute(cs, nil)
	return nil
}

// backend returns the host's instance with the given ID, or nil.
func (rt *router) backend(h *host, id string) *backend {
	rt.mu.Lock()
	defer rt.mu.Unlock()
	if b := rt.backends[id]; b != nil && b.host == h {
		return b
	}
	return nil
}

// withdraw stops new requests to instance id and confirms this to host h, even if id is unknown.
func (rt *router) withdraw(h *host, id string) {
	b := rt.backend(h, id)
	if b == nil {
		if box := h.box.Load(); box != nil {
			box.update(func() { box.withdrawn[id] = struct{}{} })
		}
		return
	}
	b.shard.mu.Lock()
	defer b.shard.mu.Unlock()
	b.shard.execute(b.shard.q.Terminate(id), nil)
}

// recall gives host h back the capacity for n concurrent requests to instance id, as it frees up.
func (rt *router) recall(h *host, id string, n int) {
	b := rt.backend(h, id)
	if b == nil {
		return
	}
	b.shard.mu.Lock()
	defer b.shard.mu.Unlock()
	b.shard.execute(b.shard.q.Recall(id, n), nil)
}

// removeInstance deletes an instance and closes its connections. The returned channel is closed once
// all of them are.
func (rt *router) removeInstance(h *host, id string) <-chan struct{} {
	rt.mu.Lock()
	b := rt.backends[id]
	if b == nil || b.host != h {
		rt.mu.Unlock()
		none := make(chan struct{})
		close(none)
		return none
	}
	delete(rt.backends, id)
	if r := b.outcomes.flush(id); r != nil && len(rt.finalOutcomes) < maxBatchRows {
		rt.finalOutcomes = append(rt.finalOutcomes, r)
	}
	b.shard.mu.Lock()
	b.shard.execute(b.shard.q.Remove(id), nil)
	if b.shard.q.Idle() {
		delete(rt.shards, b.shard.key)
	}
	b.shard.mu.Unlock()
	rt.mu.Unlock()
	return b.pool.close()
}

// instancesOf returns the IDs of the host's instances that are not in except.
func (rt *router) instancesOf(h *host, except map[string]bool) []string {
	rt.mu.Lock()
	defer rt.mu.Unlock()
	var out []string
	for id, b := range rt.backends {
		if b.host == h && !except[id] {
			out = append(out, id)
		}
	}
	return out
}

// closeIdle closes connections that have exceeded the idle timeout.
func (rt *router) closeIdle() {
	rt.mu.Lock()
	backends := slices.Collect(maps.Values(rt.backends))
	rt.mu.Unlock()
	for _, b := range backends {
		b.pool.closeIdle(upstreamIdleTimeout)
	}
}

// close closes all upstream connections.
func (rt *router) close() {
	rt.mu.Lock()
	defer rt.mu.Unlock()
	for _, b := range rt.backends {
		<-b.pool.close()
	}
}

// EvictHost ends a host's stream and stops routing to its instances. It is for revoked hosts: the
// instances of a host that merely disconnects continue to serve. The caller must prevent the host
// from reconnecting.
func (g *Gateway) EvictHost(name string) {
	h := g.router.ensureHost(name)
	h.mu.Lock()
	defer h.mu.Unlock()
	if box := h.box.Swap(nil); box != nil {
		close(box.replaced)
	}
	clear(h.instances)
	for _, id := range g.router.instancesOf(h, nil) {
		g.router.removeInstance(h, id)
	}
}
