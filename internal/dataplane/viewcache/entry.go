// Package viewcache holds a client's last-known-good view of a service and applies updates to it. It
// rejects outdated updates, and limits how fast endpoints can be removed.
package viewcache

import (
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/fairlead-platform/fairlead/internal/model/fence"
	"github.com/fairlead-platform/fairlead/internal/model/viewdiff"
	"github.com/fairlead-platform/fairlead/view"
)

// Entry is a client's cached state for one service: the view it received and the view it routes by.
// It is immutable, and a nil Entry is empty.
//
// The two views differ when the client keeps endpoints that an update removed:
//   - The update has no endpoints, but is not marked Deleted or Empty.
//   - Too many endpoints were removed as unhealthy in ten minutes. [view.GuardFloor] sets the limit.
//   - Too many endpoints vanished when the control plane's database was replaced.
//
// Deregistrations, planned stops and operator overrides do not count towards these limits.
type Entry struct {
	received, serving *view.Service
	removedAt         map[string]time.Duration // when each endpoint was removed as unhealthy, by ID
	highestVersions   []view.Version           // one per incarnation, most recently seen last
	nackReason        string
	// orphans holds the IDs of endpoints that vanished when the database was replaced.
	orphans map[string]bool
}

// removalLimitWindow is the sliding window in which a client caps removals of unhealthy endpoints.
const removalLimitWindow = 10 * time.Minute

// Received returns the view as the server sent it, or nil.
func (h *Entry) Received() *view.Service {
	if h == nil {
		return nil
	}
	return h.received
}

// Serving returns the view to route by, or nil. It is normally the received view. If updates removed
// too many endpoints too quickly, it still includes some of them; see [Entry].
func (h *Entry) Serving() *view.Service {
	if h == nil {
		return nil
	}
	return h.serving
}

// NackReason explains why the client rejected (NACKed) the last update's endpoint removals. It is
// empty if the update was applied in full.
func (h *Entry) NackReason() string {
	if h == nil {
		return ""
	}
	return h.nackReason
}

// Apply returns the entry that results from change. It rejects older versions and other regions, but
// the caller must reject outdated leaders. now is a monotonic time.
//
// On error, the entry is returned unchanged. Request a full view after viewdiff.ErrBase or ErrDigest,
// and disconnect after any other error.
func (h *Entry) Apply(change viewdiff.Change, now time.Duration) (*Entry, error) {
	if change.Service == "" || change.To.Incarnation == "" || change.To.Incarnation != change.Epoch.Incarnation || change.To.Epoch != change.Epoch.Number {
		return h, fmt.Errorf("cannot apply endpoint update %s of %q in epoch %s: %w", change.To, change.Service, change.Epoch, viewdiff.ErrMalformed)
	}
	if received := h.Received(); received != nil && received.Version.Region != "" && change.To.Region != received.Version.Region {
		return h, fmt.Errorf("cannot apply endpoint update %s of %s: %w (%s)", change.To, change.Service, fence.ErrOtherRegion, received.Version.Region)
	}
	if top, known := h.highestVersion(change.To.Incarnation); known && change.To.Compare(top) == view.Older {
		return h, fmt.Errorf("cannot apply endpoint update %s of %s: %w (%s)", change.To, change.Service, fence.ErrOlderVersion, top)
	}
	if !change.Full() && change.To.Compare(change.Base) == view.Incomparable {
		return h, fmt.Errorf("cannot apply endpoint update %s of %s to base version %s: %w", change.To, change.Service, change.Base, viewdiff.ErrBase)
	}
	received, err := viewdiff.Apply(h.Received(), change)
	if err != nil {
		return h, err
	}
	next := &Entry{received: received, highestVersions: h.highestVersionsWith(change.To)}
	next.limitEndpointRemovals(h, now)
	return next, nil
}

// limitEndpointRemovals sets h.serving from h.received. If h.received is unexpectedly empty or
// removes too many endpoints, h.serving keeps some of oldEntry's endpoints.
func (h *Entry) limitEndpointRemovals(oldEntry *Entry, now time.Duration) {
	h.serving = h.received // unless the shrink cap applies; see docs/concepts.md
	old := oldEntry.Serving()
	if old == nil || h.received.Deleted || h.received.Empty {
		return
	}
	h.trackOrphans(oldEntry)
	if len(h.received.Endpoints) == 0 && old.InRotation() > 0 {
		h.removedAt = oldEntry.removedAt
		h.keepInRotation(slices.DeleteFunc(slices.Clone(old.Endpoints), func(e view.Endpoint) bool { return !e.InRotation() }))
		h.nackReason = "the control plane sent an empty endpoint list; keeping the last known endpoints as a precaution"
		return
	}
	removed := h.trackRemovals(oldEntry, now)
	in := h.received.InRotation()
	var retained []view.Endpoint
	for _, e := range removed {
		floor := h.received.GuardFloor
		if h.orphans[e.ID] { // not a health removal, so the policy does not apply
			floor = view.DefaultGuardFloor
		}
		if in+len(retained) < floor.MinEndpoints(in+len(h.removedAt)) {
			retained = append(retained, e)
		}
	}
	if len(retained) > 0 {
		h.nackReason = fmt.Sprintf("only %d endpoints would remain after %d health removals in 10 minutes; keeping %d of the removed endpoints in rotation", in, len(h.removedAt), len(retained))
		h.keepInRotation(retained)
		for _, e := range retained {
			delete(h.removedAt, e.ID)
		}
	}
}

// trackOrphans records which endpoints of oldEntry vanished when the control plane's database was
// replaced. They may still be running, so they are not treated as deregistered.
func (h *Entry) trackOrphans(oldEntry *Entry) {
	foreign := oldEntry.received.Version.Compare(h.received.Version) == view.Incomparable
	if !foreign && len(oldEntry.orphans) == 0 {
		return
	}
	h.orphans = map[string]bool{}
	add := func(id string) {
		if _, listed := h.received.Endpoint(id); !listed && (foreign || oldEntry.orphans[id]) {
			h.orphans[id] = true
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
// removal time. Deregistered endpoints and operator overrides do not count.
func (h *Entry) trackRemovals(oldEntry *Entry, now time.Duration) (removed []view.Endpoint) {
	h.removedAt = map[string]time.Duration{}
	exempt := func(id string) bool {
		// A listed endpoint with a missing or unrecognized reason counts as a health removal.
		e, listed := h.received.Endpoint(id)
		return e.RemovalReason == view.RemovedByOverride || !listed && !h.orphans[id]
	}
	for id, at := range oldEntry.removedAt {
		if t, _ := h.received.Endpoint(id); !t.InRotation() && !exempt(id) && now-at <= removalLimitWindow {
			h.removedAt[id] = at
		}
	}
	for old, cur := range viewdiff.ChangedEndpoints(oldEntry.serving.Endpoints, h.received.Endpoints) {
		if old != nil && old.InRotation() && (cur == nil || !cur.InRotation()) && !exempt(old.ID) {
			removed = append(removed, *old)
			h.removedAt[old.ID] = now
		}
	}
	return removed
}

// keepInRotation keeps routing to the given endpoints, although the received view removed them.
func (h *Entry) keepInRotation(retained []view.Endpoint) {
	serving := *h.received
	serving.Endpoints = viewdiff.MergeEndpoints(h.received.Endpoints, retained, nil)
	viewdiff.StoreDigest(&serving, h.received)
	h.serving = &serving
}

// highestVersion returns the newest view version seen in the given incarnation, if any.
func (h *Entry) highestVersion(incarnation string) (view.Version, bool) {
	if h == nil {
		return view.Version{}, false
	}
	i := slices.IndexFunc(h.highestVersions, func(v view.Version) bool { return v.Incarnation == incarnation })
	if i < 0 {
		return view.Version{}, false
	}
	return h.highestVersions[i], true
}

// highestVersionsWith returns a copy of highestVersions with v as the entry for v's incarnation.
func (h *Entry) highestVersionsWith(v view.Version) (out []view.Version) {
	if h != nil {
		out = slices.DeleteFunc(slices.Clone(h.highestVersions), func(t view.Version) bool { return t.Incarnation == v.Incarnation })
	}
	out = append(out, v)
	return out[max(0, len(out)-fence.MaxIncarnations):]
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

// Snapshot returns the state to persist. h must not be nil.
func (h *Entry) Snapshot() ServiceSnapshot {
	s := ServiceSnapshot{Received: *h.received, RemovedIDs: slices.Sorted(maps.Keys(h.removedAt)), NackReason: h.nackReason, HighestVersions: h.highestVersions}
	s.OrphanIDs = slices.Sorted(maps.Keys(h.orphans))
	for _, e := range h.serving.Endpoints {
		if t, received := h.received.Endpoint(e.ID); !received || t != e {
			s.KeptEndpoints = append(s.KeptEndpoints, e)
		}
	}
	return s
}

// RestoreService rebuilds an Entry from a snapshot. It treats recent removals of unhealthy endpoints
// as having happened at now, because monotonic times do not survive a restart.
func RestoreService(s ServiceSnapshot, now time.Duration) *Entry {
	h := &Entry{received: &s.Received, serving: &s.Received, removedAt: make(map[string]time.Duration, len(s.RemovedIDs)), nackReason: s.NackReason, highestVersions: s.HighestVersions}
	for _, id := range s.RemovedIDs {
		h.removedAt[id] = now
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
