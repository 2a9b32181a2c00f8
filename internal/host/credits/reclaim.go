package credits

import (
	"maps"
	"slices"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/retry"
	"github.com/fairlead-platform/fairlead/internal/host/process"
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
func (b *Broker) watchGatewayLocked(gateway string, p *process.Handle) {
	b.unwatchGatewayLocked(gateway)
	if p == nil {
		return
	}
	b.processes[gateway] = p
	b.workers.Go(func() { b.reclaimAfterExit(gateway, p) })
}

func (b *Broker) unwatchGatewayLocked(gateway string) {
	if old := b.processes[gateway]; old != nil {
		old.Close()
		delete(b.processes, gateway)
	}
}

// reclaimAfterExit waits for a gateway's process to exit, then takes back the gateway's credits.
func (b *Broker) reclaimAfterExit(gateway string, p *process.Handle) {
	if !p.Wait(b.ctx) {
		return // the watch was replaced, or the host is stopping
	}
	b.log.Warn("gateway process exited; freeing the request capacity reserved for it on this host", "gateway", gateway)
	backoff := retry.Backoff{Initial: initialReclaimDelay, Max: maxReclaimDelay}
	for b.tryReclaim(gateway, p) {
		if !backoff.Sleep(b.ctx) {
			return
		}
	}
	p.Close()
}

// tryReclaim takes back an exited gateway's credits. It skips instances that may still be serving the
// gateway's requests, and then sets needsRetry.
func (b *Broker) tryReclaim(gateway string, p *process.Handle) (needsRetry bool) {
	open := map[string]bool{} // keyed by instance ID
	for id, abandoned := range b.disconnectExitedGateway(gateway, p) {
		open[id] = abandoned()
	}
	if slices.Contains(slices.Collect(maps.Values(open)), false) {
		defer b.notify()
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.processes[gateway] != p {
		return false
	}
	for id, busy := range open {
		if busy {
			b.log.Debug("cannot reclaim credits yet", "gateway", gateway, "instance", id, "reason", "half-closed-connection")
			needsRetry = true
			continue
		}
		b.sendLocked(b.ledger.reclaim(gateway, id))
	}
	return needsRetry
}

// disconnectExitedGateway marks a gateway as disconnected after its process has exited. It returns
// [Instance.Abandoned] of the instances for which the gateway may hold credits, by instance ID.
func (b *Broker) disconnectExitedGateway(gateway string, p *process.Handle) map[string]func() bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.processes[gateway] != p {
		return nil
	}
	b.ledger.disconnect(gateway)
	out := map[string]func() bool{}
	for id, inst := range b.instances {
		if b.ledger.mayOwnCredits(gateway, id) {
			out[id] = inst.Abandoned
		}
	}
	return out
}
