package controller

import (
	"maps"
	"strings"
	"sync"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
	"github.com/fairlead-platform/fairlead/internal/deploy/workload/service"
)

// clocks holds the controller's timers, such as retry delays and how long a revision has been unused.
// They use the leader's monotonic clock, and restart whenever a leader is elected.
type clocks struct {
	mu           sync.Mutex
	waiting      map[string]retryTimer     // by saga ID
	unreferenced map[string]time.Time      // when each revision became unused
	exits        map[string]exitCount      // by service.SlotKey
	contacts     map[string]gatewayContact // by host
}

// gatewayContact is the last report from a gateway that a host is connected to it.
type gatewayContact struct {
	gateway string
	at      time.Time
}

// exitCount tracks how many of an instance's crashes have been added to the event history.
type exitCount struct {
	recorded int
	at       time.Time // time of the last event, if any
}

// retryTimer tracks when a saga that failed may run again.
type retryTimer struct {
	attempt    int32
	undo       bool      // the saga is undoing its steps
	generation int32     // generation of the desired state at the last undo attempt
	retryAt    time.Time // copy of saga.Record.RetryAt; a change restarts the timer
	until      time.Time // when the backoff expires
}

func newClocks() clocks {
	return clocks{waiting: map[string]retryTimer{}, unreferenced: map[string]time.Time{}, exits: map[string]exitCount{}, contacts: map[string]gatewayContact{}}
}

// due reports whether saga r may be retried: its backoff has elapsed since this leader first saw it
// waiting. A failed undo blocks new requests, so it is also retried once, immediately, whenever the
// generation of the service's desired state increases.
func (c *clocks) due(r saga.Record, generation int32) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	w, ok := c.waiting[r.ID]
	if !ok || w.attempt != r.Attempt || !w.retryAt.Equal(r.RetryAt) {
		if !w.undo {
			w.generation = generation
		}
		w = retryTimer{attempt: r.Attempt, undo: r.State == saga.Compensating, generation: w.generation, retryAt: r.RetryAt, until: time.Now().Add(r.Backoff)}
	}
	if w.undo && generation > w.generation {
		w.generation, w.until = generation, time.Now()
	}
	c.waiting[r.ID] = w
	return !time.Now().Before(w.until)
}

// retryTime returns when a waiting saga is due, or zero if it has no timer.
func (c *clocks) retryTime(id string) time.Time {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.waiting[id].until
}

// retryUndosNow makes every saga whose undo failed due for an immediate retry.
func (c *clocks) retryUndosNow() {
	c.mu.Lock()
	defer c.mu.Unlock()
	for id, w := range c.waiting {
		if w.undo {
			w.until = time.Now()
			c.waiting[id] = w
		}
	}
}

// unreferencedFor returns how long the revision has been unused. The first call starts the timer.
func (c *clocks) unreferencedFor(revision string) time.Duration {
	c.mu.Lock()
	defer c.mu.Unlock()
	since, ok := c.unreferenced[revision]
	if !ok {
		c.unreferenced[revision] = time.Now()
		return 0
	}
	return time.Since(since)
}

// Key prefixes in clocks.unreferenced. The space prevents collisions with revision names.
const (
	strayPrefix = "stray "
	warmPrefix  = "warm "
)

// strayFor returns how long a host has been running an instance that is not assigned to it.
func (c *clocks) strayFor(slotKey string) time.Duration {
	return c.unreferencedFor(strayPrefix + slotKey)
}

// warmFor returns how long the revision has been kept running for a fast rollback.
func (c *clocks) warmFor(revision string) time.Duration {
	return c.unreferencedFor(warmPrefix + revision)
}

// newExits returns how many of a slot's process exits should now be added to the event history. A
// newly elected leader (newTerm) assumes that its predecessor recorded the existing ones.
func (c *clocks) newExits(slotKey string, totalExits int, newTerm bool) int {
	c.mu.Lock()
	defer c.mu.Unlock()
	e, known := c.exits[slotKey]
	switch {
	case !known && newTerm:
		c.exits[slotKey] = exitCount{recorded: totalExits}
		return 0
	case totalExits < e.recorded: // the count was reset, e.g. by a restart command
		e = exitCount{at: e.at}
		c.exits[slotKey] = e
	}
	if !e.at.IsZero() && time.Since(e.at) < service.ExitEventInterval {
		return 0
	}
	return totalExits - e.recorded
}

func (c *clocks) markExitsRecorded(slotKey string, totalExits int) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.exits[slotKey] = exitCount{recorded: totalExits, at: time.Now()}
}

// gatewaysByHost maps each host to a gateway that it is connected to. Reports remain valid for
// gatewayContactTTL, which gives hosts time to reconnect to a restarted gateway.
func (c *clocks) gatewaysByHost(gateways []service.KnownGateway) map[string]string {
	c.mu.Lock()
	defer c.mu.Unlock()
	now := time.Now()
	for host, gateway := range service.GatewaysByHost(gateways) {
		c.contacts[host] = gatewayContact{gateway: gateway, at: now}
	}
	out := map[string]string{}
	for host, p := range c.contacts {
		if now.Sub(p.at) < gatewayContactTTL {
			out[host] = p.gateway
		} else {
			delete(c.contacts, host)
		}
	}
	return out
}

// clearObsoleteTimers drops timers that s no longer needs, as when a revision is back in use.
func (c *clocks) clearObsoleteTimers(s *service.Snapshot) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, r := range s.Revisions {
		for _, slot := range r.Value.Slots {
			delete(c.unreferenced, strayPrefix+service.SlotKey(slot.ID, r.Value.UID))
		}
		if s.Catalog.Value.Warm != r.Value.Name {
			delete(c.unreferenced, warmPrefix+r.Value.Name)
		}
		if s.RetentionReason(r.Value) != "" || r.Value.State == service.RevisionRetired && len(r.Value.Slots)+len(r.Value.Leaving) == 0 {
			delete(c.unreferenced, r.Value.Name)
		}
	}
	for _, r := range s.Sagas {
		if !r.Value.Open() {
			delete(c.waiting, r.Value.ID)
		}
	}
}

// prune deletes the timers of revisions and sagas that no longer exist.
func (c *clocks) prune(revisionExists, sagaExists func(name string) bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	maps.DeleteFunc(c.unreferenced, func(name string, since time.Time) bool {
		if strings.HasPrefix(name, strayPrefix) { // expire by age; the host has stopped the process by then
			return time.Since(since) > absenceTimeout
		}
		return !revisionExists(strings.TrimPrefix(name, warmPrefix))
	})
	for k := range c.exits {
		slot, _, _ := strings.Cut(k, " ")
		if !revisionExists(slot[:max(strings.LastIndexByte(slot, '.'), 0)]) {
			delete(c.exits, k)
		}
	}
	maps.DeleteFunc(c.waiting, func(id string, _ retryTimer) bool { return !sagaExists(id) })
}
