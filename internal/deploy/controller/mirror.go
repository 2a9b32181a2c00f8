package controller

import (
	"maps"
	"slices"
	"strings"
	"sync"

	"github.com/fairlead-platform/fairlead/internal/deploy/workload/service"
	"github.com/fairlead-platform/fairlead/internal/model/fleet"
	"github.com/fairlead-platform/fairlead/internal/model/routetable"
	"github.com/fairlead-platform/fairlead/internal/platform/notify"
	"github.com/fairlead-platform/fairlead/internal/platform/store"
)

// mirror is a decoded in-memory copy of the store. It always shows the state as of a single commit,
// and is updated by load and apply.
type mirror struct {
	digestKey string

	mu       sync.Mutex
	sequence uint64
	// routesAt is the sequence number of the last commit that changed the route table.
	routesAt uint64
	services map[string]*service.Snapshot            // snapshots are replaced, never modified
	revoked  map[string][]routetable.SlotRange       // instances barred from traffic, by service
	gateways map[string]service.Doc[service.Gateway] // by name
	hosts    map[string]service.Doc[fleet.Host]      // by name
	claims   map[string]string                       // owning service by DNS name
	corrupt  map[store.Key]string                    // decode errors of records that belong to no service
	dirty    map[string]bool                         // services changed since the last takeDirty
	rerouted notify.Broadcast                        // notified when routesAt changes
	wake     chan struct{}                           // signals the reconciler to take the dirty services
	waiting  map[string]chan struct{}                // by service; closed on its next change

	revokedHosts map[string]bool // only grows (ADR 0030)
	evicted      map[string]bool // by service; see State.Evicted
}

func newMirror(digestKey string) *mirror {
	return &mirror{
		digestKey: digestKey,
		wake:      make(chan struct{}, 1),
		revoked:   map[string][]routetable.SlotRange{},
		services:  map[string]*service.Snapshot{},
		gateways:  map[string]service.Doc[service.Gateway]{},
		hosts:     map[string]service.Doc[fleet.Host]{},
		claims:    map[string]string{},
		corrupt:   map[store.Key]string{},
		dirty:     map[string]bool{},
		waiting:   map[string]chan struct{}{},

		revokedHosts: map[string]bool{},
		evicted:      map[string]bool{},
	}
}

// load replaces the mirror's contents with documents, the store's records as of commit sequence.
func (m *mirror) load(documents []store.Document, sequence uint64) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for name := range m.services {
		m.markChangedLocked(name)
	}
	before := m.services
	m.services = map[string]*service.Snapshot{}
	m.gateways, m.hosts = map[string]service.Doc[service.Gateway]{}, map[string]service.Doc[fleet.Host]{}
	m.claims, m.corrupt = map[string]string{}, map[store.Key]string{}
	e := &edit{m: m, before: before, edited: map[string]*service.Snapshot{}}
	for _, d := range documents {
		e.put(d)
	}
	m.sequence = sequence
	clear(m.revoked)
	clear(m.evicted)
	m.updateRevokedLocked(e.edited)
	m.routesAt = sequence
	m.rerouted.Notify()
	m.commitLocked(e)
}

// apply updates the mirror with the next commit and reports which kinds of records it changed.
func (m *mirror) apply(c store.Commit) (routes, gateways, hosts bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	e := &edit{m: m, before: m.services, edited: map[string]*service.Snapshot{}}
	for _, change := range c.Changes {
		routes = routes || change.Kind == service.KindRoutes
		gateways = gateways || change.Kind == service.KindGateway
		_, revoked := revokedHost(change.Key)
		hosts = hosts || revoked || change.Kind == service.KindHost
		e.drop(change.Key)
		if !change.Deleted {
			e.put(change.Document)
		}
	}
	m.sequence = c.Sequence
	if hosts { // a host may have been retired or revoked
		routes = m.updateRevokedLocked(m.services) || routes
	}
	routes = m.updateRevokedLocked(e.edited) || routes
	if routes {
		m.routesAt = c.Sequence
		m.rerouted.Notify()
	}
	m.commitLocked(e)
	return routes, gateways, hosts
}

// commitLocked installs the edited snapshots and marks their services as changed.
func (m *mirror) commitLocked(e *edit) {
	for name, s := range e.edited {
		if m.services[name] = s; s.Empty() {
			delete(m.services, name)
		}
		m.markChangedLocked(name)
	}
}

func (m *mirror) markChangedLocked(name string) {
	m.dirty[name] = true
	if ch, ok := m.waiting[name]; ok {
		close(ch)
		delete(m.waiting, name)
	}
}

// snapshot returns a service's records. It never returns nil.
func (m *mirror) snapshot(name string) *service.Snapshot {
	m.mu.Lock()
	defer m.mu.Unlock()
	if s := m.services[name]; s != nil {
		return s
	}
	return &service.Snapshot{Service: name}
}

// serviceChanged returns a channel that is closed when the service's records next change.
func (m *mirror) serviceChanged(name string) <-chan struct{} {
	m.mu.Lock()
	defer m.mu.Unlock()
	ch, ok := m.waiting[name]
	if !ok {
		ch = make(chan struct{})
		m.waiting[name] = ch
	}
	return ch
}

// all returns every snapshot, in unspecified order.
func (m *mirror) all() []*service.Snapshot {
	m.mu.Lock()
	defer m.mu.Unlock()
	return slices.Collect(maps.Values(m.services))
}

// takeDirty returns the services changed since the last call.
func (m *mirror) takeDirty() []*service.Snapshot {
	m.mu.Lock()
	defer m.mu.Unlock()
	out := make([]*service.Snapshot, 0, len(m.dirty))
	for name := range m.dirty {
		s := m.services[name]
		if s == nil {
			s = &service.Snapshot{Service: name}
		}
		out = append(out, s)
	}
	clear(m.dirty)
	return out
}

// gatewayRecords returns the registered gateways, sorted by name.
func (m *mirror) gatewayRecords() (out []service.Gateway) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, name := range slices.Sorted(maps.Keys(m.gateways)) {
		out = append(out, m.gateways[name].Value)
	}
	return out
}

func (m *mirror) gatewayRecord(name string) service.Doc[service.Gateway] {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.gateways[name]
}

func (m *mirror) hostRecord(name string) service.Doc[fleet.Host] {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.hosts[name]
}

// draining returns the set of hosts that an operator is draining.
func (m *mirror) draining() map[string]bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	var out map[string]bool
	for name, h := range m.hosts {
		if h.Value.Draining && !h.Value.Retired {
			if out == nil {
				out = map[string]bool{}
			}
			out[name] = true
		}
	}
	return out
}

func (m *mirror) isHostRetired(host string) bool { return m.hostRecord(host).Value.Retired }

// corruptRecords returns the decode errors of records that belong to no service.
func (m *mirror) corruptRecords() map[store.Key]string {
	m.mu.Lock()
	defer m.mu.Unlock()
	return maps.Clone(m.corrupt)
}

func (m *mirror) hostNames() []string {
	m.mu.Lock()
	defer m.mu.Unlock()
	return slices.Collect(maps.Keys(m.hosts))
}

// publishedRoutes returns all published routes and the store sequence of their last change. For a
// corrupt record it substitutes the last known good route, so that the service stays in the route
// table. If there is none, the service is omitted rather than marked as deleted.
func (m *mirror) publishedRoutes() ([]routetable.Route, uint64) {
	m.mu.Lock()
	defer m.mu.Unlock()
	out := make([]routetable.Route, 0, len(m.services))
	for _, s := range m.services {
		if r, ok := publishedRoute(s); ok {
			r.Revoked = m.revoked[s.Service]
			out = append(out, r)
		}
	}
	return out, m.routesAt
}

// publishedRoute returns the service's route table entry. It returns false if the route is unknown,
// or is being held back because the store was restored from a backup.
func publishedRoute(s *service.Snapshot) (routetable.Route, bool) {
	if s.Routes.Exists() {
		r := s.Routes.Value.Plan
		r.Sequence = s.Routes.Version
		return r, !s.Routes.Value.Withheld
	}
	r, known := s.FallbackRoutes()
	r.Sequence = corruptRoutesVersion(s)
	return r, known
}

// corruptRoutesVersion returns the store version of s's routes record if undecodable, or else zero.
func corruptRoutesVersion(s *service.Snapshot) uint64 {
	for _, b := range s.Corrupt {
		if b.Kind == service.KindRoutes {
			return b.Version
		}
	}
	return 0
}

// markAllDirty queues every service for reconciliation.
func (m *mirror) markAllDirty() {
	m.mu.Lock()
	defer m.mu.Unlock()
	for name := range m.services {
		m.dirty[name] = true
	}
}

// slotsOn counts the instances placed on a host, including those that are marked to stop.
func (m *mirror) slotsOn(host string) int {
	m.mu.Lock()
	defer m.mu.Unlock()
	n := 0
	for _, s := range m.services {
		for _, r := range s.Revisions {
			for _, slot := range slices.Concat(r.Value.Slots, r.Value.Leaving) {
				if slot.Host == host {
					n++
				}
			}
		}
	}
	return n
}

// markDirty queues the service for reconciliation.
func (m *mirror) markDirty(name string) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.dirty[name] = true
}

// lastSequence returns the sequence of the last commit in the mirror.
func (m *mirror) lastSequence() uint64 {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.sequence
}

func (m *mirror) wakeReconciler() { notify.Signal(m.wake) }

// updateRevokedLocked recomputes which of the services' slots (instance placements) must no longer
// receive traffic, and reports whether the route table changes as a result.
func (m *mirror) updateRevokedLocked(services map[string]*service.Snapshot) (changed bool) {
	for name, s := range services {
		route, _ := publishedRoute(s)
		revoked, evicted := s.RevokedSlots(route, m.excludedLocked)
		changed = changed || !slices.Equal(revoked, m.revoked[name]) || evicted != m.evicted[name]
		if m.evicted[name] = evicted; !evicted {
			delete(m.evicted, name)
		}
		if m.revoked[name] = revoked; revoked == nil {
			delete(m.revoked, name)
		}
	}
	return changed
}

// excludedLocked reports whether an operator has retired the host or revoked its identity.
func (m *mirror) excludedLocked(host string) bool {
	return m.hosts[host].Value.Retired || m.revokedHosts[host]
}

func (m *mirror) copyRevokedHosts() map[string]bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	return maps.Clone(m.revokedHosts)
}

// revokedHostPrefix starts the name of a host's revocation record.
const revokedHostPrefix = "host."

// revokedHost returns the host's name if k is the key of a host's revocation record.
func revokedHost(k store.Key) (string, bool) {
	name, ok := strings.CutPrefix(k.Name, revokedHostPrefix)
	return name, ok && k.Kind == service.KindRevoked
}
