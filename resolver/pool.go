package resolver

import (
	"slices"
	"sync"
	"sync/atomic"
	"time"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/view"
)

// pool holds the load-balancing state of one subscribed service.
type pool struct {
	service        string
	zone           string               // the client's zone
	clock          func() time.Duration // time since Open
	ejection       Ejection
	errs           pickErrors
	budget         *retryBucket
	requestRebuild func() // schedules a call to rebuild
	emit           func(Event)
	calls          *callCount // request totals across all services; may be nil

	table     atomic.Pointer[table] // nil without a view or fallback; see loadTable
	needsLoad atomic.Bool           // a persisted view has not been loaded yet
	load      func()                // passes the persisted view to setInitialView; nil if there is none
	ejections atomic.Uint64
	dirty     atomic.Bool // endpoints were ejected since the table was built

	mu      sync.Mutex
	view    *view.Service
	members []*member                 // in rotation, sorted by ID
	removed map[string]*endpointStats // keyed by instance ID; retained until all requests are reported
}

// newPool returns a service's load-balancing state. calls holds the request totals of all services,
// clock returns the time since Open, and emit receives events. requestRebuild must schedule
// [pool.rebuild]; it is called when a failing endpoint is suspended.
func newPool(service string, cfg *Config, calls *callCount, clock func() time.Duration, requestRebuild func(), emit func(Event)) *pool {
	p := &pool{
		service: service, zone: cfg.Zone, calls: calls, clock: clock, ejection: cfg.Ejection, errs: newPickErrors(service),
		budget: newRetryBucket(cfg.Retry), requestRebuild: requestRebuild, emit: emit, removed: map[string]*endpointStats{},
	}
	if addresses := cfg.Fallback[service]; len(addresses) > 0 {
		for _, a := range addresses {
			p.members = append(p.members, &member{
				&view.Endpoint{Address: a, Weight: view.FullWeight, Verdict: view.Unknown, HealthUnknown: true}, &endpointStats{}, view.FullWeight, view.FullWeight,
			})
		}
		t := newTable(nil, p.members, "")
		t.fallback = true
		p.table.Store(t)
	}
	return p
}

// setView replaces the endpoints and weights that the pool picks from with those in v.
func (p *pool) setView(v *view.Service) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if v == p.view {
		return
	}
	p.setViewLocked(v)
}

func (p *pool) setViewLocked(v *view.Service) {
	p.view, p.members = v, p.buildMembersLocked(v)
	p.table.Store(newTable(v, p.members, p.zone))
	p.needsLoad.Store(false)
}

// loadTable returns the load-balancing table, first loading the view cached on disk if needed.
func (p *pool) loadTable() *table {
	if p.needsLoad.Load() {
		p.load()
		p.needsLoad.Store(false)
	}
	return p.table.Load()
}

// setInitialView applies v, the endpoint list cached on disk, unless the pool already has one.
func (p *pool) setInitialView(v *view.Service) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if v != nil && p.view == nil {
		p.setViewLocked(v)
	}
}

// current returns the service's load-balancing table, or nil if its endpoints are not yet known.
func (p *pool) current() *table {
	if t := p.table.Load(); t != nil {
		return t
	}
	return p.loadTable()
}

// buildMembersLocked returns v's endpoints in rotation, each with its existing request statistics.
// v.Endpoints and p.members must be sorted by ID.
func (p *pool) buildMembersLocked(v *view.Service) []*member {
	before := p.members
	storage := make([]member, v.InRotation())
	var fresh []endpointStats
	if len(before) == 0 && len(p.removed) == 0 { // allocate in bulk: hundreds of views may load at startup
		fresh = make([]endpointStats, len(storage))
	}
	out := make([]*member, 0, len(storage))
	for i := range v.Endpoints {
		e := &v.Endpoints[i]
		if !e.InRotation() {
			continue
		}
		for len(before) > 0 && before[0].ID < e.ID {
			p.retireStats(before[0].endpointStats)
			before = before[1:]
		}
		m := &storage[len(out)]
		m.Endpoint, m.weight = e, int64(e.Weight)
		if len(before) > 0 && before[0].ID == e.ID {
			m.endpointStats, before = before[0].endpointStats, before[1:]
		} else if fresh != nil {
			m.endpointStats = &fresh[len(out)]
			m.endpointStats.id = e.ID
		} else {
			m.endpointStats = p.acquireStats(e.ID)
		}
		out = append(out, m)
	}
	for _, m := range before {
		p.retireStats(m.endpointStats)
	}
	setEffectiveWeights(v, out)
	return out
}

// acquireStats returns an instance's request statistics: those saved by retireStats, or new ones.
func (p *pool) acquireStats(id string) *endpointStats {
	if n := p.removed[id]; n != nil {
		delete(p.removed, id)
		return n
	}
	return &endpointStats{id: id}
}

// retireStats saves the statistics of an endpoint that was removed, so that its last requests are
// still reported and an ejection still applies if the endpoint comes back.
func (p *pool) retireStats(n *endpointStats) {
	if n.id != "" {
		p.removed[n.id] = n
	}
}

// tick runs once a second to refill the retry budget, and to suspend or restore failing endpoints. It
// returns each instance's request counts since the previous call. now is the time since Open.
func (p *pool) tick(now time.Duration) (rows []*pb.InstanceOutcomes) {
	p.mu.Lock()
	defer p.mu.Unlock()
	var requests uint64
	flush := func(n *endpointStats) (active bool) {
		r := n.flush()
		if r == nil {
			return false
		}
		requests += uint64(r.GetOk()) + uint64(r.GetFailed())
		p.calls.good.Add(uint64(r.GetOk()))
		p.calls.failed.Add(uint64(r.GetFailed()))
		if n.id != "" {
			rows = append(rows, r)
		}
		return true
	}
	for _, m := range p.members {
		flush(m.endpointStats)
	}
	for id, n := range p.removed {
		if !flush(n) && n.inflight.Load() == 0 && (!n.ejected.Load() || now >= n.ejectedUntil) {
			delete(p.removed, id)
		}
	}
	p.budget.refill(requests)
	if restored, ejected := p.restoreExpiredLocked(now), p.ejectByRateLocked(now); restored || ejected {
		p.rebuildTableLocked()
	}
	return rows
}

// rebuild recomputes the load-balancing table if an endpoint was ejected since it was built.
func (p *pool) rebuild() {
	if !p.dirty.Swap(false) {
		return
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.rebuildTableLocked()
}

func (p *pool) rebuildTableLocked() {
	old := p.table.Load()
	if old == nil {
		return
	}
	t := newTable(p.view, p.members, p.zone)
	t.fallback = old.fallback
	p.table.Store(t)
}

// degradedZones returns, sorted, the zones that use unhealthy endpoints for lack of healthy ones.
func degradedZones(v *view.Service) []string {
	seen := map[string]bool{}
	var out []string
	for i := range v.Endpoints {
		if z := v.Endpoints[i].Zone; !seen[z] {
			if seen[z] = true; isDegradedZone(v, z) {
				out = append(out, z)
			}
		}
	}
	slices.Sort(out)
	return out
}
