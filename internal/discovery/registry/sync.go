package registry

import (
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
	for _, group := range r.runningByService(listing) {
		var missing []Instance
		for _, x := range group {
			if !listed[x.ID] {
				missing = append(missing, *x)
			}
		}
		unexplained := slices.DeleteFunc(slices.Clone(missing), exitExpected)
		needsConfirmation := len(unexplained)*1000 > massRemovalPermille*len(group)
		for _, x := range missing {
			r.recordOmission(x, needsConfirmation && !exitExpected(x), listing.Repeated, &out)
		}
	}
	slices.SortFunc(out.Gone, compareID)
	slices.SortFunc(out.Unconfirmed, compareID)
	return out
}

// runningByService returns the running instances that have the same Source and Scope as listing.
func (r *Registry) runningByService(listing Listing) map[string][]*Instance {
	out := map[string][]*Instance{}
	for _, x := range r.byScope[listing.Source][listing.Scope] {
		if !x.Gone {
			out[x.Service] = append(out[x.Service], x)
		}
	}
	return out
}

// recordOmission handles an instance that its source no longer reports, and adds it to result. The
// instance is marked as gone at once, or after two reports if needsConfirmation is set.
// duplicateReport is true if this report was already processed.
func (r *Registry) recordOmission(x Instance, needsConfirmation, duplicateReport bool, result *SyncResult) {
	if needsConfirmation && duplicateReport && x.MissedListings > 0 {
		return
	}
	x.MissedListings++
	if needsConfirmation && x.MissedListings < listingsToConfirm {
		r.Put(x)
		result.Unconfirmed = append(result.Unconfirmed, x)
		return
	}
	x.Gone, x.MissedListings = true, 0
	r.Put(x)
	result.Gone = append(result.Gone, x)
}
