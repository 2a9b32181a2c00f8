package gateway

import (
	"maps"
	"slices"
	"sync"
	"sync/atomic"
)

// activeBackends lists the instances that have requests, connections or unreported outcomes. Periodic
// work visits only these, so an idle instance costs no CPU. It is safe for concurrent use.
type activeBackends struct {
	mu      sync.Mutex
	members map[*backend]struct{}
}

// activity is an instance's state in activeBackends.
type activity struct {
	attempts atomic.Int32
	listed   atomic.Bool
}

// begin lists b at least until the matching call to end. Outcomes must be recorded between the two.
func (a *activeBackends) begin(b *backend) {
	if b.activity.attempts.Add(1); b.activity.listed.Load() {
		return
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	a.members[b] = struct{}{}
	b.activity.listed.Store(true)
}

func (a *activeBackends) end(b *backend) { b.activity.attempts.Add(-1) }

func (a *activeBackends) list() []*backend {
	a.mu.Lock()
	defer a.mu.Unlock()
	return slices.Collect(maps.Keys(a.members))
}

// listAndPrune is like list, and then removes the instances that have no requests or connections. The
// caller must flush the outcomes of the result.
func (a *activeBackends) listAndPrune() []*backend {
	a.mu.Lock()
	defer a.mu.Unlock()
	all := slices.Collect(maps.Keys(a.members))
	for _, b := range all {
		// Clear the flag first: a concurrent begin then either sees that, or is counted here.
		b.activity.listed.Store(false)
		if b.activity.attempts.Load() > 0 || b.pool.HasConnections() {
			b.activity.listed.Store(true)
		} else {
			delete(a.members, b)
		}
	}
	return all
}
