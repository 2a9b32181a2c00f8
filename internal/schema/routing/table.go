package routing

import (
	"cmp"
	"maps"
	"slices"
	"strings"

	"github.com/fairlead-platform/fairlead/internal/schema/viewdiff"
	"github.com/fairlead-platform/fairlead/view"
)

// This file defines the versioned table of routes that the deploy controller publishes,
// and the rules by which a gateway applies and caches it.

// Table is an immutable set of all published routes. Successive tables share unchanged data.
type Table struct {
	Version view.Version
	// Epoch identifies the leader that sent the table.
	Epoch  view.Epoch
	Digest viewdiff.Digest
	// MinDeltaBase is the oldest version counter from which a delta can be built. Tombstones older than
	// that may have been discarded.
	MinDeltaBase uint64

	shards [shardCount]*shard // nil if empty
	count  int
}

var emptyTable Table

func (t *Table) orEmpty() *Table { return cmp.Or(t, &emptyTable) }

// shardCount is the number of partitions in a route table. An update copies only the shards that it
// changes, so its cost hardly grows with the number of services.
const shardCount = 256

// shard is an immutable partition of the routes, shared between tables.
type shard struct {
	entries map[string]*entry // keyed by service; includes tombstones
}

func (s *shard) get(service string) *entry { return s.entriesOrNil()[service] }

func (s *shard) entriesOrNil() map[string]*entry {
	if s == nil {
		return nil
	}
	return s.entries
}

// entry is an immutable route and its digest, shared between tables.
type entry struct {
	route  Route
	digest viewdiff.Digest
}

// NewTable builds a table from routes. If a service appears twice, the last route wins. The routes'
// slices must not be modified afterwards.
func NewTable(v view.Version, e view.Epoch, routes []Route) *Table {
	b := newEditor(nil)
	for _, r := range routes {
		b.put(&entry{route: r, digest: DigestOf(r)})
	}
	return b.build(v, e)
}

// Route returns one service's route; a tombstone is returned with Deleted set.
func (t *Table) Route(service string) (Route, bool) {
	if e := t.entry(service); e != nil {
		return e.route, true
	}
	return Route{}, false
}

func (t *Table) entry(service string) *entry {
	return t.orEmpty().shards[shardOf(service)].get(service)
}

// Routes returns all routes, tombstones included, ordered by service.
func (t *Table) Routes() []Route {
	if t == nil {
		return nil
	}
	out := make([]Route, 0, t.count)
	for i := range t.shards {
		for _, e := range t.shards[i].entriesOrNil() {
			out = append(out, e.route)
		}
	}
	slices.SortFunc(out, compareByService)
	return out
}

func compareByService(a, b Route) int { return strings.Compare(a.Service, b.Service) }

// Len counts the routes, tombstones included.
func (t *Table) Len() int { return t.orEmpty().count }

// shardOf returns the index of the shard that holds a service's route, using an FNV-1a hash.
func shardOf(service string) int {
	h := uint32(2166136261)
	for i := range len(service) {
		h = (h ^ uint32(service[i])) * 16777619
	}
	return int((h ^ h>>8 ^ h>>16 ^ h>>24) % shardCount)
}

// tableEditor builds a table from an earlier one; it copies a shard when it first changes it.
type tableEditor struct {
	t     Table
	owned [shardCount]bool // shards already copied, and so safe to modify
}

// newEditor returns a copy-on-write editor that starts from base, which may be nil.
func newEditor(base *Table) *tableEditor { return &tableEditor{t: *base.orEmpty()} }

// mutableShard returns the entries of shard i, copying them on first use.
func (te *tableEditor) mutableShard(i int) map[string]*entry {
	if !te.owned[i] {
		te.owned[i] = true
		entries := maps.Clone(te.t.shards[i].entriesOrNil())
		if entries == nil {
			entries = map[string]*entry{}
		}
		te.t.shards[i] = &shard{entries: entries}
	}
	return te.t.shards[i].entries
}

func (te *tableEditor) put(e *entry) {
	i := shardOf(e.route.Service)
	old := te.t.shards[i].get(e.route.Service)
	if old != nil && old.digest == e.digest {
		return
	}
	te.mutableShard(i)[e.route.Service] = e
	te.t.Digest = te.t.Digest.Add(e.digest)
	if old == nil {
		te.t.count++
		return
	}
	te.t.Digest = te.t.Digest.Sub(old.digest)
}

func (te *tableEditor) drop(service string) {
	i := shardOf(service)
	old := te.t.shards[i].get(service)
	if old == nil {
		return
	}
	delete(te.mutableShard(i), service)
	te.t.Digest = te.t.Digest.Sub(old.digest)
	te.t.count--
}

func (te *tableEditor) build(v view.Version, e view.Epoch) *Table {
	te.t.Version, te.t.Epoch = v, e
	return &te.t
}

// Changes lists the current state of the services whose routes may have changed in the store.
type Changes struct {
	// Sequence is the number of the last store commit that changed any route.
	Sequence uint64
	// Full is set if Routes lists every route.
	Full   bool
	Routes []Route
	// Unrouted lists services that have no route.
	Unrouted []string
}

// Add records that a service has the route r or, if routed is false, none.
func (c *Changes) Add(service string, r Route, routed bool) {
	if routed {
		c.Routes = append(c.Routes, r)
	} else {
		c.Unrouted = append(c.Unrouted, service)
	}
}

// With returns the table that the leader of epoch e publishes after c. It shares unchanged data with
// t, which may be nil and is not modified.
func (t *Table) With(e view.Epoch, c Changes) *Table {
	b := newEditor(t)
	if c.Full {
		b = newEditor(nil)
		b.t.MinDeltaBase = c.Sequence // the routes that were dropped earlier are unknown
	}
	for _, r := range c.Routes {
		b.put(&entry{route: r, digest: DigestOf(r)})
	}
	for _, service := range c.Unrouted {
		if t.entry(service) != nil {
			b.t.MinDeltaBase = c.Sequence
		}
		b.drop(service)
	}
	return b.build(view.Version{Incarnation: e.Incarnation, Epoch: e.Number, Counter: c.Sequence}, e)
}
