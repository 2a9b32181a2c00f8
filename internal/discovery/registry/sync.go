package registry

import (
	"slices"
)

// Listing holds all instances in one scope of a source, such as the processes on a host.
type Listing struct {
	Source Source
	Scope  string
	// Repeated marks a listing that was already applied, and so cannot confirm a removal.
	Repeated  bool
	Instances []Instance
}

// SyncResult describes how [Registry.Sync] changed the registered instances.
type SyncResult struct {
	Changed     []Instance // added or modified
	Gone        []Instance // removed by this listing
	Unconfirmed []Instance // omitted, but retained until another listing confirms it
}

// maxUnexplainedShare is the share of a service's instances, in thousandths, that may vanish from a
// source's list for no known reason and be removed without a second list to confirm it. It matches
// the default minimum healthy fraction.
const maxUnexplainedShare = 500

// listingsToConfirm is how many of a source's lists must omit an instance to confirm it is gone.
const listingsToConfirm = 2

// Sync updates the registry to match a source's list of instances. explained reports whether an
// omitted instance is known to have exited or been asked to stop. If other omissions exceed
// maxUnexplainedShare of a service's instances in the scope (even one), a second list must agree.
func (r *Registry) Sync(l Listing, explained func(Instance) bool) SyncResult {
	var out SyncResult
	listed := make(map[string]bool, len(l.Instances))
	for _, x := range l.Instances {
		x.Source, x.Scope, listed[x.ID] = l.Source, l.Scope, true
		if row, changed := r.Put(x); changed {
			out.Changed = append(out.Changed, row)
		}
	}
	for _, group := range r.covered(l) {
		var missing []Instance
		for _, x := range group {
			if !listed[x.ID] {
				missing = append(missing, *x)
			}
		}
		unexplained := slices.DeleteFunc(slices.Clone(missing), explained)
		hold := len(unexplained)*1000 > maxUnexplainedShare*len(group)
		for _, x := range missing {
			r.markMissing(x, hold && !explained(x), l.Repeated, &out)
		}
	}
	slices.SortFunc(out.Gone, compareID)
	slices.SortFunc(out.Unconfirmed, compareID)
	return out
}

// covered returns, by service, the running instances registered by l's sender, such as a host.
func (r *Registry) covered(l Listing) map[string][]*Instance {
	out := map[string][]*Instance{}
	for _, x := range r.scopes[l.Source][l.Scope] {
		if !x.Gone {
			out[x.Service] = append(out[x.Service], x)
		}
	}
	return out
}

// markMissing handles an instance that its source no longer lists, and adds the result to out. The
// instance is marked gone at once or, if hold is set, when listingsToConfirm lists have omitted it.
// repeated means that this list was seen before, so it does not count again.
func (r *Registry) markMissing(x Instance, hold, repeated bool, out *SyncResult) {
	if hold && repeated && x.Missing > 0 {
		return
	}
	x.Missing++
	if hold && x.Missing < listingsToConfirm {
		r.Put(x)
		out.Unconfirmed = append(out.Unconfirmed, x)
		return
	}
	x.Gone, x.Missing = true, 0
	r.Put(x)
	out.Gone = append(out.Gone, x)
}
