package registry

import (
	"hash/fnv"
	"sync"
)

// ShardOf returns which of n shards owns a service and its instances.
func ShardOf(service string, n int) int {
	h := fnv.New32a()
	h.Write([]byte(service))
	return int(h.Sum32() >> 8 % uint32(n))
}

// Entry is what any goroutine may know about a registered instance without asking its shard.
type Entry struct {
	Service, Revision string
	NumericID         uint32
	InRotation        bool // by its verdict, and no operator overrides that
	HealthUnknown     bool // its verdict is unknown
	HalfOpen          bool // it was ejected, and gets limited traffic to test its recovery
}

// Index finds the instances of all shards by ID, and assigns their numeric IDs. It is safe for concurrent use.
type Index struct {
	mu        sync.RWMutex
	entries   map[string]Entry
	previous  map[string]uint32   // numeric IDs that earlier leaders gave to instances that are not registered
	occupants map[string]occupant // by address; see [Index.Occupy]
	next      uint32
	moved     []string
}

type occupant struct{ id, host string }

// NewIndex returns an empty Index. It assigns numeric IDs from next on, except to the instances in previous.
func NewIndex(next uint32, previous map[string]uint32) *Index {
	return &Index{entries: map[string]Entry{}, occupants: map[string]occupant{}, previous: previous, next: next}
}

// Claim returns the numeric ID of x, and adds x if it is new. It returns 0 if another service has the ID.
func (ix *Index) Claim(x *Instance) uint32 {
	ix.mu.Lock()
	defer ix.mu.Unlock()
	e, known := ix.entries[x.ID]
	if known && e.Service != x.Service {
		return 0
	} else if known {
		return e.NumericID
	}
	if e = (Entry{Service: x.Service, Revision: x.Revision, NumericID: ix.previous[x.ID]}); e.NumericID == 0 {
		e.NumericID, ix.next = ix.next, ix.next+1
	}
	delete(ix.previous, x.ID)
	ix.entries[x.ID] = e
	return e.NumericID
}

// Occupy records that a host has reported x to be running at its address or, if running is false, to have left it.
func (ix *Index) Occupy(x *Instance, running bool) {
	ix.mu.Lock()
	defer ix.mu.Unlock()
	if running {
		ix.occupants[x.Address] = occupant{x.ID, x.Host}
	} else if ix.occupants[x.Address].id == x.ID {
		delete(ix.occupants, x.Address)
	}
}

// IsDisplaced reports whether another host than x's was the last to report an instance at its address.
func (ix *Index) IsDisplaced(x *Instance) bool {
	ix.mu.RLock()
	defer ix.mu.RUnlock()
	o, occupied := ix.occupants[x.Address]
	return occupied && o.host != x.Host
}

// Set adds or replaces an instance's entry. Only the instance's shard may call it.
func (ix *Index) Set(id string, e Entry) {
	ix.mu.Lock()
	defer ix.mu.Unlock()
	if old, known := ix.entries[id]; known && old.Revision != e.Revision {
		ix.moved = append(ix.moved, id)
	}
	ix.entries[id] = e
}

// Remove deletes an instance. Its numeric ID is not reused.
func (ix *Index) Remove(id string) {
	ix.mu.Lock()
	defer ix.mu.Unlock()
	delete(ix.entries, id)
	ix.moved = append(ix.moved, id)
}

// Get returns the entry of the instance with the given ID.
func (ix *Index) Get(id string) (e Entry, known bool) {
	ix.mu.RLock()
	defer ix.mu.RUnlock()
	e, known = ix.entries[id]
	return e, known
}

// TakeMoved returns the IDs of the instances that were removed, or changed their revision, since the last call.
func (ix *Index) TakeMoved() (ids []string) {
	ix.mu.Lock()
	defer ix.mu.Unlock()
	ids, ix.moved = ix.moved, nil
	return ids
}

// Len returns the number of instances.
func (ix *Index) Len() int {
	ix.mu.RLock()
	defer ix.mu.RUnlock()
	return len(ix.entries)
}

// NextNumericID returns the numeric ID that the next new instance will get.
func (ix *Index) NextNumericID() uint32 {
	ix.mu.RLock()
	defer ix.mu.RUnlock()
	return ix.next
}
