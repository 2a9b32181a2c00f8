package registry

import (
	"cmp"
	"slices"
)

// Listing is the complete list of instances that a source reports for one Scope, such as a host.
type Listing struct {
	Source Source
	Scope  string
	// Repeated is true if this listing was applied before. It then cannot confirm a removal.
	Repeated  bool
	Instances []Instance
}

// SyncResult describes how [Registry.Sync] changed the registered instances.
type SyncResult struct {
	Changed     []Instance // added or modified
	Gone        []Instance // no longer reported by the source, and now marked as gone
	Unconfirmed []Instance // no longer reported, but kept until a second report confirms their absence
}

// massRemovalPermille is the share of a service's instances, in thousandths, above which an
// unexpected disappearance needs confirmation. It matches the fraction guard's default.
const massRemovalPermille = 500

// listingsToConfirm is how many instance lists must omit an instance to confirm that it is gone.
const listingsToConfirm = 2

// Sync registers the instances in a listing, such as one host's, and marks omitted ones as gone. If
// most of a service's instances there vanish unexpectedly, a second listing must confirm it.
// exitExpected reports whether an instance is known to have exited or been asked to stop.
func (r *Registry) Sync(listing Listing, exitExpected func(Instance) bool) SyncResult {
	var out SyncResult
	listed := make(map[string]bool, len(listing.Instances))
	for _, x := range listing.Instances {
		x.Source, x.Scope, listed[x.ID] = listing.Source, listing.Scope, true
		if row, changed := r.Put(x); changed {
			out.Changed = append(out.Changed, row)
		}
	}
	var missing []Instance
	running, unexplained := map[string]int{}, map[string]int{} // by service
	for _, x := range r.byScope[listing.Source][listing.Scope] {
		if x.Gone {
			continue
		}
		if running[x.Service]++; !listed[x.ID] {
			missing = append(missing, *x)
			if !exitExpected(*x) {
				unexplained[x.Service]++
			}
		}
	}
	slices.SortFunc(missing, func(a, b Instance) int { return cmp.Compare(a.ID, b.ID) })
	for _, x := range missing {
		needsConfirmation := unexplained[x.Service]*1000 > massRemovalPermille*running[x.Service] && !exitExpected(x)
		if needsConfirmation && listing.Repeated && x.MissedListings > 0 {
			continue
		}
		x.MissedListings++
		if needsConfirmation && x.MissedListings < listingsToConfirm {
			out.Unconfirmed = append(out.Unconfirmed, x)
		} else {
			x.Gone, x.MissedListings = true, 0
			out.Gone = append(out.Gone, x)
		}
		r.Put(x)
	}
	return out
}
