// Package viewdiff compares views, builds and applies the changes between them, and computes the
// digests with which clients verify the result. It has no clock, I/O or goroutines.
package viewdiff

import (
	"iter"
	"maps"
	"slices"

	"github.com/fairlead-platform/fairlead/view"
)

// Diff is the difference between two views of a service. It is computed once and shared.
type Diff struct {
	from, to *view.Service // from may be nil
	pairs    []pair        // sorted by ID
}

// pair holds a changed endpoint. before is nil if it was added, and after is nil if it was removed.
type pair struct{ before, after *view.Endpoint }

// Between compares two views. from may be nil.
func Between(from, to *view.Service) Diff {
	d := Diff{from: from, to: to}
	if from != nil {
		for before, after := range Differing(from.Endpoints, to.Endpoints) {
			d.pairs = append(d.pairs, pair{before, after})
		}
	}
	return d
}

// BetweenAt is a faster [Between] for views that list the same endpoint IDs in the same order. It
// compares only the endpoints at the given indexes.
func BetweenAt(from, to *view.Service, indexes []int32) Diff {
	d := Diff{from: from, to: to}
	for _, i := range indexes {
		if before, after := &from.Endpoints[i], &to.Endpoints[i]; *before != *after {
			d.pairs = append(d.pairs, pair{before, after})
		}
	}
	return d
}

// Seal computes the newer view's digest and stores it there. That view must not change afterwards.
func (d *Diff) Seal() {
	s, old := d.to, d.from
	if old == nil || old.Sum == (Digest{}) {
		s.Sum = Digest{}
		s.Sum = DigestOf(s)
		return
	}
	sum := Digest(old.Sum)
	if s.Name != old.Name || s.Deleted != old.Deleted || s.Empty != old.Empty || !slices.Equal(s.Zones, old.Zones) {
		sum = sum.Sub(statusDigest(old)).Add(statusDigest(s))
	}
	if !EqualAttributes(&old.Attributes, &s.Attributes) {
		sum = sum.Sub(attributesDigest(&old.Attributes)).Add(attributesDigest(&s.Attributes))
	}
	for _, p := range d.pairs {
		if p.before != nil {
			sum = sum.Sub(endpointDigest(p.before))
		}
		if p.after != nil {
			sum = sum.Add(endpointDigest(p.after))
		}
	}
	s.Sum = sum
}

// Removed returns the endpoints that the target view no longer lists.
func (d *Diff) Removed() (removed []view.Endpoint) {
	for _, p := range d.pairs {
		if p.after == nil {
			removed = append(removed, *p.before)
		}
	}
	return removed
}

// Differing yields the old and new value of each endpoint that differs between two sorted lists. The
// old value is nil for an added endpoint, and the new value is nil for a removed one.
func Differing(from, to []view.Endpoint) iter.Seq2[*view.Endpoint, *view.Endpoint] {
	return func(yield func(before, after *view.Endpoint) bool) {
		i, k := 0, 0
		for i < len(from) || k < len(to) {
			var before, after *view.Endpoint
			switch {
			case i < len(from) && k < len(to) && from[i] == to[k]:
				i, k = i+1, k+1
				continue
			case k == len(to) || i < len(from) && from[i].ID < to[k].ID:
				before, i = &from[i], i+1
			case i == len(from) || from[i].ID > to[k].ID:
				after, k = &to[k], k+1
			default:
				before, after, i, k = &from[i], &to[k], i+1, k+1
			}
			if !yield(before, after) {
				return
			}
		}
	}
}

// EqualAttributes reports whether a and b have the same content.
func EqualAttributes(a, b *view.Attributes) bool {
	return a.Protocol == b.Protocol && a.Owner == b.Owner && maps.Equal(a.Labels, b.Labels) &&
		slices.Equal(a.Callers, b.Callers) && a.AnyZone == b.AnyZone && a.GuardFloor == b.GuardFloor &&
		slices.EqualFunc(a.Tags, b.Tags, equalTag) && slices.EqualFunc(a.Shares, b.Shares, equalShare) &&
		a.Unrecognized == b.Unrecognized
}

func equalTag(a, b view.Tag) bool {
	return a.Name == b.Name && slices.Equal(a.Revisions, b.Revisions) && a.Unrecognized == b.Unrecognized
}

func equalShare(a, b view.Share) bool {
	return a.Percent == b.Percent && slices.Equal(a.Revisions, b.Revisions) && a.Unrecognized == b.Unrecognized
}
