package credits

import (
	"maps"
	"slices"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/notify"
)

// This file decides which gateways the host connects to, and which of them get credits. A gateway that the leader
// no longer lists may still be running, or may start during an outage, so the host goes on dialing it for a while.

// unlistedRetention is how long a host with a leader dials an unlisted gateway. It also limits the age of the routes
// with which such a gateway can start during an outage.
const unlistedRetention = time.Hour

// knownGateway is a gateway that the leader lists, or has listed.
type knownGateway struct {
	Address  string    `json:"address"`
	Unlisted time.Time `json:"unlisted,omitzero"` // when it left the list, or zero
}

// GatewayAddresses returns the addresses of the gateways that the host knows.
func (b *Broker) GatewayAddresses() (addresses []string) {
	for _, g := range b.unexpiredGateways() {
		addresses = append(addresses, g.Address)
	}
	return addresses
}

// SetGateways saves and applies the leader's list of gateway addresses, by name.
func (b *Broker) SetGateways(addresses map[string]string) error {
	b.listMu.Lock()
	defer b.listMu.Unlock()
	known := b.unexpiredGateways()
	for name, g := range known {
		if g.Unlisted.IsZero() {
			known[name] = knownGateway{Address: g.Address, Unlisted: time.Now()}
		}
	}
	for name, address := range addresses {
		known[name] = knownGateway{Address: address}
	}
	// An error ends the session with the leader, so a full disk must not cause one needlessly.
	if err := b.cfg.Dir.WriteWithBackup(fileGateways, known); err != nil && !maps.Equal(known, b.unexpiredGateways()) {
		return err
	}
	b.applyGateways(known)
	return nil
}

// Disconnect closes the links to all gateways, until [Broker.SetGateways] is called. The saved list stays.
func (b *Broker) Disconnect() {
	b.listMu.Lock()
	defer b.listMu.Unlock()
	b.applyGateways(nil)
}

// SetHasLeader tells the gateways whether the host has a session with the leader. Initially it has none.
// Without one, unlisted gateways get credits too.
func (b *Broker) SetHasLeader(hasLeader bool) {
	b.listMu.Lock()
	defer b.listMu.Unlock()
	known := b.unexpiredGateways()
	b.mu.Lock()
	b.hasLeader = hasLeader
	for _, l := range b.links {
		l.out.queueLeaderContact(hasLeader)
	}
	b.mu.Unlock()
	b.applyGateways(known)
}

// forgetExpiredGateways stops dialing the gateways that have been unlisted for too long.
func (b *Broker) forgetExpiredGateways() {
	b.listMu.Lock()
	defer b.listMu.Unlock()
	b.applyGateways(b.unexpiredGateways())
}

// unexpiredGateways returns a copy of the known gateways, without those that the host should stop dialing.
func (b *Broker) unexpiredGateways() map[string]knownGateway {
	b.mu.Lock()
	defer b.mu.Unlock()
	out := map[string]knownGateway{}
	for name, g := range b.gateways {
		if g.Unlisted.IsZero() || time.Since(g.Unlisted) < unlistedRetention || !b.hasLeader || b.connectedLocked(name) {
			out[name] = g
		}
	}
	return out
}

// applyGateways keeps one link to each of the given gateways, and none to others. b.listMu must be held.
func (b *Broker) applyGateways(known map[string]knownGateway) {
	defer b.notify()
	b.mu.Lock()
	defer b.mu.Unlock()
	b.gateways = known
	retired := func(name string) bool { return !known[name].Unlisted.IsZero() && b.cfg.Revoked(name) }
	for name, l := range b.links {
		if g, ok := known[name]; !ok || g.Address != l.addr || retired(name) != l.retired {
			l.cancel()
			l.out.reset(false)
			b.ledger.disconnect(name)
			delete(b.links, name)
		}
	}
	for name, g := range known {
		if b.links[name] == nil && b.ctx.Err() == nil {
			b.links[name] = b.startLink(name, g.Address, retired(name))
		}
		if l, unlisted := b.links[name], !g.Unlisted.IsZero(); l != nil && !l.unlisted.Swap(unlisted) && unlisted {
			b.log.Info("gateway is no longer listed", "gateway", name)
		}
	}
	b.updateLedgerLocked()
}

// updateLedgerLocked tells the ledger which gateways may hold credits. While there is a leader, an unlisted gateway
// must return its credits if it is connected, and is otherwise taken to be gone.
func (b *Broker) updateLedgerLocked() {
	var holders, barred []string
	for name, l := range b.links {
		switch {
		case l.retired:
		case !l.unlisted.Load() || !b.hasLeader:
			holders = append(holders, name)
		case l.connected:
			holders, barred = append(holders, name), append(barred, name)
		}
	}
	gone := func(name string) bool { return !slices.Contains(holders, name) }
	for name := range b.processes {
		if gone(name) {
			b.unwatchGatewayLocked(name)
		}
	}
	b.sendLocked(b.ledger.setGateways(holders, barred...))
	for _, e := range b.exits {
		e.Waiting = slices.DeleteFunc(e.Waiting, gone)
	}
	notify.Signal(b.exitsChanged)
}
