package controller

import (
	"maps"
	"sync"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/workload/service"
)

// idleClocks tracks how long services have had no demand while all reports were arriving. The zero
// value is ready to use, so a new leader starts every clock again.
type idleClocks struct {
	mu     sync.Mutex
	clocks map[string]idleClock // by service
}

type idleClock struct{ started, observed time.Time }

// observe restarts the service's clock unless d shows that it is idle.
func (c *idleClocks) observe(name string, d service.Demand) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.clocks == nil {
		c.clocks = map[string]idleClock{}
	}
	clock, known := c.clocks[name]
	if clock.observed = time.Now(); !known || d.Total() > 0 || len(d.Unconfirmed)+len(d.Missing) > 0 {
		clock.started = clock.observed
	}
	c.clocks[name] = clock
}

// prune forgets the services that are no longer observed.
func (c *idleClocks) prune() {
	c.mu.Lock()
	defer c.mu.Unlock()
	maps.DeleteFunc(c.clocks, func(_ string, clock idleClock) bool { return time.Since(clock.observed) > resyncInterval })
}

// idleFor returns how long the service is known to have had no requests. Samples of demand show long
// requests, and the time of the last request covers those that ended between two samples.
func (c *cluster) idleFor(name string) time.Duration {
	c.idle.mu.Lock()
	clock := c.idle.clocks[name]
	c.idle.mu.Unlock()
	return min(clock.observed.Sub(clock.started), time.Since(c.demand.requests.LastRequest(name)))
}
