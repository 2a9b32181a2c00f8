package routing

import (
	"fmt"
	"slices"

	"github.com/fairlead-platform/fairlead/internal/schema/viewdiff"
	"github.com/fairlead-platform/fairlead/view"
)

// Delta updates a route table from one version to another.
type Delta struct {
	// Base is the version that the delta applies to, or zero for a full table.
	Base view.Version
	To   view.Version
	// Epoch is the sender's epoch.
	Epoch view.Epoch
	// Changed lists new and modified routes, including deletion markers (tombstones).
	Changed []Route
	// Dropped lists deleted services whose tombstones can go, because every known gateway has persisted
	// them.
	Dropped []string
	// Digest is the digest of the resulting table.
	Digest viewdiff.Digest
}

// Full reports whether the delta replaces the whole table.
func (d Delta) Full() bool { return d.Base.IsZero() }

// Apply returns the result of applying d. t may be nil and is not modified. An error wraps ErrBase or
// ErrDigest, after which the client should request a full table.
func (t *Table) Apply(d Delta) (*Table, error) {
	if !d.Full() && (t == nil || d.Base != t.Version) {
		return nil, fmt.Errorf("cannot apply route table %s: %w", d.To, viewdiff.ErrBase)
	}
	from := t
	if d.Full() {
		from = nil
	}
	b := newEditor(from)
	for _, r := range d.Changed {
		e := &entry{route: r, digest: DigestOf(r)}
		if existing := t.entry(r.Service); existing != nil && existing.digest == e.digest {
			e = existing // sharing speeds up later comparisons
		}
		b.put(e)
	}
	for _, s := range d.Dropped {
		b.drop(s)
	}
	if b.t.Digest != d.Digest {
		return nil, fmt.Errorf("cannot apply route table %s: %w", d.To, viewdiff.ErrDigest)
	}
	return b.build(d.To, d.Epoch), nil
}

// DeltaSince returns the changes that bring a client from version base up to t, or the full table if
// they cannot be determined. basePublished is whether this control plane published base.
func (t *Table) DeltaSince(base view.Version, basePublished bool) Delta {
	order := base.Compare(t.Version)
	if !basePublished || base.IsZero() || order == view.Incomparable || order == view.Newer ||
		base.Counter < t.MinDeltaBase || base.Counter > t.Version.Counter {
		return t.FullDelta()
	}
	d := t.emptyDelta(base)
	for _, r := range t.Routes() {
		// Revocations change without a new sequence.
		if r.Sequence > base.Counter || len(r.Revoked) > 0 {
			d.Changed = append(d.Changed, r)
		}
	}
	return d
}

// FullDelta returns the whole table as a delta.
func (t *Table) FullDelta() Delta {
	d := t.emptyDelta(view.Version{})
	d.Changed = t.Routes()
	return d
}

// DeltaFrom returns the exact delta from oldTable to t, including dropped services. It returns a full
// table if oldTable is nil or from another store incarnation.
func (t *Table) DeltaFrom(oldTable *Table) Delta {
	if oldTable == nil || oldTable.Version.IsZero() || oldTable.Version.Compare(t.Version) == view.Incomparable {
		return t.FullDelta()
	}
	d := t.emptyDelta(oldTable.Version)
	d.Changed, d.Dropped = t.Diff(oldTable)
	return d
}

// Diff returns the routes added or modified since oldTable, and the services dropped. Both results
// are sorted by service. Either table may be nil.
func (t *Table) Diff(oldTable *Table) (changed []Route, dropped []string) {
	t, oldTable = t.orEmpty(), oldTable.orEmpty()
	if t.Digest == oldTable.Digest {
		return nil, nil
	}
	for i := range t.shards {
		if t.shards[i] == oldTable.shards[i] {
			continue
		}
		for name, e := range t.shards[i].entriesOrNil() {
			if existing := oldTable.shards[i].get(name); existing == nil || existing.digest != e.digest {
				changed = append(changed, e.route)
			}
		}
		for name := range oldTable.shards[i].entriesOrNil() {
			if t.shards[i].get(name) == nil {
				dropped = append(dropped, name)
			}
		}
	}
	slices.SortFunc(changed, compareByService)
	slices.Sort(dropped)
	return changed, dropped
}

func (t *Table) emptyDelta(base view.Version) Delta {
	return Delta{Base: base, To: t.Version, Epoch: t.Epoch, Digest: t.Digest}
}
