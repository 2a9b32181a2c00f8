package downstream

import (
	"context"
	"crypto/rand"
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/authz"
	"github.com/fairlead-platform/fairlead/internal/base/notify"
	"github.com/fairlead-platform/fairlead/view"
)

const (
	// IdleTimeout and UnknownIdleTimeout are how long a Cache keeps a subscription with and without a view
	// after its last query. It checks them every SweepInterval.
	IdleTimeout        = time.Hour
	UnknownIdleTimeout = 30 * time.Second
	SweepInterval      = 30 * time.Second
	// MinLoadTime is how long a new subscription is safe from eviction. It lets a view arrive during a
	// flood of unknown names, and limits the rate at which those names reach the control plane.
	MinLoadTime = 250 * time.Millisecond
)

// Cache subscribes on behalf of clients that send queries and keep the answers for a time, as those of DNS
// do. It acknowledges the planned removal of an instance only when the answers that named it have expired.
// It keeps values of type V that were computed from each view, by K. It is safe for concurrent use.
type Cache[K comparable, V Answer] struct {
	hub      *Hub
	client   *Client
	lister   *Client // subscribes to the directory, which only agents may read in full
	ackDelay time.Duration
	entries  sync.Map // *Entry by name; read without a lock by queries
	changed  notify.Broadcast

	mu       sync.Mutex     // serializes changes to entries and calls to the clients
	unknown  []*Entry[K, V] // candidates for eviction, oldest first; some may have a view by now
	ackTimer *time.Timer
	delayed  map[*Entry[K, V]]bool // entries with a pending acknowledgement
}

// NewCache returns a Cache for the clients that have an identity. library names them in status output.
// ackDelay is the least time that they get to stop using an instance. Call Run to follow the views.
func NewCache[K comparable, V Answer](hub *Hub, id Identity, library string, ackDelay time.Duration) *Cache[K, V] {
	lister := Identity{Caller: authz.Caller{Role: authz.RoleAgent, Name: id.Name, Workload: id.Workload}}
	// The sessions are new on each start, because this process cannot know what its predecessor answered.
	c := &Cache[K, V]{
		hub: hub, client: hub.Connect(id, rand.Text(), library), lister: hub.Connect(lister, rand.Text(), library),
		ackDelay: ackDelay, ackTimer: time.NewTimer(0), delayed: map[*Entry[K, V]]bool{},
	}
	hub.mu.Lock()
	defer hub.mu.Unlock()
	delete(hub.clients, c.lister) // the two count as one subscriber
	return c
}

func (c *Cache[K, V]) clientFor(name string) *Client {
	if name == view.DirectoryName {
		return c.lister
	}
	return c.client
}

// Find returns the entry of a subscribed service, or nil.
func (c *Cache[K, V]) Find(name string) *Entry[K, V] {
	value, _ := c.entries.Load(name)
	e, _ := value.(*Entry[K, V])
	return e
}

func (c *Cache[K, V]) all(yield func(*Entry[K, V]) bool) {
	c.entries.Range(func(_, value any) bool { return yield(value.(*Entry[K, V])) })
}

// Changed returns a channel that is closed when the view or state of any entry next changes.
func (c *Cache[K, V]) Changed() <-chan struct{} { return c.changed.Wait() }

// Subscribe returns the entry of a service or of [view.DirectoryName], subscribing to it if necessary.
func (c *Cache[K, V]) Subscribe(name string) (*Entry[K, V], error) {
	if e := c.Find(name); e != nil {
		return e, nil
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if e := c.Find(name); e != nil {
		return e, nil
	}
	err := c.clientFor(name).Subscribe(name)
	if errors.Is(err, ErrTooManyUnresolved) && c.evictLocked() {
		err = c.clientFor(name).Subscribe(name)
	}
	if err != nil {
		return nil, err
	}
	now := time.Now()
	e := &Entry[K, V]{name: name, created: now, lastQuery: now, loaded: make(chan struct{}), derived: map[K]V{}}
	c.refreshLocked(e)
	c.entries.Store(name, e)
	if name != view.DirectoryName {
		c.unknown = append(c.unknown, e)
	}
	return e, nil
}

// evictLocked removes the oldest subscription without a view, and reports whether there was one.
func (c *Cache[K, V]) evictLocked() bool {
	now := time.Now()
	for len(c.unknown) > 0 && now.Sub(c.unknown[0].created) >= MinLoadTime {
		e := c.unknown[0]
		c.unknown[0], c.unknown = nil, c.unknown[1:]
		c.refreshLocked(e)
		if u := e.usage(now); u.state != Ready && !u.named {
			c.removeLocked(e)
			return true
		}
	}
	return false
}

func (c *Cache[K, V]) removeLocked(e *Entry[K, V]) {
	c.entries.Delete(e.name)
	delete(c.delayed, e)
	e.update(nil, Unavailable, Identity{}, 0) // wakes the queries that wait for it
	c.client.Unsubscribe(e.name)
	c.changed.Notify()
}

// refreshLocked applies the service's latest view and state.
func (c *Cache[K, V]) refreshLocked(e *Entry[K, V]) {
	client := c.clientFor(e.name)
	if v, state := client.Lookup(e.name); e.update(v, state, c.client.identity, c.ackDelay) {
		c.changed.Notify()
	}
	if due := e.sendAcks(client, time.Now()); !due.IsZero() {
		c.delayed[e] = true
		c.ackTimer.Reset(0) // makes Run schedule it
	}
}

// Run applies view changes, sends delayed acknowledgements and removes idle subscriptions until ctx is
// done.
func (c *Cache[K, V]) Run(ctx context.Context) {
	sweep := time.Tick(SweepInterval)
	for {
		select {
		case <-ctx.Done():
			return
		case <-c.client.Changed():
			c.applyChanges(c.client)
		case <-c.lister.Changed():
			c.applyChanges(c.lister)
		case <-c.ackTimer.C:
			c.sendDelayedAcks()
		case <-sweep:
			c.removeIdle()
		}
	}
}

func (c *Cache[K, V]) applyChanges(client *Client) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, name := range client.TakeChanged() {
		if e := c.Find(name); e != nil {
			c.refreshLocked(e)
		}
	}
}

func (c *Cache[K, V]) sendDelayedAcks() {
	c.mu.Lock()
	defer c.mu.Unlock()
	now := time.Now()
	var next time.Time
	for e := range c.delayed {
		if due := e.sendAcks(c.client, now); due.IsZero() {
			delete(c.delayed, e)
		} else if next.IsZero() || due.Before(next) {
			next = due
		}
	}
	if !next.IsZero() {
		c.ackTimer.Reset(next.Sub(now))
	}
}

func (c *Cache[K, V]) removeIdle() {
	c.mu.Lock()
	defer c.mu.Unlock()
	now := time.Now()
	c.unknown = nil
	for e := range c.all {
		// Keep views while the control plane is unreachable, because they cannot be fetched again.
		_, _, connected := c.hub.Status(e.name)
		switch u := e.usage(now); {
		case e.name == view.DirectoryName:
		case u.state != Ready && u.idle >= UnknownIdleTimeout, connected && u.idle >= IdleTimeout:
			c.removeLocked(e)
		case u.state != Ready:
			c.unknown = append(c.unknown, e)
		case u.idle >= SweepInterval:
			e.dropDerived()
		}
	}
	slices.SortFunc(c.unknown, func(a, b *Entry[K, V]) int { return a.created.Compare(b.created) })
}

// Close ends all subscriptions. If answers are still cached somewhere, planned stops keep waiting as
// they do for a client that lost its connection.
func (c *Cache[K, V]) Close() {
	named := false
	for e := range c.all {
		named = named || e.usage(time.Now()).named
	}
	c.client.Close(named)
	c.lister.Close(false)
}
