package credits

import (
	"maps"
	"net/netip"
	"slices"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/host/process"
	"github.com/fairlead-platform/fairlead/internal/platform/retry"
)

// A disconnected gateway may still dispatch requests, even if it has no open connection at the
// moment, so its credits normally cannot be reclaimed. A gateway on the same machine reports its PID,
// which lets the host observe its exit. Its credits are then reclaimed once each instance has closed
// the gateway's connections.

// Backoff between checks for connections left by an exited gateway.
const (
	initialReclaimDelay = 50 * time.Millisecond
	maxReclaimDelay     = 2 * time.Second
)

// watchGatewayLocked watches a gateway's process for exit, replacing any earlier watch.
func (b *Broker) watchGatewayLocked(name string, p *process.Handle) {
	b.unwatchGatewayLocked(name)
	if p == nil {
		return
	}
	b.processes[name] = p
	b.workers.Go(func() { b.reclaimAfterExit(name, p) })
}

func (b *Broker) unwatchGatewayLocked(name string) {
	if old := b.processes[name]; old != nil {
		old.Close()
		delete(b.processes, name)
	}
}

// reclaimAfterExit waits for a gateway's process to exit, then frees the instance capacity it held.
func (b *Broker) reclaimAfterExit(name string, p *process.Handle) {
	if !p.Wait(b.ctx) {
		return // the watch was replaced, or the host is stopping
	}
	b.log.Warn("gateway process exited; releasing its share of request capacity", "gateway", name)
	backoff := retry.Backoff{Initial: initialReclaimDelay, Max: maxReclaimDelay}
	for b.reclaim(name, p) {
		if !backoff.Sleep(b.ctx) {
			return
		}
	}
	p.Close()
}

// reclaim frees the capacity that an exited gateway held. It skips instances with half-closed
// connections, which may still be serving its requests, and reports whether another call is needed.
func (b *Broker) reclaim(name string, p *process.Handle) (more bool) {
	open := map[string]bool{} // keyed by instance ID
	for id, addr := range b.instancesToReclaim(name, p) {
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
		b.sendLocked(b.ledger.reclaim(name, id))
	}
	return more
}

// instancesToReclaim marks the named gateway, whose process p has exited, as disconnected. It returns
// the addresses of the instances whose capacity it may still hold, by instance ID.
func (b *Broker) instancesToReclaim(name string, p *process.Handle) map[string]netip.AddrPort {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.processes[name] != p {
		return nil
	}
	b.ledger.disconnect(name)
	out := map[string]netip.AddrPort{}
	for id, in := range b.instances {
		if b.ledger.mayOwn(name, id) {
			out[id] = in.Addr
		}
	}
	return out
}
