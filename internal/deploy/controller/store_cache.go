package controller

import (
	"maps"
	"slices"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/fairlead-platform/fairlead/internal/base/authz"
	"github.com/fairlead-platform/fairlead/internal/base/identity"
	"github.com/fairlead-platform/fairlead/internal/base/notify"
	"github.com/fairlead-platform/fairlead/internal/control/table"
	"github.com/fairlead-platform/fairlead/internal/deploy/exposure"
	"github.com/fairlead-platform/fairlead/internal/deploy/job"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/policy"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/internal/schema/rules"
	"github.com/fairlead-platform/fairlead/internal/store"
)

// storeCache holds what the controller derives from the tables: the snapshot of each service, and the route table.
type storeCache struct {
	digestKey string // HMAC key for hashing revision settings
	usage     *hostUsage

	// tables is what the other fields are derived from. It is replaced while mu is held, and before anything is notified.
	tables atomic.Pointer[table.Snapshot]

	mu sync.Mutex
	// routesSequence is the sequence number of the last commit that changed the route table.
	routesSequence uint64
	staleRoutes    staleRoutes
	services       map[string]*service.Snapshot   // snapshots are replaced, never modified
	revokedSlots   map[string][]routing.SlotRange // slots barred from traffic, by service
	standbys       map[string]standby             // added to the stored routes, by service
	claims         map[string]string              // owning service by DNS name
	access         *exposure.Index
	rules          *ruleSets
	applications   *applications
	jobRuns        map[string]service.Revision // placements of the runs that have workers, by record name
	dirty          map[string]bool             // services changed since the last takeDirty
	routesChanged  notify.Broadcast            // notified when routesSequence changes
	wake           chan struct{}               // signals the reconciler to take the dirty services
	watchers       map[string]chan struct{}    // by service; closed on its next change

	hostsVersion    uint64 // see hostRecordVersion
	retiredHosts    map[string]bool
	revokedHosts    map[string]bool // hosts whose identity was revoked; only grows (ADR 0030)
	onExcludedHosts map[string]bool // services with a routed instance on a revoked or retired host
}

// newStoreCache returns an empty cache. digestKey is the HMAC key for hashing revision settings.
func newStoreCache(digestKey string) *storeCache {
	sc := &storeCache{
		digestKey:    digestKey,
		usage:        newHostUsage(),
		wake:         make(chan struct{}, 1),
		revokedSlots: map[string][]routing.SlotRange{},
		standbys:     map[string]standby{},
		services:     map[string]*service.Snapshot{},
		claims:       map[string]string{},
		access:       exposure.NewIndex(),
		rules:        newRuleSets(),
		applications: newApplications(),
		jobRuns:      map[string]service.Revision{},
		dirty:        map[string]bool{},
		watchers:     map[string]chan struct{}{},

		retiredHosts:    map[string]bool{},
		revokedHosts:    map[string]bool{},
		onExcludedHosts: map[string]bool{},
	}
	sc.tables.Store(table.Empty())
	return sc
}

// load replaces the cache's contents with what follows from the tables.
func (sc *storeCache) load(tables *table.Snapshot) {
	documents := tables.Documents()
	sc.mu.Lock()
	defer sc.mu.Unlock()
	sc.tables.Store(tables)
	for name := range sc.services {
		sc.markChangedLocked(name)
	}
	before := sc.services
	sc.services = map[string]*service.Snapshot{}
	sc.claims = map[string]string{}
	clear(sc.retiredHosts)
	sc.access = exposure.NewIndex()
	sc.rules.load(documents, &sc.staleRoutes)
	sc.applications.reset()
	staleRuns := maps.Clone(sc.jobRuns)
	u := &cacheUpdate{cache: sc, original: before, edited: map[string]*service.Snapshot{}}
	for _, d := range documents {
		u.addDocument(d)
		if d.Kind == job.KindRun.Name {
			delete(staleRuns, d.Name)
		}
	}
	for name := range staleRuns {
		u.setRun(name, service.Revision{})
	}
	for name, s := range before {
		sc.usage.replaceService(s, u.edited[name])
	}
	for name, s := range u.edited {
		if before[name] == nil {
			sc.usage.replaceService(nil, s)
		}
	}
	sc.hostsVersion++
	clear(sc.revokedSlots)
	clear(sc.standbys)
	clear(sc.onExcludedHosts)
	sc.deriveRoutesLocked(u.edited)
	sc.routesSequence = tables.Sequence()
	sc.staleRoutes.addAll()
	sc.routesChanged.Notify()
	sc.commitLocked(u)
}

// routeKinds are the kinds of record that the route table is made of, besides those of a service's own snapshot.
var routeKinds = []string{
	service.KindRoutes.Name, rules.Kind.Name, policy.Kind.Name, policy.KindExposure.Name, policy.KindSources.Name,
	policy.KindHold.Name, authz.KindMode.Name,
}

// apply updates the cache with the next commit, which the tables include, and reports what that has changed.
func (sc *storeCache) apply(tables *table.Snapshot, commit store.Commit) (changed storeChanges) {
	sc.mu.Lock()
	defer sc.mu.Unlock()
	before := sc.tables.Swap(tables)
	u := &cacheUpdate{cache: sc, original: sc.services, edited: map[string]*service.Snapshot{}}
	for _, change := range commit.Changes {
		u.applyChange(change)
		changed.routes = changed.routes || slices.Contains(routeKinds, change.Kind)
		changed.gateways = changed.gateways || change.Kind == service.KindGateway.Name
		changed.hosts = changed.hosts || restrictsHosts(change.Key, before, tables)
	}
	if changed.hosts {
		sc.hostsVersion++
		changed.routes = sc.deriveRoutesLocked(sc.services) || changed.routes
	}
	placed := u.placementEdits()
	for name, s := range placed {
		sc.usage.replaceService(u.original[name], s)
	}
	for _, name := range u.affinity {
		if s := sc.services[name]; s != nil && placed[name] == nil {
			placed[name] = s
		}
	}
	changed.routes = sc.deriveRoutesLocked(placed) || changed.routes || u.changesPublishedSettings()
	if changed.routes {
		sc.routesSequence = commit.Sequence
		sc.routesChanged.Notify()
	}
	sc.commitLocked(u)
	return changed
}

// restrictsHosts reports whether a changed record affects which hosts may be used. A host that merely joins does not.
func restrictsHosts(k store.Key, before, after *table.Snapshot) bool {
	if k.Kind == service.KindHost.Name {
		was, is := docOf(before, service.KindHost, k.Name).Value, docOf(after, service.KindHost, k.Name).Value
		return was.Retired != is.Retired || was.Draining != is.Draining
	}
	_, revoked := revokedHost(k)
	return revoked || k.Kind == policy.KindHold.Name
}

// commitLocked installs the edited snapshots and marks their services as changed.
func (sc *storeCache) commitLocked(u *cacheUpdate) {
	for name, s := range u.edited {
		if old := sc.services[name]; old != nil {
			sc.applications.touch(old.Desired.Value.Template.Application, name)
		}
		sc.applications.touch(s.Desired.Value.Template.Application, name)
		s.Hold, s.Dependencies = service.Hold{}, nil
		if sc.services[name] = s; s.Empty() {
			delete(sc.services, name)
		}
		sc.staleRoutes.add(name)
		sc.markChangedLocked(name)
	}
	sc.deriveHoldsLocked()
}

func (sc *storeCache) markChangedLocked(serviceName string) {
	sc.dirty[serviceName] = true
	if ch, ok := sc.watchers[serviceName]; ok {
		close(ch)
		delete(sc.watchers, serviceName)
	}
}

// snapshot returns a service's records. It never returns nil.
func (sc *storeCache) snapshot(name string) *service.Snapshot {
	sc.mu.Lock()
	defer sc.mu.Unlock()
	return sc.snapshotLocked(name)
}

func (sc *storeCache) snapshotLocked(name string) *service.Snapshot {
	if s := sc.services[name]; s != nil {
		return s
	}
	return &service.Snapshot{Service: name}
}

// serviceChanged returns a channel that is closed when the service's records next change.
func (sc *storeCache) serviceChanged(name string) <-chan struct{} {
	sc.mu.Lock()
	defer sc.mu.Unlock()
	ch, ok := sc.watchers[name]
	if !ok {
		ch = make(chan struct{})
		sc.watchers[name] = ch
	}
	return ch
}

// serviceSnapshots returns the records of every service, in unspecified order.
func (sc *storeCache) serviceSnapshots() []*service.Snapshot {
	sc.mu.Lock()
	defer sc.mu.Unlock()
	return slices.Collect(maps.Values(sc.services))
}

// takeDirty returns the services that are queued for reconciliation, and empties the queue.
func (sc *storeCache) takeDirty() []*service.Snapshot {
	sc.mu.Lock()
	defer sc.mu.Unlock()
	out := make([]*service.Snapshot, 0, len(sc.dirty))
	for name := range sc.dirty {
		out = append(out, sc.snapshotLocked(name))
	}
	clear(sc.dirty)
	return out
}

// hostRecordVersion returns a number that changes whenever a host is drained, retired or revoked.
func (sc *storeCache) hostRecordVersion() uint64 {
	sc.mu.Lock()
	defer sc.mu.Unlock()
	return sc.hostsVersion
}

// publishedRoute returns the service's route table entry. It returns false if the route is unknown,
// or is being held back because the store was restored from a backup. The entry of a stopped service
// has no splits, so that its requests are refused instead of queued.
func publishedRoute(s *service.Snapshot) (r routing.Route, known bool) {
	if s.Routes.Exists() {
		r, known = s.Routes.Value.Current, !s.Routes.Value.Withheld
		r.Sequence = s.Routes.Version
	} else {
		r, known = s.Routing().FallbackRoute()
		r.Sequence = s.Routing().CorruptRoutes().Version
	}
	if s.Stopped() {
		r.Splits = nil
	}
	return r, known
}

// markAllDirty queues every service for reconciliation.
func (sc *storeCache) markAllDirty() {
	sc.mu.Lock()
	defer sc.mu.Unlock()
	for name := range sc.services {
		sc.dirty[name] = true
	}
}

// markDirty makes the reconciler examine the service again.
func (sc *storeCache) markDirty(name string) {
	sc.mu.Lock()
	defer sc.mu.Unlock()
	sc.dirty[name] = true
	sc.wakeReconciler()
}

func (sc *storeCache) wakeReconciler() { notify.Signal(sc.wake) }

// deriveRoutesLocked recomputes the services' standbys, and which of their slots are barred from
// traffic. It reports whether the route table changes as a result.
func (sc *storeCache) deriveRoutesLocked(services map[string]*service.Snapshot) (changed bool) {
	for name, s := range services {
		route, _ := publishedRoute(s)
		before, after := sc.standbys[name], sc.standbyLocked(s, route)
		delete(sc.standbys, name)
		if !after.equal(standby{}) {
			sc.standbys[name] = after
		}
		revoked, evicted := s.Routing().RevokedSlots(after.addTo(route), sc.isHostExcludedLocked)
		if !before.equal(after) || !slices.Equal(revoked, sc.revokedSlots[name]) || evicted != sc.onExcludedHosts[name] {
			changed = true
			sc.staleRoutes.add(name)
		}
		if sc.onExcludedHosts[name] = evicted; !evicted {
			delete(sc.onExcludedHosts, name)
		}
		if sc.revokedSlots[name] = revoked; revoked == nil {
			delete(sc.revokedSlots, name)
		}
	}
	return changed
}

func (sc *storeCache) copyRevokedHosts() map[string]bool {
	sc.mu.Lock()
	defer sc.mu.Unlock()
	return maps.Clone(sc.revokedHosts)
}

// revokedHostPrefix starts the name of a host's revocation record.
const revokedHostPrefix = "host."

// revokedHost returns the host's name if k is the key of a host's revocation record.
func revokedHost(k store.Key) (string, bool) {
	name, ok := strings.CutPrefix(k.Name, revokedHostPrefix)
	return name, ok && k.Kind == identity.KindRevocation.Name
}

// isHostExcludedLocked reports whether an operator has retired the host or revoked its identity.
func (sc *storeCache) isHostExcludedLocked(host string) bool {
	return sc.retiredHosts[host] || sc.revokedHosts[host]
}

func (sc *storeCache) isHostExcluded(host string) bool {
	sc.mu.Lock()
	defer sc.mu.Unlock()
	return sc.isHostExcludedLocked(host)
}
