package viewclient

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/fairlead-platform/fairlead/internal/schema/viewdiff"
	"github.com/fairlead-platform/fairlead/internal/stream/balance"
	"github.com/fairlead-platform/fairlead/view"
)

// This file holds a client's last-known-good view of a service and applies updates to it. It
// rejects outdated updates, and limits how fast endpoints can be removed.

// CacheEntry is a client's cached state for one service: the view it received and the view it routes by.
// It is immutable, and a nil Entry is empty.
//
// The two views differ when the client keeps endpoints that an update removed:
//   - The update has no endpoints, but is not marked Deleted or Empty.
//   - Too many endpoints were removed as unhealthy in ten minutes. [view.GuardFloor] sets the limit.
//   - Too many endpoints vanished when the control plane's database was replaced.
//
// Deregistrations, planned stops, evacuations, standbys and overrides do not count towards these limits.
type CacheEntry struct {
	received, serving *view.Service
	removedAt         map[string]time.Duration // when each endpoint was removed as unhealthy, by ID
	highestVersions   []view.Version           // one per incarnation, most recently seen last
	nackReason        string
	// orphans holds the IDs of endpoints that vanished when the database was replaced.
	orphans map[string]bool
}

// removalLimitWindow is the sliding window in which a client caps removals of unhealthy endpoints.
const removalLimitWindow = 10 * time.Minute

var emptyEntry CacheEntry

func (entry *CacheEntry) orEmpty() *CacheEntry { return cmp.Or(entry, &emptyEntry) }

// Received returns the view as the server sent it, or nil.
func (entry *CacheEntry) Received() *view.Service { return entry.orEmpty().received }

// Serving returns the view to route by, or nil. It is normally the received view. If updates removed
// too many endpoints too quickly, it still includes some of them; see [CacheEntry].
func (entry *CacheEntry) Serving() *view.Service { return entry.orEmpty().serving }

// NackReason explains why the client rejected (NACKed) the last update's endpoint removals. It is
// empty if the update was applied in full.
func (entry *CacheEntry) NackReason() string { return entry.orEmpty().nackReason }

// Apply returns the entry that results from change. It rejects older versions and other regions, but
// the caller must reject outdated leaders.
//
// On error, the entry is returned unchanged. Request a full view after viewdiff.ErrBase or ErrDigest,
// and disconnect after any other error.
func (entry *CacheEntry) Apply(change viewdiff.Change, uptime time.Duration) (*CacheEntry, error) {
	if change.Service == "" || change.To.Incarnation == "" || change.To.Incarnation != change.Epoch.Incarnation || change.To.Epoch != change.Epoch.Number {
		return entry, fmt.Errorf("cannot apply endpoint update %s of %q in epoch %s: %w", change.To, change.Service, change.Epoch, viewdiff.ErrMalformed)
	}
	if received := entry.Received(); received != nil && received.Version.Region != "" && change.To.Region != received.Version.Region {
		return entry, fmt.Errorf("cannot apply endpoint update %s of %s: %w (%s)", change.To, change.Service, viewdiff.ErrOtherRegion, received.Version.Region)
	}
	var highest []view.Version // of other incarnations
	for _, top := range entry.orEmpty().highestVersions {
		if top.Incarnation != change.To.Incarnation {
			highest = append(highest, top)
		} else if change.To.Compare(top) == view.Older {
			return entry, fmt.Errorf("cannot apply endpoint update %s of %s: %w (%s)", change.To, change.Service, viewdiff.ErrOlderVersion, top)
		}
	}
	if !change.Full() && change.To.Compare(change.Base) == view.Incomparable {
		return entry, fmt.Errorf("cannot apply endpoint update %s of %s to base version %s: %w", change.To, change.Service, change.Base, viewdiff.ErrBase)
	}
	received, err := viewdiff.Apply(entry.Received(), change)
	if err != nil {
		return entry, err
	}
	highest = append(highest, change.To)
	next := &CacheEntry{received: received, highestVersions: highest[max(0, len(highest)-viewdiff.MaxIncarnations):]}
	next.limitEndpointRemovals(entry, &change, uptime)
	return next, nil
}

// limitEndpointRemovals sets entry.serving from entry.received. If entry.received is unexpectedly empty or
// removes too many endpoints, entry.serving keeps some of oldEntry's endpoints.
func (entry *CacheEntry) limitEndpointRemovals(oldEntry *CacheEntry, change *viewdiff.Change, uptime time.Duration) {
	entry.serving = entry.received // unless the shrink cap applies; see docs/concepts.md
	old := oldEntry.Serving()
	if old == nil || entry.received.Deleted || entry.received.Empty {
		return
	}
	entry.trackOrphans(oldEntry)
	if last := lastKnownEndpoints(old, entry.received); len(last) > 0 {
		entry.removedAt = oldEntry.removedAt
		for i := range last {
			last[i].Stopped = last[i].Stopped || isBeingReplaced(last[i], entry.received, change)
			if entry.received.Deployed && slices.Contains(change.Removed, view.Removal{ID: last[i].ID, Reason: view.RemovedBySource}) {
				last[i].RemovalReason = view.RemovedBySource
			}
		}
		entry.keepInRotation(last)
		entry.nackReason = "the control plane sent an empty endpoint list; keeping the last known endpoints as a precaution"
		return
	}
	removed := entry.trackRemovals(oldEntry, change, uptime)
	if len(removed) == 0 {
		return
	}
	in := 0
	for _, e := range entry.received.Endpoints {
		if e.InRotation() && !entry.received.IsReplaced(e.Revision) {
			in++
		}
	}
	var retained []view.Endpoint
	for _, e := range removed {
		floor := entry.received.GuardFloor
		if entry.orphans[e.ID] { // not a health removal, so the policy does not apply
			floor = view.DefaultGuardFloor
		}
		if in+len(retained) < floor.MinEndpoints(in+len(entry.removedAt)) {
			if listed, ok := entry.received.Endpoint(e.ID); ok { // it may have joined a source in the same update
				e.Revision = listed.Revision
			}
			retained = append(retained, e)
		}
	}
	if len(retained) > 0 {
		entry.nackReason = fmt.Sprintf("only %d endpoints would remain after %d health removals in 10 minutes; "+
			"keeping %d of the removed endpoints in rotation", in, len(entry.removedAt), len(retained))
		entry.keepInRotation(retained)
		for _, e := range retained {
			delete(entry.removedAt, e.ID)
		}
	}
}

// lastKnownEndpoints returns the endpoints of old to keep if received has none. A source that has lost its
// share was left on purpose, so its endpoints are not kept.
func lastKnownEndpoints(old, received *view.Service) []view.Endpoint {
	if len(received.Endpoints) > 0 {
		return nil
	}
	return slices.DeleteFunc(slices.Clone(old.Endpoints), func(e view.Endpoint) bool {
		source := balance.SourceOf(old, e.Revision)
		hasShare := slices.ContainsFunc(received.Shares, func(s view.Share) bool { return s.Source == source })
		return !e.InRotation() || (source != "" || old.Deployed) && balance.HasSources(received) && !hasShare
	})
}

// isBeingReplaced reports whether a healthy endpoint of a deployed service is missing from received because it is about to be stopped.
// A service loses its last endpoint this way if it is exclusive and changes hosts, or returns to the revision of a restored backup.
func isBeingReplaced(e view.Endpoint, received *view.Service, change *viewdiff.Change) bool {
	planned := slices.ContainsFunc(change.Removed, func(r view.Removal) bool { return r.ID == e.ID && r.Reason == view.RemovedByPlan })
	routed := slices.ContainsFunc(received.Shares, func(s view.Share) bool { return slices.Contains(s.Revisions, e.Revision) })
	return received.Deployed && e.Verdict != view.Ineligible && (planned || len(received.Shares) > 0 && !routed)
}

// trackOrphans records which endpoints of oldEntry vanished when the control plane's database was
// replaced. They may still be running, so they are not treated as deregistered.
func (entry *CacheEntry) trackOrphans(oldEntry *CacheEntry) {
	foreign := oldEntry.received.Version.Compare(entry.received.Version) == view.Incomparable
	if !foreign && len(oldEntry.orphans) == 0 {
		return
	}
	entry.orphans = map[string]bool{}
	add := func(id string) {
		if _, listed := entry.received.Endpoint(id); !listed && (foreign || oldEntry.orphans[id]) {
			entry.orphans[id] = true
		}
	}
	for _, e := range oldEntry.serving.Endpoints {
		add(e.ID)
	}
	for id := range oldEntry.removedAt {
		add(id)
	}
}

// trackRemovals returns the endpoints that have left rotation since oldEntry, and records their
// removal time. Deregistered endpoints, evacuations, standbys, overrides and endpoints that only keep sessions
// do not count.
func (entry *CacheEntry) trackRemovals(oldEntry *CacheEntry, change *viewdiff.Change, uptime time.Duration) (removed []view.Endpoint) {
	entry.removedAt = map[string]time.Duration{}
	exempt := func(id string) bool {
		// A listed endpoint with a missing or unrecognized reason counts as a health removal.
		e, listed := entry.received.Endpoint(id)
		return e.IsForbidden() || e.RemovalReason == view.RemovedByEvacuation || !listed && !entry.orphans[id] ||
			entry.received.IsReplaced(e.Revision)
	}
	for id, at := range oldEntry.removedAt {
		if t, _ := entry.received.Endpoint(id); !t.InRotation() && !exempt(id) && uptime-at <= removalLimitWindow {
			entry.removedAt[id] = at
		}
	}
	diff := change.Diff
	if oldEntry.serving != oldEntry.received { // the change does not name the endpoints that were kept
		diff = viewdiff.Between
	}
	d := diff(oldEntry.serving, entry.received)
	for old, cur := range d.Endpoints() {
		if old != nil && old.InRotation() && (cur == nil || !cur.InRotation()) && !exempt(old.ID) {
			removed = append(removed, *old)
			entry.removedAt[old.ID] = uptime
		}
	}
	return removed
}

// keepInRotation keeps routing to the given endpoints, although the received view removed them.
func (entry *CacheEntry) keepInRotation(retained []view.Endpoint) {
	serving := *entry.received
	serving.Endpoints = viewdiff.MergeEndpoints(entry.received.Endpoints, retained, nil)
	viewdiff.StoreDigest(&serving, entry.received)
	entry.serving = &serving
}

// ServiceSnapshot is the persisted form of an Entry.
type ServiceSnapshot struct {
	Received view.Service `json:"received"`
	// KeptEndpoints are the endpoints that the server removed but the client still routes to.
	KeptEndpoints []view.Endpoint `json:"retained,omitempty"`
	// RemovedIDs lists the endpoints recently removed as unhealthy, sorted.
	RemovedIDs      []string       `json:"removed,omitempty"`
	NackReason      string         `json:"nackReason,omitempty"` // why KeptEndpoints were kept
	HighestVersions []view.Version `json:"highWater"`            // one per incarnation
	// OrphanIDs lists the endpoints that vanished when the server's database was replaced, sorted.
	OrphanIDs []string `json:"inherited,omitempty"`
}

// Snapshot returns the state to persist. entry must not be nil.
func (entry *CacheEntry) Snapshot() ServiceSnapshot {
	s := ServiceSnapshot{
		Received: *entry.received, RemovedIDs: slices.Sorted(maps.Keys(entry.removedAt)),
		NackReason: entry.nackReason, HighestVersions: entry.highestVersions,
	}
	s.OrphanIDs = slices.Sorted(maps.Keys(entry.orphans))
	s.KeptEndpoints = entry.Kept()
	return s
}

// Kept returns the endpoints that the server removed but the client still routes to. entry must not be nil.
func (entry *CacheEntry) Kept() (out []view.Endpoint) {
	for _, kept := range viewdiff.ChangedEndpoints(entry.received.Endpoints, entry.serving.Endpoints) {
		if kept != nil {
			out = append(out, *kept)
		}
	}
	return out
}

// RestoreService rebuilds an Entry from a snapshot. It treats recent removals of unhealthy endpoints
// as having just happened, because uptimes do not survive a restart.
func RestoreService(s ServiceSnapshot, uptime time.Duration) *CacheEntry {
	h := &CacheEntry{
		received: &s.Received, serving: &s.Received, removedAt: make(map[string]time.Duration, len(s.RemovedIDs)),
		nackReason: s.NackReason, highestVersions: s.HighestVersions,
	}
	for _, id := range s.RemovedIDs {
		h.removedAt[id] = uptime
	}
	h.orphans = make(map[string]bool, len(s.OrphanIDs))
	for _, id := range s.OrphanIDs {
		h.orphans[id] = true
	}
	if len(s.KeptEndpoints) > 0 {
		h.keepInRotation(s.KeptEndpoints)
	}
	return h
}
