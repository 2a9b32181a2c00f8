package credits

import (
	"maps"
	"net/netip"
	"slices"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/host/process"
	"github.com/fairlead-platform/fairlead/internal/platform/retry"
)

// A gateway that is silent may lease, and have no connection open when one looks:
// what it owns stays its own. One on this machine tells which process it is, and
// the host holds that, so that its end is seen for sure. What the process owned
// returns when the instance has closed what was open to it.

// Looks at the connections of instances whose credits a process left.
const (
	reclaimFirst = 50 * time.Millisecond // growing
	reclaimMost  = 2 * time.Second
)

// watchGatewayLocked has a gateway's process waited for, in place of an earlier one.
func (b *Broker) watchGatewayLocked(name string, p *process.Handle) {
	b.letGatewayGoLocked(name)
	if p == nil {
		return
	}
	b.processes[name] = p
	b.workers.Go(func() { b.awaitGateway(name, p) })
}

func (b *Broker) letGatewayGoLocked(name string) {
	if old := b.processes[name]; old != nil {
		old.Close()
		delete(b.processes, name)
	}
}

// awaitGateway returns what a process owned, once it has ended.
func (b *Broker) awaitGateway(name string, p *process.Handle) {
	if !p.Wait(b.ctx) {
		return // another one took its place, or the host ends
	}
	b.log.Warn("the process of a gateway has ended; its credits return", "gateway", name)
	backoff := retry.Backoff{Initial: reclaimFirst, Max: reclaimMost}
	for b.reclaim(name, p) {
		if !backoff.Sleep(b.ctx) {
			return
		}
	}
	p.Close()
}

// reclaim returns what a process that has ended owned of each instance that has
// closed its end of all connections which were closed from afar. It says whether
// there is more.
func (b *Broker) reclaim(name string, p *process.Handle) (more bool) {
	open := map[string]bool{} // :: instance → has such a connection
	for id, addr := range b.ownedBy(name, p) {
		open[id] = process.HasHalfClosedConnection(addr)
	}
	if slices.Contains(slices.Collect(maps.Values(open)), false) {
		defer b.notify()
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.processes[name] != p {
		return false
	}
	for id, busy := range open {
		if busy {
			b.log.Debug("cannot reclaim credits yet", "gateway", name, "instance", id, "reason", "half-closed-connection")
			more = true
			continue
		}
		b.sendLocked(b.ledger.ended(name, id))
	}
	return more
}

// ownedBy are the addresses of the instances of which a process that has ended
// owned something, :: instance → address. Its stream says nothing any more.
func (b *Broker) ownedBy(name string, p *process.Handle) map[string]netip.AddrPort {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.processes[name] != p {
		return nil
	}
	b.ledger.disconnect(name)
	out := map[string]netip.AddrPort{}
	for id, in := range b.instances {
		if b.ledger.has(name, id) {
			out[id] = in.Addr
		}
	}
	return out
}
