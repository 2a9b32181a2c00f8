package inventory

import (
	"context"
	"maps"
	"reflect"
	"slices"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/fairlead-platform/fairlead/internal/discovery/evidence"
	"github.com/fairlead-platform/fairlead/internal/discovery/registry"
	"github.com/fairlead-platform/fairlead/internal/discovery/source"
	"github.com/fairlead-platform/fairlead/internal/schema/outcome"
)

// Shard calls functions on the goroutine that owns one [Inventory], in the order in which it gets them. Once the
// term has ended, it drops them.
type Shard interface {
	Post(func(*Inventory)) // does not wait for the call
	Do(func(*Inventory))
}

// FeedConfig connects a Feed to the rest of discovery. All fields are required.
type FeedConfig struct {
	Sources      []source.Source
	Shards       []Shard                // by [registry.ShardOf]
	Visit        func(func(*Inventory)) // calls the function on each shard, one at a time, and waits
	Index        *registry.Index
	Deployments  Deployments
	Discarded    *outcome.Discards
	Declarations func() *source.Declarations
	Persist      func(context.Context, registry.Instance) error
}

// Feed runs the sources, and passes the changes that they report to the shards that own the instances. It is
// safe for concurrent use, but a shard may call only [Feed.Conditions] and [Feed.Arrivals].
type Feed struct {
	cfg        FeedConfig
	sinks      []*sink // one per source
	conditions atomic.Pointer[Conditions]
	arrivals   atomic.Int64

	mu       sync.Mutex // held while posting, so that shards get each scope's changes in order
	scopes   map[scopeID]*Scope
	declared *source.Declarations // as of the last tick
}

// scopeID identifies a group of instances that a source reports together, such as those on one host.
type scopeID struct {
	source registry.Source
	name   string
}

func scopeOf(x *registry.Instance) scopeID { return scopeID{x.Source, x.Scope} }

// Scope is what the Feed and the shards share about a group of instances that a source reports together.
type Scope struct {
	scopeID
	traits     source.Traits
	heartbeat  evidence.Heartbeat             // confirms the readiness of all listed instances
	listing    atomic.Pointer[source.Listing] // the latest; nil if there is none
	registered atomic.Int64                   // instances in all shards, including exited ones
	conflict   atomic.Bool                    // a listed instance was refused, because another scope has its ID

	// Feed.mu guards the remaining fields.
	shards   uint64 // a bit for each shard that may have its instances
	diverged bool   // the shards need the whole of the next listing
	arrived  bool   // see [Feed.Arrivals]
	excluded bool   // they know that the host is revoked or retired
}

// isListed reports whether the source has given a complete list of the scope's instances.
func (sc *Scope) isListed() bool {
	l := sc.listing.Load()
	return l != nil && !l.Partial
}

// Conditions describes what the sources say about services, apart from their instances. It is immutable.
type Conditions struct {
	// Empty has a key for each service that some orchestrator lists without instances. The value is true if every
	// such orchestrator has scaled it to zero on purpose.
	Empty map[string]bool
	// Unresolved has an error for each DNS name among a service's static endpoints whose last lookup failed.
	Unresolved map[string][]error
}

// NewFeed returns a Feed whose sources have not started.
func NewFeed(cfg FeedConfig) *Feed {
	f := &Feed{cfg: cfg, scopes: map[scopeID]*Scope{}, declared: cfg.Declarations()}
	f.conditions.Store(&Conditions{})
	for _, s := range cfg.Sources {
		f.sinks = append(f.sinks, &sink{feed: f, name: s.Name(), traits: s.Traits(), started: make(chan struct{})})
	}
	return f
}

// ScopeOf returns the scope of an instance from the store, for [Inventory.Restore].
func (f *Feed) ScopeOf(x *registry.Instance) *Scope {
	f.mu.Lock()
	defer f.mu.Unlock()
	sc := f.scope(scopeOf(x))
	sc.shards |= 1 << f.shardOf(x.Service)
	return sc
}

func (f *Feed) shardOf(service string) int { return registry.ShardOf(service, len(f.cfg.Shards)) }

// scope returns a scope, which it creates if necessary. The caller holds f.mu.
func (f *Feed) scope(id scopeID) *Scope {
	sc := f.scopes[id]
	if sc == nil {
		sc = &Scope{scopeID: id}
		if i := slices.IndexFunc(f.sinks, func(s *sink) bool { return s.name == id.source }); i >= 0 {
			sc.traits = f.sinks[i].traits
		}
		f.scopes[id] = sc
	}
	return sc
}

// Start runs each source in a goroutine of group until ctx ends, and returns when all have started.
func (f *Feed) Start(ctx context.Context, group *sync.WaitGroup) {
	for i, s := range f.sinks {
		group.Go(func() { f.cfg.Sources[i].Run(ctx, s) })
		<-s.started
	}
}

// Conditions returns the conditions as of the last tick.
func (f *Feed) Conditions() *Conditions { return f.conditions.Load() }

// Arrivals returns how many hosts have sent their first complete listing.
func (f *Feed) Arrivals() int64 { return f.arrivals.Load() }

// Tick asks the sources for current listings, and confirms the readiness in them for the given tick. It must be
// called just before the shards end that tick.
func (f *Feed) Tick(tick int64) {
	f.mu.Lock()
	maps.DeleteFunc(f.scopes, func(_ scopeID, sc *Scope) bool { return sc.listing.Load() == nil && sc.registered.Load() == 0 })
	f.mu.Unlock()
	for _, s := range f.sinks {
		if s.refresh != nil {
			s.refresh()
		}
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	b, before := f.newBatch(), f.declared
	f.declared = f.cfg.Declarations()
	conditions := &Conditions{map[string]bool{}, map[string][]error{}}
	for _, sc := range f.scopes {
		if b.checkExcluded(sc) || !sc.isListed() {
			continue
		}
		l := sc.listing.Load()
		if sc.conflict.Load() && l.ReadinessCurrent { // it reports on an instance of another scope
			f.cfg.Discarded.Add(evidence.IdentityMismatch, 1)
		}
		if sc.conflict.Load() || before != f.declared && !sc.traits.Deployed && regrouped(l, before, f.declared) {
			b.addWhole(sc, l)
		}
		if l.ReadinessCurrent {
			sc.heartbeat.Confirm(tick)
		}
		conditions.add(sc, l)
	}
	b.post()
	f.conditions.Store(conditions)
}

// regrouped reports whether the listed instances may belong to other groups under the new declarations.
func regrouped(l *source.Listing, before, now *source.Declarations) bool {
	all := l.All() // they are of one service
	return len(all) > 0 && !reflect.DeepEqual(before.Sources[all[0].Service], now.Sources[all[0].Service])
}

func (c *Conditions) add(sc *Scope, l *source.Listing) {
	if len(l.Unresolved) > 0 && sc.source == registry.Static {
		c.Unresolved[sc.name] = l.Unresolved
	}
	if _, service, ok := strings.Cut(sc.name, "/"); ok && sc.traits.Orchestrated() && len(l.All()) == 0 {
		others, seen := c.Empty[service]
		c.Empty[service] = l.ScaledToZero && (others || !seen)
	}
}

// update is the part of a change in a scope's listing that concerns one shard.
type update struct {
	scope   *Scope
	listing *source.Listing // nil if the scope is a host that was revoked or retired
	whole   bool            // changed has all listed instances
	changed []source.Instance
	omitted []source.Instance
}

// batch collects updates by shard. Feed.mu must be held while it is used.
type batch struct {
	feed    *Feed
	updates [][]update
}

func (f *Feed) newBatch() batch { return batch{f, make([][]update, len(f.cfg.Shards))} }

func (b batch) post() {
	for i, updates := range b.updates {
		if len(updates) > 0 {
			b.feed.cfg.Shards[i].Post(func(inv *Inventory) {
				for _, u := range updates {
					inv.apply(u)
				}
			})
		}
	}
}

// to returns the shard's update about the listing.
func (b batch) to(shard int, sc *Scope, l *source.Listing) *update {
	list := &b.updates[shard]
	if n := len(*list); n == 0 || (*list)[n-1].scope != sc || (*list)[n-1].listing != l {
		*list, sc.shards = append(*list, update{scope: sc, listing: l}), sc.shards|1<<shard
	}
	return &(*list)[len(*list)-1]
}

// checkExcluded reports whether the scope is a revoked or retired host, and makes its instances exit if so.
func (b batch) checkExcluded(sc *Scope) bool {
	wasExcluded := sc.excluded
	if sc.excluded = sc.traits.Deployed && b.feed.cfg.Deployments.IsHostExcluded(sc.name); sc.excluded && !wasExcluded {
		sc.listing.Store(nil)
		b.addToAll(sc, nil)
	}
	return sc.excluded
}

// addToAll gives every shard that may have instances of the scope an update that replaces them.
func (b batch) addToAll(sc *Scope, l *source.Listing) {
	for i := range b.updates {
		if sc.shards&(1<<i) != 0 {
			b.to(i, sc, l).whole = true
		}
	}
}

func (b batch) addWhole(sc *Scope, l *source.Listing) {
	sc.diverged = false
	sc.conflict.Store(false)
	b.addChanges(sc, l, l.All(), nil)
	b.addToAll(sc, l)
}

func (b batch) addChanges(sc *Scope, l *source.Listing, changed, omitted []source.Instance) {
	for _, i := range changed {
		if l.Partial && !i.Gone {
			continue
		}
		if sc.traits.Deployed && l.Watching {
			b.feed.cfg.Index.Occupy(&i.Instance, !i.Gone)
		}
		if !i.Gone {
			if i.NumericID = b.feed.cfg.Index.Claim(&i.Instance); i.NumericID == 0 {
				sc.conflict.Store(true)
				continue
			}
		}
		u := b.to(b.feed.shardOf(i.Service), sc, l)
		u.changed = append(u.changed, i)
	}
	for i := 0; i < len(omitted) && !l.Partial; i++ {
		b.feed.cfg.Index.Occupy(&omitted[i].Instance, false)
		u := b.to(b.feed.shardOf(omitted[i].Service), sc, l)
		u.omitted = append(u.omitted, omitted[i])
	}
}

// addListing adds the differences between l and the scope's previous listing.
func (b batch) addListing(sc *Scope, l *source.Listing) {
	if b.checkExcluded(sc) {
		return
	}
	if sc.traits.Deployed && !l.Partial && !sc.arrived {
		sc.arrived = true
		b.feed.arrivals.Add(1)
	}
	old := sc.listing.Swap(l)
	if old == nil {
		old, sc.diverged = &source.Listing{}, true
	}
	switch {
	case !l.Partial && (sc.diverged || old.Partial || old.Serial != l.Serial || l.ReadinessCurrent && !old.ReadinessCurrent):
		b.addWhole(sc, l)
	case l.Delta != nil:
		b.addChanges(sc, l, l.Delta.Changed, l.Delta.Omitted)
	default:
		changed, omitted := source.Diff(old.Instances, l.Instances, func(x *source.Instance) string { return x.ID }, equalInstances)
		b.addChanges(sc, l, changed, omitted)
	}
}

func equalInstances(a, b *source.Instance) bool {
	x, y := &a.Readiness, &b.Readiness
	return a.Instance == b.Instance && x.State == y.State && x.Detail == y.Detail &&
		x.SelfReport.Unready == y.SelfReport.Unready && x.SelfReport.Draining == y.SelfReport.Draining &&
		slices.Equal(x.SelfReport.Dependencies, y.SelfReport.Dependencies)
}
