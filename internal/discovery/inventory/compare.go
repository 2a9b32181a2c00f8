package inventory

import (
	"cmp"
	"fmt"
	"slices"
	"strconv"
	"time"

	"github.com/fairlead-platform/fairlead/internal/discovery/registry"
	"github.com/fairlead-platform/fairlead/internal/discovery/source"
)

// DefaultMaxLag is the age at which a source's data is stale, unless it sets Traits.MaxLag.
const DefaultMaxLag = 10 * time.Second

// ScopeStatus holds the instance counts and data age for one scope. A scope is a group of instances
// that a source reports together, such as those on one host.
type ScopeStatus struct {
	Source             registry.Source
	Scope              string        // such as the host's name
	Listed, Registered int           // running instances at the source and in the registry
	Reported           bool          // whether the current leader has received a full report
	Lag, MaxLag        time.Duration // age of the data, and the age at which it is stale
}

// IsFresh reports whether the source has reported its instances within its maximum lag.
func (s ScopeStatus) IsFresh() bool { return s.Reported && s.Lag < cmp.Or(s.MaxLag, DefaultMaxLag) }

// Values of Difference.Kind. Kind may also name an instance field that differs, such as "address".
const (
	Unregistered       = "unregistered" // reported by the source, but not in the registry
	UnconfirmedRemoval = "unconfirmed"  // no longer reported, but kept until a second check confirms it
	Expired            = "expired"      // in the registry, but its lease was not renewed in time
)

// Difference is a disagreement between a source and the registry about an instance.
type Difference struct {
	Source                     registry.Source
	Scope                      string // the instance's group within the source, such as its host
	Service, Instance          string
	Kind                       string // a constant such as Expired, or a differing field such as "address"
	SourceValue, RegistryValue string // each side's value, for display; "-" if it lacks the instance
}

// Compare returns the state of each scope, and where its instances differ from the registered ones. Unless
// thorough is set, it assumes that the shards have applied the changes that they did not refuse.
func (f *Feed) Compare(thorough bool) (states []ScopeStatus, differences []Difference) {
	c := comparison{scopes: map[scopeID]*ScopeStatus{}, listings: map[scopeID]*source.Listing{}}
	f.mu.Lock()
	for id, sc := range f.scopes {
		s := &ScopeStatus{Source: id.source, Scope: id.name, MaxLag: sc.traits.MaxLag, Reported: sc.traits.LeaseBased}
		if l := sc.listing.Load(); l != nil {
			s.Reported, s.Lag, s.MaxLag = !l.Partial, l.Age, cmp.Or(l.MaxLag, s.MaxLag)
			if c.listings[id] = nil; !sc.diverged && (thorough || sc.conflict.Load()) { // events may have amended it
				c.listings[id] = l
			}
		}
		c.scopes[id] = s
	}
	f.mu.Unlock()
	listed := make([][]source.Instance, len(f.cfg.Shards))
	for id, l := range c.listings {
		if l == nil {
			continue
		}
		for _, i := range l.All() {
			if i.Source, i.Scope = id.source, id.name; !i.Gone {
				c.scopes[id].Listed++
			}
			if shard := f.shardOf(i.Service); !l.Partial {
				listed[shard] = append(listed[shard], i)
			}
		}
	}
	f.cfg.Visit(c.addRegistered)
	for i, shard := range f.cfg.Shards {
		for part := range slices.Chunk(listed[i], comparedAtOnce) {
			shard.Do(func(inv *Inventory) { c.addListed(inv, part) })
		}
	}
	for id, s := range c.scopes {
		if _, hasListing := c.listings[id]; hasListing || s.Registered > 0 {
			states = append(states, *s)
		}
	}
	order := func(name registry.Source) int {
		return slices.IndexFunc(f.sinks, func(s *sink) bool { return s.name == name })
	}
	slices.SortFunc(states, func(a, b ScopeStatus) int {
		return cmp.Or(order(a.Source)-order(b.Source), cmp.Compare(a.Scope, b.Scope))
	})
	slices.SortStableFunc(c.differences, func(a, b Difference) int {
		return cmp.Or(order(a.Source)-order(b.Source), cmp.Compare(a.Scope, b.Scope), cmp.Compare(a.Service, b.Service), cmp.Compare(a.Instance, b.Instance))
	})
	return states, c.differences
}

// comparedAtOnce limits how long a comparison occupies a shard.
const comparedAtOnce = 1000

// comparison holds the state of a call to [Feed.Compare].
type comparison struct {
	scopes      map[scopeID]*ScopeStatus
	listings    map[scopeID]*source.Listing // a nil value is a listing that is assumed to match
	differences []Difference
}

// addRegistered counts a shard's running instances, and adds those that are missing or have expired.
func (c *comparison) addRegistered(inv *Inventory) {
	for id, sc := range inv.scopes {
		s := c.scopes[id]
		l, hasListing := c.listings[id]
		for _, x := range sc.instances {
			if x.Gone || s == nil {
				continue
			}
			n := inv.noteOf(x)
			age := time.Duration(max(inv.cfg.Eval.Now()-n.renewedAt, 0)) * time.Second
			if s.Registered++; sc.traits.LeaseBased && (s.Registered == 1 || age < s.Lag) {
				s.Lag = age
			}
			switch {
			case sc.traits.LeaseBased && x.Expired:
				c.differences = append(c.differences, newDifference(*x, Expired, fmt.Sprintf("renewed %s ago", age), "registered"))
			case n.missingSince != 0 && hasListing:
				c.differences = append(c.differences, newDifference(*x, UnconfirmedRemoval, "-", "registered"))
			case sc.traits.LeaseBased, hasListing && l == nil:
				s.Listed++
			}
		}
	}
}

// addListed adds the differences between listed instances and the shard's records.
func (c *comparison) addListed(inv *Inventory, listed []source.Instance) {
	for _, i := range listed {
		want := withGroup(i.Instance, inv.cfg.Owner.Declarations())
		switch x := inv.cfg.Eval.Health(i.Service).Find(i.ID); {
		case x == nil && !i.Gone:
			c.differences = append(c.differences, newDifference(want, Unregistered, cmp.Or(string(i.Readiness.State), i.Address), "-"))
		case x != nil && !(i.Gone && x.Gone):
			want.Terminating = want.Terminating || inv.noteOf(x).withheld
			c.differences = append(c.differences, differingFields(want, *x)...)
		}
	}
}

func newDifference(inst registry.Instance, kind, sourceValue, registryValue string) Difference {
	return Difference{inst.Source, inst.Scope, inst.Service, inst.ID, kind, sourceValue, registryValue}
}

func differingFields(reported, registered registry.Instance) (out []Difference) {
	for _, f := range []struct{ name, reported, registered string }{
		{"source", string(reported.Source), string(registered.Source)},
		{"scope", reported.Scope, registered.Scope},
		{"host", reported.Host, registered.Host},
		{"revision", reported.Revision, registered.Revision},
		{"slot", reported.Slot, registered.Slot},
		{"zone", reported.Zone, registered.Zone},
		{"address", reported.Address, registered.Address},
		{"listening", strconv.FormatBool(reported.Listening), strconv.FormatBool(registered.Listening)},
		{"terminating", strconv.FormatBool(reported.Terminating), strconv.FormatBool(registered.Terminating)},
		{"gone", strconv.FormatBool(reported.Gone), strconv.FormatBool(registered.Gone)},
	} {
		if f.reported != f.registered {
			out = append(out, newDifference(reported, f.name, f.reported, f.registered))
		}
	}
	return out
}
