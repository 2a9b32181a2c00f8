package controller

import (
	"maps"
	"slices"
	"strings"
	"sync"

	"github.com/fairlead-platform/fairlead/internal/base/authz"
	"github.com/fairlead-platform/fairlead/internal/base/identity"
	"github.com/fairlead-platform/fairlead/internal/base/notify"
	"github.com/fairlead-platform/fairlead/internal/deploy/exposure"
	"github.com/fairlead-platform/fairlead/internal/deploy/job"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/policy"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/internal/schema/rules"
	"github.com/fairlead-platform/fairlead/internal/store"
)

// storeCache is a decoded in-memory copy of the store, always consistent as of one commit.
type storeCache struct {
	digestKey string // HMAC key for hashing revision settings
	usage     *hostUsage

	mu       sync.Mutex
	sequence uint64
	// routesSequence is the sequence number of the last commit that changed the route table.
	routesSequence uint64
	staleRoutes    staleRoutes
	services       map[string]*service.Snapshot            // snapshots are replaced, never modified
	revokedSlots   map[string][]routing.SlotRange          // slots barred from traffic, by service
	standbys       map[string]standby                      // added to the stored routes, by service
	gateways       map[string]service.Doc[service.Gateway] // by name
	hosts          map[string]service.Doc[fleet.Host]      // by name
	volumes        map[string]service.Doc[service.Volume]  // by name
	claims         map[string]string                       // owning service by DNS name
	access         *exposure.Index
	rules          *ruleSets
	applications   *applications
	jobRuns        map[string]service.Revision // placements of the runs that have workers, by record name
	corrupt        map[store.Key]string        // decode errors of records that belong to no service
	dirty          map[string]bool             // services changed since the last takeDirty
	routesChanged  notify.Broadcast            // notified when routesSequence changes
	wake           chan struct{}               // signals the reconciler to take the dirty services
	watchers       map[string]chan struct{}    // by service; closed on its next change

	lostPeriod service.LostPeriod // changes only while no replica runs

	hostsVersion    uint64          // see hostRecordVersion
	revokedHosts    map[string]bool // hosts whose identity was revoked; only grows (ADR 0030)
	onExcludedHosts map[string]bool // services with a routed instance on a revoked or retired host
}

// newStoreCache returns an empty cache. digestKey is the HMAC key for hashing revision settings.
func newStoreCache(digestKey string) *storeCache {
	return &storeCache{
		digestKey:    digestKey,
		usage:        newHostUsage(),
		wake:         make(chan struct{}, 1),
		revokedSlots: map[string][]routing.SlotRange{},
		standbys:     map[string]standby{},
		services:     map[string]*service.Snapshot{},
		gateways:     map[string]service.Doc[service.Gateway]{},
		hosts:        map[string]service.Doc[fleet.Host]{},
		volumes:      map[string]service.Doc[service.Volume]{},
		claims:       map[string]string{},
		access:       exposure.NewIndex(),
		rules:        newRuleSets(),
		applications: newApplications(),
		jobRuns:      map[string]service.Revision{},
		corrupt:      map[store.Key]string{},
		dirty:        map[string]bool{},
		watchers:     map[string]chan struct{}{},

		revokedHosts:    map[string]bool{},
		onExcludedHosts: map[string]bool{},
	}
}

func (sc *storeCache) lastRestore() service.LostPeriod {
	sc.mu.Lock()
	defer sc.mu.Unlock()
	return sc.lostPeriod
}

// load replaces the cache's contents with a full copy of the store, read at the given sequence.
func (sc *storeCache) load(documents []store.Document, sequence uint64) {
	sc.mu.Lock()
	defer sc.mu.Unlock()
	for name := range sc.services {
		sc.markChangedLocked(name)
	}
	before := sc.services
	sc.services = map[string]*service.Snapshot{}
	sc.gateways, sc.hosts = map[string]service.Doc[service.Gateway]{}, map[string]service.Doc[fleet.Host]{}
	sc.claims, sc.corrupt = map[string]string{}, map[store.Key]string{}
	sc.access = exposure.NewIndex()
	sc.rules.load(documents, &sc.staleRoutes)
	clear(sc.volumes)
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
	sc.sequence = sequence
	clear(sc.revokedSlots)
	clear(sc.standbys)
	clear(sc.onExcludedHosts)
	sc.deriveRoutesLocked(u.edited)
	sc.routesSequence = sequence
	sc.staleRoutes.addAll()
	sc.routesChanged.Notify()
	sc.commitLocked(u)
}

// apply updates the cache with the next commit and reports which kinds of records it changed. A
// host that merely joins does not count.
func (sc *storeCache) apply(commit store.Commit) (routes, gateways, hosts bool) {
	sc.mu.Lock()
	defer sc.mu.Unlock()
	u := &cacheUpdate{cache: sc, original: sc.services, edited: map[string]*service.Snapshot{}}
	var affinity []string // services whose session affinity may have changed
	for _, change := range commit.Changes {
		if change.Kind == rules.Kind.Name {
			affinity = append(affinity, sc.rules.sticky[change.Name]...)
			if routes = true; change.Deleted {
				sc.rules.remove(change.Name, &sc.staleRoutes)
			} else {
				sc.rules.put(change.Document, &sc.staleRoutes)
			}
			affinity = append(affinity, sc.rules.sticky[change.Name]...)
			continue
		}
		if change.Kind == policy.Kind.Name {
			affinity = append(affinity, change.Name)
		}
		routes = routes || change.Kind == service.KindRoutes.Name || change.Kind == policy.KindExposure.Name ||
			change.Kind == policy.Kind.Name || change.Kind == policy.KindSources.Name || change.Kind == authz.KindMode.Name ||
			change.Kind == policy.KindHold.Name
		gateways = gateways || change.Kind == service.KindGateway.Name
		_, revoked := revokedHost(change.Key)
		before := sc.hosts[change.Name].Value
		sc.staleRoutes.addRecord(change.Key)
		if change.Deleted || change.Kind != job.KindRun.Name { // a run's memory must not appear free meanwhile
			u.removeDocument(change.Key)
		}
		if !change.Deleted {
			u.addDocument(change.Document)
		}
		after := sc.hosts[change.Name].Value
		hosts = hosts || revoked || change.Kind == policy.KindHold.Name || before.Retired != after.Retired || before.Draining != after.Draining
	}
	sc.sequence = commit.Sequence
	if hosts { // a host may have been retired or revoked
		sc.hostsVersion++
		routes = sc.deriveRoutesLocked(sc.services) || routes
	}
	placed := u.placementEdits()
	for name, s := range placed {
		sc.usage.replaceService(u.original[name], s)
	}
	for _, name := range affinity {
		if s := sc.services[name]; s != nil && placed[name] == nil {
			placed[name] = s
		}
	}
	routes = sc.deriveRoutesLocked(placed) || routes
	routes = routes || u.changesPublishedSettings()
	if routes {
		sc.routesSequence = commit.Sequence
		sc.routesChanged.Notify()
	}
	sc.commitLocked(u)
	return routes, gateways, hosts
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

// gatewayRecords returns the registered gateways, sorted by name.
func (sc *storeCache) gatewayRecords() (out []service.Gateway) {
	sc.mu.Lock()
	defer sc.mu.Unlock()
	for _, name := range slices.Sorted(maps.Keys(sc.gateways)) {
		out = append(out, sc.gateways[name].Value)
	}
	return out
}

func (sc *storeCache) gatewayRecord(name string) service.Doc[service.Gateway] {
	sc.mu.Lock()
	defer sc.mu.Unlock()
	return sc.gateways[name]
}

func (sc *storeCache) hostRecord(name string) service.Doc[fleet.Host] {
	sc.mu.Lock()
	defer sc.mu.Unlock()
	return sc.hosts[name]
}

func (sc *storeCache) hostRecords() map[string]service.Doc[fleet.Host] {
	sc.mu.Lock()
	defer sc.mu.Unlock()
	return maps.Clone(sc.hosts)
}

// hostRecordVersion returns a number that changes whenever a host is drained, retired or revoked.
func (sc *storeCache) hostRecordVersion() uint64 {
	sc.mu.Lock()
	defer sc.mu.Unlock()
	return sc.hostsVersion
}

// corruptRecords returns the decode errors of records that belong to no service.
func (sc *storeCache) corruptRecords() map[store.Key]string {
	sc.mu.Lock()
	defer sc.mu.Unlock()
	return maps.Clone(sc.corrupt)
}

func (sc *storeCache) hostNames() []string {
	sc.mu.Lock()
	defer sc.mu.Unlock()
	return slices.Collect(maps.Keys(sc.hosts))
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

// lastSequence returns the sequence number of the last store commit in the cache.
func (sc *storeCache) lastSequence() uint64 {
	sc.mu.Lock()
	defer sc.mu.Unlock()
	return sc.sequence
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

// isHostExcludedLocked reports whether an operator has retired the host or revoked its identity.
func (sc *storeCache) isHostExcludedLocked(host string) bool {
	return sc.hosts[host].Value.Retired || sc.revokedHosts[host]
}

func (sc *storeCache) isHostExcluded(host string) bool {
	sc.mu.Lock()
	defer sc.mu.Unlock()
	return sc.isHostExcludedLocked(host)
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

// State gives other leader tasks read access to deployments. It is safe for concurrent use.
type State struct {
	cache   *storeCache
	cluster *cluster
}

// Services returns the cached records of all deployed services by name, or nil if this replica is not the
// leader. They may lack the latest writes, and must not be modified.
func (c *Controller) Services() map[string]*service.Snapshot {
	t := c.term.Load()
	if t == nil {
		return nil
	}
	out := map[string]*service.Snapshot{}
	for _, s := range t.cache.serviceSnapshots() {
		if s.Desired.Exists() {
			out[s.Service] = s
		}
	}
	return out
}

// State returns read access to the leader's deployment records. Call it only from a leader task that
// is run by the same elector as the controller.
func (c *Controller) State() State {
	t := c.term.Latest()
	return State{t.cache, t.cluster}
}

// RoutesChanged returns a channel that is closed when a route next changes.
func (s State) RoutesChanged() <-chan struct{} { return s.cache.routesChanged.Wait() }

// HasService reports whether any record of the service exists.
func (s State) HasService(service string) bool { return !s.cache.snapshot(service).Empty() }

// IsWithheld reports whether the service's route is held back after a restore.
func (s State) IsWithheld(service string) bool {
	return s.cache.snapshot(service).Routes.Value.Withheld
}

// IsActive reports whether the service exists and is not being deleted.
func (s State) IsActive(service string) bool {
	d := s.cache.snapshot(service).Desired
	return d.Exists() && !d.Value.Deleted
}

// StoppingSlots returns the slot IDs of the service's instances that are marked to be stopped, except those that serve
// until their replacements are ready.
func (s State) StoppingSlots(service string) (slots []string) {
	for _, r := range s.cache.snapshot(service).Revisions {
		for _, slot := range r.Value.Leaving {
			if r.Value.Exclusive() || !slices.Contains(r.Value.AwaitingReplacement, slot.ID) {
				slots = append(slots, slot.ID)
			}
		}
	}
	return slots
}

// CurrentSlots returns the slot IDs of the service's instances that are meant to keep running.
func (s State) CurrentSlots(service string) (slots []string) {
	for _, r := range s.cache.snapshot(service).Revisions {
		for _, slot := range r.Value.Slots {
			slots = append(slots, slot.ID)
		}
	}
	return slots
}

// IsHostExcluded reports whether the host is barred from traffic because it was revoked or retired.
func (s State) IsHostExcluded(host string) bool { return s.cache.isHostExcluded(host) }

// HasInstancesOnExcludedHosts reports whether a revision in the service's routes still has an
// instance on a revoked or retired host. A change in the result also triggers RoutesChanged.
func (s State) HasInstancesOnExcludedHosts(service string) bool {
	s.cache.mu.Lock()
	defer s.cache.mu.Unlock()
	return s.cache.onExcludedHosts[service]
}

// ReadinessCheck returns the revision's readiness probe. Its type is empty if probers cannot run it.
func (s State) ReadinessCheck(service, revision string) fleet.NetworkCheck {
	return s.cache.snapshot(service).ReadinessCheck(revision)
}
