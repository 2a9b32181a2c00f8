package credits

import (
	"maps"
	"slices"
	"time"

	"github.com/fairlead-platform/fairlead/internal/platform/notify"
)

// ending is an instance whose process has ended, as long as some gateway may
// still have a connection to its port.
type ending struct {
	Port  int       `json:"port"`
	Ended time.Time `json:"ended"`
	// Waiting are the gateways that have not acknowledged it.
	Waiting []string `json:"waiting"`
}

// Exited removes an instance, which need not have been added. If it was ever offered, its port
// stays allocated until every known gateway has acknowledged the exit.
func (b *Broker) Exited(id string, port int, offered bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	delete(b.instances, id)
	b.ledger.close(id)
	b.changed.Notify()
	if port == 0 {
		return
	}
	e := &ending{Port: port, Ended: b.cfg.Now()}
	if offered {
		e.Waiting = slices.Sorted(maps.Keys(b.ledger.gateways))
		for _, l := range b.links {
			l.out.end(id)
		}
	}
	b.endings[id] = e
	notify.Signal(b.settle)
}

// PendingExits returns the exited instances whose ports are still allocated, and whether a
// connected gateway has yet to acknowledge any of them.
func (b *Broker) PendingExits() (ids []string, awaited bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	for id, e := range b.endings {
		ids = append(ids, id)
		awaited = awaited || slices.ContainsFunc(e.Waiting, b.connectedLocked)
	}
	return ids, awaited
}

// SaveExits writes the pending exits to disk.
func (b *Broker) SaveExits() error {
	b.endingsMu.Lock()
	defer b.endingsMu.Unlock()
	b.mu.Lock()
	all := make(map[string]ending, len(b.endings)) // :: instance → ending
	for id, e := range b.endings {
		all[id] = ending{e.Port, e.Ended, slices.Clone(e.Waiting)}
	}
	b.mu.Unlock()
	return b.cfg.Dir.Write(fileEndings, all)
}

// acknowledged notes that a gateway has no connection left to an ended instance.
func (b *Broker) acknowledged(gateway, instance string) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if e := b.endings[instance]; e != nil {
		e.Waiting = slices.DeleteFunc(e.Waiting, func(n string) bool { return n == gateway })
		notify.Signal(b.settle)
	}
}

// settleEndings begins the rest of ports whose ends all gateways acknowledged,
// and puts on disk what is left.
func (b *Broker) settleEndings() {
	b.mu.Lock()
	done := map[string]*ending{} // :: instance → ending
	// Successive processes of a slot share a port. It is held until every exit is acknowledged.
	pending := map[int]bool{}
	for _, e := range b.endings {
		pending[e.Port] = pending[e.Port] || len(e.Waiting) > 0
	}
	for id, e := range b.endings {
		if !pending[e.Port] {
			done[id] = e
		}
	}
	b.mu.Unlock()
	for id, e := range done {
		if err := b.cfg.ReleasePort(e.Port, id, e.Ended); err != nil {
			b.log.Error("cannot give up a port; it is tried again", "error", err)
			continue
		}
		b.mu.Lock()
		delete(b.endings, id)
		b.mu.Unlock()
	}
	if err := b.SaveExits(); err != nil {
		b.log.Error("cannot keep the ends of instances", "error", err)
	}
}
