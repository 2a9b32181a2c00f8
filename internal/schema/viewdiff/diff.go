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
	oldView, newView *view.Service    // oldView may be nil
	changes          []endpointChange // sorted by endpoint ID
}

// endpointChange is an endpoint that was added (oldValue is nil), removed (newValue is nil) or
// modified.
type endpointChange struct{ oldValue, newValue *view.Endpoint }

// Between compares two views. oldView may be nil.
func Between(oldView, newView *view.Service) Diff {
	d := Diff{oldView: oldView, newView: newView}
	if oldView != nil {
		for before, after := range ChangedEndpoints(oldView.Endpoints, newView.Endpoints) {
			d.changes = append(d.changes, endpointChange{before, after})
		}
	}
	return d
}

// StoreDigest computes the new view's digest and saves it in that view's Sum field. The view must not
// change afterwards.
func (d *Diff) StoreDigest() {
	s, old := d.newView, d.oldView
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
	for _, p := range d.changes {
		if p.oldValue != nil {
			sum = sum.Sub(endpointDigest(p.oldValue))
		}
		if p.newValue != nil {
			sum = sum.Add(endpointDigest(p.newValue))
		}
	}
	s.Sum = sum
}

// Removed returns the endpoints that are in the old view but not in the new one.
func (d *Diff) Removed() (removed []view.Endpoint) {
	for _, p := range d.changes {
		if p.newValue == nil {
			removed = append(removed, *p.oldValue)
		}
	}
	return removed
}

// Endpoints yields the differences like [ChangedEndpoints].
func (d *Diff) Endpoints() iter.Seq2[*view.Endpoint, *view.Endpoint] {
	return func(yield func(before, after *view.Endpoint) bool) {
		for _, p := range d.changes {
			if !yield(p.oldValue, p.newValue) {
				return
			}
		}
	}
}

// ChangedEndpoints yields the old and new value of each endpoint that differs between two sorted lists. The
// old value is nil for an added endpoint, and the new value is nil for a removed one.
func ChangedEndpoints(oldList, newList []view.Endpoint) iter.Seq2[*view.Endpoint, *view.Endpoint] {
	return func(yield func(before, after *view.Endpoint) bool) {
		i, k := 0, 0
		for i < len(oldList) || k < len(newList) {
			var before, after *view.Endpoint
			switch {
			case i < len(oldList) && k < len(newList) && oldList[i] == newList[k]:
				i, k = i+1, k+1
				continue
			case k == len(newList) || i < len(oldList) && oldList[i].ID < newList[k].ID:
				before, i = &oldList[i], i+1
			case i == len(oldList) || oldList[i].ID > newList[k].ID:
				after, k = &newList[k], k+1
			default:
				before, after, i, k = &oldList[i], &newList[k], i+1, k+1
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
		a.Deployed == b.Deployed && a.ScaledToZero == b.ScaledToZero && slices.Equal(a.Gateways, b.Gateways) &&
		slices.Equal(a.Revoked, b.Revoked) && EqualFailover(&a.Failover, &b.Failover) &&
		EqualFailureCodes(&a.FailureCodes, &b.FailureCodes) && a.Slow == b.Slow &&
		a.Unconfirmed == b.Unconfirmed && slices.Equal(a.Ports, b.Ports) && slices.Equal(a.Aliases, b.Aliases) &&
		slices.Equal(a.ConsulTags, b.ConsulTags) && slices.Equal(a.Protocols, b.Protocols) && a.DrainSeconds == b.DrainSeconds &&
		a.ServicePort == b.ServicePort && a.Concurrency == b.Concurrency && a.TimeoutMillis == b.TimeoutMillis && a.Idempotent == b.Idempotent &&
		a.Rules == b.Rules && a.SessionAffinity == b.SessionAffinity && a.Application == b.Application && a.Claimant == b.Claimant &&
		slices.Equal(a.FurtherPorts, b.FurtherPorts) && a.AllPorts == b.AllPorts &&
		a.Compression == b.Compression && a.StreamRequests == b.StreamRequests &&
		a.NoRehearsal == b.NoRehearsal && a.NoRescue == b.NoRescue && a.TemplateTrial == b.TemplateTrial &&
		a.CallerPaths == b.CallerPaths && slices.Equal(a.CallersOnAllPaths, b.CallersOnAllPaths) &&
		slices.EqualFunc(a.Directory, b.Directory, EqualDirectoryEntries) && a.Unrecognized == b.Unrecognized
}

// EqualDirectoryEntries reports whether a and b have the same content.
func EqualDirectoryEntries(a, b view.DirectoryEntry) bool {
	return a.Name == b.Name && slices.Equal(a.Aliases, b.Aliases) && slices.Equal(a.Tags, b.Tags) &&
		a.CallerPaths == b.CallerPaths && slices.Equal(a.CallersOnAllPaths, b.CallersOnAllPaths) &&
		slices.Equal(a.Callers, b.Callers) && a.Application == b.Application && a.Claimant == b.Claimant && a.Unrecognized == b.Unrecognized
}

// EqualFailureCodes reports whether a and b have the same content.
func EqualFailureCodes(a, b *view.FailureCodes) bool {
	return slices.Equal(a.HTTP, b.HTTP) && slices.Equal(a.GRPC, b.GRPC) && a.Unrecognized == b.Unrecognized
}

// EqualFailover reports whether a and b have the same content.
func EqualFailover(a, b *view.Failover) bool {
	return slices.Equal(a.Regions, b.Regions) && a.MaxSpillPercent == b.MaxSpillPercent &&
		slices.Equal(a.Gateways, b.Gateways) && a.Unrecognized == b.Unrecognized
}

func equalTag(a, b view.Tag) bool {
	return a.Name == b.Name && slices.Equal(a.Revisions, b.Revisions) && a.Unrecognized == b.Unrecognized
}

func equalShare(a, b view.Share) bool {
	sameRole := a.SessionsOnly == b.SessionsOnly && a.AssetsOnly == b.AssetsOnly
	return a.Percent == b.Percent && a.Source == b.Source && sameRole && a.Baseline == b.Baseline &&
		slices.Equal(a.Revisions, b.Revisions) && a.Unrecognized == b.Unrecognized
}
