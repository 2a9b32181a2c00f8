package credits

import (
	"maps"
	"slices"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/notify"
)

// pendingExit records an exited instance while a gateway may still have a connection to its port.
type pendingExit struct {
	Port   int       `json:"port"`
	Exited time.Time `json:"exited"`
	// Waiting lists the gateways that have not acknowledged the exit.
	Waiting []string `json:"waiting"`
}

// RecordExit records an instance's exit, even if Add was never called. If it was announced to
// the gateways, its port stays allocated until all of them acknowledge the exit.
func (b *Broker) RecordExit(id string, port int, announced bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	delete(b.instances, id)
	b.ledger.removeInstance(id)
	b.changed.Notify()
	if port == 0 {
		return
	}
	e := &pendingExit{Port: port, Exited: time.Now()}
	if announced {
		e.Waiting = slices.Sorted(maps.Keys(b.ledger.gateways))
		for _, l := range b.links {
			l.out.queueExitNotice(id)
		}
	}
	b.exits[id] = e
	notify.Signal(b.exitsChanged)
}

// PendingExits returns the exited instances whose ports are still allocated, and whether a
// connected gateway has yet to acknowledge any of them.
func (b *Broker) PendingExits() (ids []string, awaitingAck bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	for id, e := range b.exits {
		ids = append(ids, id)
		awaitingAck = awaitingAck || slices.ContainsFunc(e.Waiting, b.connectedLocked)
	}
	return ids, awaitingAck
}

// SaveExits saves the list of exited instances whose ports have not been released yet.
func (b *Broker) SaveExits() error {
	b.exitsMu.Lock()
	defer b.exitsMu.Unlock()
	b.mu.Lock()
	all := make(map[string]pendingExit, len(b.exits))
	for id, e := range b.exits {
		all[id] = pendingExit{e.Port, e.Exited, slices.Clone(e.Waiting)}
	}
	b.mu.Unlock()
	return b.cfg.Dir.Write(fileExits, all)
}

// acknowledgeExit records that a gateway has closed all connections to an exited instance.
func (b *Broker) acknowledgeExit(gateway, instance string) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if e := b.exits[instance]; e != nil {
		e.Waiting = slices.DeleteFunc(e.Waiting, func(n string) bool { return n == gateway })
		notify.Signal(b.exitsChanged)
	}
}

// releasePorts frees the ports of instances whose exit every gateway has acknowledged, and saves the
// remaining exits to disk.
func (b *Broker) releasePorts() {
	b.mu.Lock()
	done := map[string]*pendingExit{} // keyed by instance ID
	// Successive processes of a slot share a port. It is held until every exit is acknowledged.
	pending := map[int]bool{}
	for _, e := range b.exits {
		pending[e.Port] = pending[e.Port] || len(e.Waiting) > 0
	}
	for id, e := range b.exits {
		if !pending[e.Port] {
			done[id] = e
		}
	}
	b.mu.Unlock()
	for id, e := range done {
		if err := b.cfg.ReleasePort(e.Port, id, e.Exited); err != nil {
			b.log.Error("cannot release a port; will retry", "error", err)
			continue
		}
		b.mu.Lock()
		delete(b.exits, id)
		b.mu.Unlock()
	}
	if err := b.SaveExits(); err != nil {
		b.log.Error("cannot save instance exits", "error", err)
	}
}
