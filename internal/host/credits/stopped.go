package credits

import (
	"fmt"
	"maps"
	"slices"
	"time"
)

// This file reconnects a gateway that deregistered when it shut down, and then started during an outage of the
// control plane. No leader can announce it, so the host looks for it at its last address.

// stoppedRetention is how long before an outage a gateway may have stopped. It limits the age of its routes.
const stoppedRetention = time.Hour

// stoppedGateway is a gateway that the leader no longer lists.
type stoppedGateway struct {
	Address string    `json:"address"`
	Since   time.Time `json:"since"`
}

// trackStopped records which gateways are missing from the leader's latest list. b.listMu must be held.
func (b *Broker) trackStopped(addresses map[string]string) {
	stopped := map[string]stoppedGateway{}
	maps.Copy(stopped, b.stopped)
	for name, address := range b.savedGateways {
		stopped[name] = stoppedGateway{address, time.Now()}
	}
	maps.DeleteFunc(stopped, func(name string, g stoppedGateway) bool {
		_, listed := addresses[name]
		return listed || time.Since(g.Since) > stoppedRetention
	})
	if maps.Equal(stopped, b.stopped) {
		return
	}
	b.stopped = stopped
	if err := b.cfg.Dir.Write(fileStopped, stopped); err != nil {
		b.log.Warn("cannot save the addresses of stopped gateways", "error", err)
	}
}

// searchStopped starts or ends the attempts to reach the stopped gateways. b.listMu must be held.
func (b *Broker) searchStopped(search bool) {
	for _, l := range b.searches {
		l.cancel()
	}
	b.searches = nil
	for name, g := range b.stopped {
		if _, listed := b.savedGateways[name]; search && !listed && b.ctx.Err() == nil {
			b.searches = append(b.searches, b.startLink(name, g.Address, true))
		}
	}
}

// readmit lists a stopped gateway that has proved its identity, until a leader sends another list.
func (b *Broker) readmit(l *gatewayLink) error {
	b.listMu.Lock()
	defer b.listMu.Unlock()
	if !slices.Contains(b.searches, l) { // a leader has connected
		return nil
	}
	addresses := map[string]string{l.name: l.addr}
	maps.Copy(addresses, b.savedGateways)
	if err := b.saveGateways(addresses); err != nil {
		return fmt.Errorf("cannot add gateway %q: %w", l.name, err)
	}
	l.cancel()
	return nil
}
