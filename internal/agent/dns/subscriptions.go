package dns

import (
	"context"
	"crypto/rand"
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/fairlead-platform/fairlead/internal/agent/downstream"
)

const (
	// idleTimeout and unknownIdleTimeout are how long a subscription with and without a view lasts
	// after its last query.
	idleTimeout        = time.Hour
	unknownIdleTimeout = 30 * time.Second
	sweepInterval      = 30 * time.Second
	// minLoadTime is how long a new subscription is safe from eviction. It lets a view arrive during a
	// flood of unknown names, and limits the rate at which those names reach the control plane.
	minLoadTime = 250 * time.Millisecond
)

// subscriptions holds the services that clients have queried. It is safe for concurrent use.
type subscriptions struct {
	hub      *downstream.Hub
	client   *downstream.Client
	services sync.Map // *service by name; read without a lock by queries

	mu       sync.Mutex // serializes changes to services and calls to client
	unknown  []*service // candidates for eviction, oldest first; some may have a view by now
	ackTimer *time.Timer
	delayed  map[*service]bool // services with a pending acknowledgement
}

func newSubscriptions(hub *downstream.Hub, id downstream.Identity) *subscriptions {
	// The session is new on each start, because this process cannot know what its predecessor answered.
	return &subscriptions{
		hub: hub, client: hub.Connect(id, rand.Text(), "dns"),
		ackTimer: time.NewTimer(0), delayed: map[*service]bool{},
	}
}

// find returns a subscribed service, or nil.
func (c *subscriptions) find(name string) *service {
	value, _ := c.services.Load(name)
	s, _ := value.(*service)
	return s
}

func (c *subscriptions) all(yield func(*service) bool) {
	c.services.Range(func(_, value any) bool { return yield(value.(*service)) })
}

// subscribe returns the named service, subscribing to it if necessary.
func (c *subscriptions) subscribe(name string) (*service, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if s := c.find(name); s != nil {
		return s, nil
	}
	err := c.client.Subscribe(name)
	if errors.Is(err, downstream.ErrTooManyUnresolved) && c.evictLocked() {
		err = c.client.Subscribe(name)
	}
	if err != nil {
		return nil, err
	}
	now := time.Now()
	s := &service{name: name, created: now, lastQuery: now, loaded: make(chan struct{}), records: map[recordKey]*recordSet{}}
	c.refreshLocked(s)
	c.services.Store(name, s)
	c.unknown = append(c.unknown, s)
	return s, nil
}

// evictLocked removes the oldest subscription without a view, and reports whether there was one.
func (c *subscriptions) evictLocked() bool {
	now := time.Now()
	for len(c.unknown) > 0 && now.Sub(c.unknown[0].created) >= minLoadTime {
		s := c.unknown[0]
		c.unknown[0], c.unknown = nil, c.unknown[1:]
		c.refreshLocked(s)
		if u := s.usage(now); u.state != downstream.Ready && !u.named {
			c.removeLocked(s)
			return true
		}
	}
	return false
}

func (c *subscriptions) removeLocked(s *service) {
	c.services.Delete(s.name)
	delete(c.delayed, s)
	s.update(nil, downstream.Unavailable) // wakes the queries that wait for it
	c.client.Unsubscribe(s.name)
}

// refreshLocked applies the service's latest view and state.
func (c *subscriptions) refreshLocked(s *service) {
	s.update(c.client.Lookup(s.name))
	if due := s.sendAcks(c.client, time.Now()); !due.IsZero() {
		c.delayed[s] = true
		c.ackTimer.Reset(0) // makes run schedule it
	}
}

// run applies view changes, sends delayed acknowledgements and removes idle subscriptions until ctx is
// done.
func (c *subscriptions) run(ctx context.Context) {
	sweep := time.Tick(sweepInterval)
	for {
		select {
		case <-ctx.Done():
			return
		case <-c.client.Changed():
			c.applyChanges()
		case <-c.ackTimer.C:
			c.sendDelayedAcks()
		case <-sweep:
			c.removeIdle()
		}
	}
}

func (c *subscriptions) applyChanges() {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, name := range c.client.TakeChanged() {
		if s := c.find(name); s != nil {
			c.refreshLocked(s)
		}
	}
}

func (c *subscriptions) sendDelayedAcks() {
	c.mu.Lock()
	defer c.mu.Unlock()
	now := time.Now()
	var next time.Time
	for s := range c.delayed {
		if due := s.sendAcks(c.client, now); due.IsZero() {
			delete(c.delayed, s)
		} else if next.IsZero() || due.Before(next) {
			next = due
		}
	}
	if !next.IsZero() {
		c.ackTimer.Reset(next.Sub(now))
	}
}

func (c *subscriptions) removeIdle() {
	c.mu.Lock()
	defer c.mu.Unlock()
	now := time.Now()
	c.unknown = nil
	for s := range c.all {
		// Keep views while the control plane is unreachable, because they cannot be fetched again.
		_, _, connected := c.hub.Status(s.name)
		switch u := s.usage(now); {
		case u.state != downstream.Ready && u.idle >= unknownIdleTimeout, connected && u.idle >= idleTimeout:
			c.removeLocked(s)
		case u.state != downstream.Ready:
			c.unknown = append(c.unknown, s)
		case u.idle >= sweepInterval:
			s.dropRecords()
		}
	}
	slices.SortFunc(c.unknown, func(a, b *service) int { return a.created.Compare(b.created) })
}

// close ends all subscriptions. If answers are still cached somewhere, planned stops keep waiting as
// they do for a client that lost its connection.
func (c *subscriptions) close() {
	named := false
	for s := range c.all {
		named = named || s.usage(time.Now()).named
	}
	c.client.Close(named)
}
