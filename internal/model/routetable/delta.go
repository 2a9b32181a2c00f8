package routetable

import (
	"fmt"
	"slices"

	"github.com/fairlead-platform/fairlead/internal/model/viewdiff"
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
	// Dropped lists the services whose tombstones every known gateway has persisted.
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
	b := edit(from)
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

// Delta returns the changes that bring a client from version base up to t. known says whether this
// control plane published base. The result is the full table if base is unknown, zero, from another
// store, newer than t, or older than the retained history (t.Floor).
func (t *Table) Delta(base view.Version, known bool) Delta {
	order := base.Compare(t.Version)
	if !known || base.IsZero() || order == view.Incomparable || order == view.Newer ||
		base.Counter < t.Floor || base.Counter > t.Version.Counter {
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

// DeltaFrom returns the exact delta from old to t, including dropped services. It returns a full
// table if old is nil or comes from a different store, for example from before a restore.
func (t *Table) DeltaFrom(old *Table) Delta {
	if old == nil || old.Version.IsZero() || old.Version.Compare(t.Version) == view.Incomparable {
		return t.FullDelta()
	}
	d := t.emptyDelta(old.Version)
	d.Changed, d.Dropped = t.Diff(old)
	return d
}

// Diff compares content, ignoring versions. It returns the routes added or modified since old and the
// services dropped, both sorted by service. Either table may be nil. Shared shards are skipped.
func (t *Table) Diff(old *Table) (changed []Route, dropped []string) {
	if t == nil {
		t = &Table{}
	}
	if old == nil {
		old = &Table{}
	}
	if t.Digest == old.Digest {
		return nil, nil
	}
	for i := range t.shards {
		if t.shards[i] == old.shards[i] {
			continue
		}
		for name, e := range t.shards[i].all() {
			if existing := old.shards[i].get(name); existing == nil || existing.digest != e.digest {
				changed = append(changed, e.route)
			}
		}
		for name := range old.shards[i].all() {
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
