package resolver

import (
	"cmp"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/gateway/rescue"
	"github.com/fairlead-platform/fairlead/internal/stream/balance"
	"github.com/fairlead-platform/fairlead/internal/stream/outlier"
	"github.com/fairlead-platform/fairlead/internal/stream/retrypolicy"
	"github.com/fairlead-platform/fairlead/view"
)

// serviceBalancer holds the load-balancing state of one subscribed service.
type serviceBalancer struct {
	service        string
	isFurtherPort  bool                 // it belongs to the service's own balancer; see ports
	zone           string               // the client's zone
	requireMTLS    bool                 // the service is in Config.RequireMTLS
	clock          func() time.Duration // time since Open
	ejection       Ejection
	errs           pickErrors
	budget         *retrypolicy.Budget
	requestRebuild func() // schedules calls to rebuildIfDirty and Resolver.followRules
	emit           func(Event)
	onRefused      func(service, instance string) // may be nil
	requests       *requestCounters               // shared by all services

	table      atomic.Pointer[pickTable] // nil until the first pick, unless there is a fallback; see loadTable
	needsTable atomic.Bool               // there is a view, but no table has been built for it
	needsLoad  atomic.Bool               // a persisted view has not been loaded yet
	denied     atomic.Bool               // view has no endpoints because the policy denies this caller
	load       func()                    // passes the persisted view to setInitialView; nil if there is none
	ejections  atomic.Uint64
	detector   outlier.Detector
	dirty      atomic.Bool                                 // endpoints were ejected since the table was built
	ports      atomic.Pointer[map[string]*serviceBalancer] // see furtherPorts; copy-on-write under mu

	trial        atomic.Pointer[rescue.Trial] // nil unless a revision is unverified
	ruleText     atomic.Pointer[string]       // the view's rules; nil until it has had some
	rules        atomic.Pointer[serviceRules] // see Resolver.currentRules
	backendOnly  atomic.Bool                  // only another service's rules have subscribed to it
	subscribedAt time.Duration                // time since Open
	neededAt     time.Duration                // when a rule last named it; guarded by Resolver.mu

	mu            sync.Mutex
	view          *view.Service
	endpoints     []*lbEndpoint              // in rotation, sorted by ID
	removedStats  map[string]removedEndpoint // keyed by instance ID; retained until all requests are reported
	busyRevisions []string                   // those that had requests in flight at the last sample
}

// removedEndpoint is what remains of an endpoint that has left the rotation.
type removedEndpoint struct {
	*endpointStats
	revision string
}

// newServiceBalancer returns the balancer for one service. clock must return the time since Open.
// requestRebuild is called after an endpoint is ejected. It must schedule rebuildIfDirty, which
// recomputes the load-balancing table.
func newServiceBalancer(
	service string, cfg *Config, requests *requestCounters, clock func() time.Duration,
	requestRebuild func(), emit func(Event),
) *serviceBalancer {
	p := &serviceBalancer{
		service: service, zone: cfg.Zone, requests: requests, clock: clock, ejection: cfg.Ejection, errs: newPickErrors(service),
		budget: retrypolicy.NewBudget(cfg.Retry.Ratio, cfg.Retry.MinPerSecond), requestRebuild: requestRebuild, emit: emit, removedStats: map[string]removedEndpoint{},
		requireMTLS: slices.Contains(cfg.RequireMTLS, service),
	}
	if addresses := cfg.Fallback[service]; len(addresses) > 0 {
		for _, a := range addresses {
			p.endpoints = append(p.endpoints, &lbEndpoint{
				&view.Endpoint{Address: a, Weight: view.FullWeight, Verdict: view.Unknown, HealthUnknown: true},
				&endpointStats{}, view.FullWeight, view.FullWeight,
			})
		}
		p.table.Store(newPickTable(nil, p.endpoints, "", ""))
	}
	return p
}

// setView replaces the balancer's endpoints and weights with those in v.
func (sb *serviceBalancer) setView(v *view.Service) {
	sb.mu.Lock()
	defer sb.mu.Unlock()
	if v != sb.view {
		sb.setViewLocked(v)
	}
}

func (sb *serviceBalancer) setViewLocked(v *view.Service) {
	if v.Rules != *cmp.Or(sb.ruleText.Load(), new(string)) { // before the table, which tells readers that there is a view
		sb.ruleText.Store(new(v.Rules))
		sb.requestRebuild()
	}
	sb.view = v
	sb.followTrial(v)
	sb.updatePortsLocked()
	// Tables and statistics take more memory than the view, and a program may pick from few of its services.
	if sb.table.Load() == nil {
		sb.needsTable.Store(true)
	} else {
		sb.buildTableLocked()
	}
	sb.needsLoad.Store(false)
}

func (sb *serviceBalancer) buildTableLocked() {
	sb.endpoints = sb.buildEndpointsLocked(sb.view)
	sb.table.Store(newPickTable(sb.view, sb.endpoints, sb.zone, ""))
	sb.needsTable.Store(false)
}

// loadView loads the view cached on disk, if that is still needed.
func (sb *serviceBalancer) loadView() {
	if sb.needsLoad.Load() {
		sb.load()
		sb.needsLoad.Store(false)
	}
}

// loadTable returns the load-balancing table, building it on first use. It returns nil if the endpoints
// are not yet known.
func (sb *serviceBalancer) loadTable() *pickTable {
	if sb.loadView(); sb.needsTable.Load() {
		sb.mu.Lock()
		defer sb.mu.Unlock()
		if sb.needsTable.Load() {
			sb.buildTableLocked()
		}
	}
	return sb.table.Load()
}

// setInitialView applies v, the view cached on disk, unless the balancer already has a view.
func (sb *serviceBalancer) setInitialView(v *view.Service) {
	sb.mu.Lock()
	defer sb.mu.Unlock()
	if v != nil && sb.view == nil {
		sb.setViewLocked(v)
	}
}

// current returns the view or, if there is none, the fallback addresses. It does not build a table.
func (sb *serviceBalancer) current() (v *view.Service, fallback []string) {
	sb.loadView()
	sb.mu.Lock()
	defer sb.mu.Unlock()
	if sb.view == nil {
		for _, m := range sb.endpoints {
			fallback = append(fallback, m.Address)
		}
	}
	return sb.view, fallback
}

// buildEndpointsLocked returns v's endpoints in rotation, each with its existing request statistics.
// Both v's endpoints and the balancer's must be sorted by ID.
func (sb *serviceBalancer) buildEndpointsLocked(v *view.Service) []*lbEndpoint {
	before := sb.endpoints
	storage := make([]lbEndpoint, v.InRotation())
	var fresh []endpointStats
	if len(before) == 0 && len(sb.removedStats) == 0 { // allocate in bulk: hundreds of views may load at startup
		fresh = make([]endpointStats, len(storage))
	}
	out := make([]*lbEndpoint, 0, len(storage))
	for i := range v.Endpoints {
		e := &v.Endpoints[i]
		if !e.InRotation() {
			continue
		}
		for len(before) > 0 && before[0].ID < e.ID {
			sb.saveRemovedStats(before[0])
			before = before[1:]
		}
		m := &storage[len(out)]
		m.Endpoint, m.weight = e, int64(e.Weight)
		if len(before) > 0 && before[0].ID == e.ID {
			m.endpointStats, before = before[0].endpointStats, before[1:]
		} else if fresh != nil {
			m.endpointStats = &fresh[len(out)]
			m.endpointStats.id = e.ID
		} else if removed, ok := sb.removedStats[e.ID]; ok {
			m.endpointStats = removed.endpointStats
			delete(sb.removedStats, e.ID)
		} else {
			m.endpointStats = &endpointStats{id: e.ID}
		}
		out = append(out, m)
	}
	for _, m := range before {
		sb.saveRemovedStats(m)
	}
	setEffectiveWeights(v, out)
	return out
}

// saveRemovedStats keeps the statistics of an endpoint that left the rotation. This lets its last
// requests be reported, and keeps it ejected if it comes back.
func (sb *serviceBalancer) saveRemovedStats(m *lbEndpoint) {
	if m.id != "" {
		sb.removedStats[m.id] = removedEndpoint{m.endpointStats, m.Revision}
	}
}

// tick runs once a second to refill the retry budget, and to start and end penalties and ejections. It
// returns each instance's request counts since the previous call.
func (sb *serviceBalancer) tick(uptime time.Duration) (outcomes []*pb.InstanceOutcomes) {
	sb.mu.Lock()
	defer sb.mu.Unlock()
	for _, port := range sb.furtherPorts() {
		port.tick(uptime)
	}
	hung := sb.recordOverdueLocked(time.Now(), uptime)
	var requests uint64
	flush := func(n *endpointStats) (active bool) {
		r := n.flush()
		if r == nil {
			return false
		}
		requests += uint64(r.GetOk()) + uint64(r.GetFailed())
		sb.requests.good.Add(uint64(r.GetOk()))
		sb.requests.failed.Add(uint64(r.GetFailed()))
		if n.id != "" && !n.isActivator() {
			outcomes = append(outcomes, r)
		}
		return true
	}
	for _, m := range sb.endpoints {
		flush(m.endpointStats)
	}
	for id, n := range sb.removedStats {
		if !flush(n.endpointStats) && n.inflight.Load() == 0 && (!n.ejected.Load() || uptime >= n.ejections.Until) {
			delete(sb.removedStats, id)
		}
	}
	sb.budget.Refill(requests)
	restored, penalized := sb.restoreExpiredLocked(uptime), sb.evaluatePenaltiesLocked(uptime)
	ejected, routesChanged := sb.ejectByRateLocked(uptime), sb.ejectRoutesLocked(uptime)
	if hung || restored || penalized || ejected || routesChanged {
		sb.rebuildPickTableLocked()
	}
	return outcomes
}

// rebuildIfDirty recomputes the load-balancing table if an endpoint was ejected since it was built.
func (sb *serviceBalancer) rebuildIfDirty() {
	for _, port := range sb.furtherPorts() {
		port.rebuildIfDirty()
	}
	if !sb.dirty.Swap(false) {
		return
	}
	sb.mu.Lock()
	defer sb.mu.Unlock()
	sb.rebuildPickTableLocked()
}

// rebuildPickTableLocked recomputes the load-balancing table to reflect penalties and ejections.
func (sb *serviceBalancer) rebuildPickTableLocked() {
	if sb.table.Load() != nil {
		sb.table.Store(newPickTable(sb.view, sb.endpoints, sb.zone, ""))
	}
}

// degradedZones returns the zones in which the fraction guard is ignoring health, sorted by name.
func degradedZones(v *view.Service) []string {
	v = cmp.Or(v.Standby, v)
	seen := map[string]bool{}
	var out []string
	for i := range v.Endpoints {
		if z := v.Endpoints[i].Zone; !seen[z] {
			if seen[z] = true; balance.ZoneDegraded(v, z) {
				out = append(out, z)
			}
		}
	}
	slices.Sort(out)
	return out
}
