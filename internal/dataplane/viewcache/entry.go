// Package viewcache holds a client's last-known-good view (endpoint list) of a service and applies
// updates to it. It rejects outdated updates, and limits how fast endpoints can be removed.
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

// Entry is a client's cached state for one service: the view it received and the view it serves. It
// is immutable, and a nil Entry is empty.
//
// Updates take effect immediately, with these safeguards:
//   - A view with no endpoints leaves the previous ones in use, unless it is marked Deleted or Empty.
//   - Removals for poor health in any ten minutes must leave the [view.GuardFloor] share in use.
//     Deregistrations, planned stops and operator overrides apply at once and do not count.
//   - Absence from a new incarnation (a newly created store) is not a deregistration or planned stop.
//   - Views from another region are rejected.
type Entry struct {
	received, serving *view.Service
	removedAt         map[string]time.Duration // time of each health removal, keyed by endpoint ID
	highWater         []view.Version           // highest version per incarnation, most recently seen last
	nackReason        string
	// inherited holds the IDs of endpoints from an earlier incarnation that the current one has
	// never listed. Their absence is not a removal.
	inherited map[string]bool
}

// shrinkWindow is how long an unhealthy endpoint's removal counts towards the limit on removals.
const shrinkWindow = 10 * time.Minute

// Received returns the view as the server sent it, or nil.
func (h *Entry) Received() *view.Service {
	if h == nil {
		return nil
	}
	return h.received
}

// Serving returns the view to route by, or nil. It has the same version as Received.
func (h *Entry) Serving() *view.Service {
	if h == nil {
		return nil
	}
	return h.serving
}

// NackReason explains why Serving differs from Received. It is empty if they match.
func (h *Entry) NackReason() string {
	if h == nil {
		return ""
	}
	return h.nackReason
}

// Apply returns the entry that results from update c. The caller must have checked that c is not from
// an outdated leader. now is a monotonic time. On error it returns h; the caller should request a
// full view after viewdiff.ErrBase or ErrDigest, and disconnect otherwise.
func (h *Entry) Apply(c viewdiff.Change, now time.Duration) (*Entry, error) {
	if c.Service == "" || c.To.Incarnation == "" || c.To.Incarnation != c.Epoch.Incarnation || c.To.Epoch != c.Epoch.Number {
		return h, fmt.Errorf("cannot apply endpoint update %s of %q in epoch %s: %w", c.To, c.Service, c.Epoch, viewdiff.ErrMalformed)
	}
	if received := h.Received(); received != nil && received.Version.Region != "" && c.To.Region != received.Version.Region {
		return h, fmt.Errorf("cannot apply endpoint update %s of %s: %w (%s)", c.To, c.Service, fence.ErrOtherRegion, received.Version.Region)
	}
	if top, known := h.highestVersion(c.To.Incarnation); known && c.To.Compare(top) == view.Older {
		return h, fmt.Errorf("cannot apply endpoint update %s of %s: %w (%s)", c.To, c.Service, fence.ErrOlderVersion, top)
	}
	if !c.Full() && c.To.Compare(c.Base) == view.Incomparable {
		return h, fmt.Errorf("cannot apply endpoint update %s of %s to base version %s: %w", c.To, c.Service, c.Base, viewdiff.ErrBase)
	}
	received, err := viewdiff.Apply(h.Received(), c)
	if err != nil {
		return h, err
	}
	next := &Entry{received: received, highWater: h.advanceHighWater(c.To)}
	next.applyShrinkCap(h, now)
	return next, nil
}

// applyShrinkCap sets the endpoints to route to, and limits how far that list shrinks. If the
// received list is unexpectedly empty, or removes too many endpoints as unhealthy, it keeps endpoints
// from before, the previous entry.
func (h *Entry) applyShrinkCap(before *Entry, now time.Duration) {
	h.serving = h.received
	old := before.Serving()
	if old == nil || h.received.Deleted || h.received.Empty {
		return
	}
	h.inherit(before)
	if len(h.received.Endpoints) == 0 && old.InRotation() > 0 {
		h.removedAt = before.removedAt
		h.retain(slices.DeleteFunc(slices.Clone(old.Endpoints), func(e view.Endpoint) bool { return !e.InRotation() }))
		h.nackReason = "the new endpoint list is empty; keeping the previous endpoints"
		return
	}
	removed := h.trackRemovals(before, now)
	in := h.received.InRotation()
	var retained []view.Endpoint
	for _, e := range removed {
		floor := h.received.GuardFloor
		if h.inherited[e.ID] { // not a health removal, so the policy does not apply
			floor = view.DefaultGuardFloor
		}
		if in+len(retained) < floor.MinEndpoints(in+len(h.removedAt)) {
			retained = append(retained, e)
		}
	}
	if len(retained) > 0 {
		h.nackReason = fmt.Sprintf("only %d endpoints would remain after %d health removals in 10 minutes; keeping %d of the removed endpoints in rotation", in, len(h.removedAt), len(retained))
		h.retain(retained)
		for _, e := range retained {
			delete(h.removedAt, e.ID)
		}
	}
}

// inherit records which endpoints of before were listed only before the control plane's store was
// replaced. Their absence from the new store's views is subject to the limit on removals.
func (h *Entry) inherit(before *Entry) {
	foreign := before.received.Version.Compare(h.received.Version) == view.Incomparable
	if !foreign && len(before.inherited) == 0 {
		return
	}
	h.inherited = map[string]bool{}
	add := func(id string) {
		if _, listed := h.received.Endpoint(id); !listed && (foreign || before.inherited[id]) {
			h.inherited[id] = true
		}
	}
	for _, e := range before.serving.Endpoints {
		add(e.ID)
	}
	for id := range before.removedAt {
		add(id)
	}
}

// trackRemovals records when endpoints stopped receiving traffic, and returns those removed since the
// previous entry, before. Deregistered endpoints and operator overrides do not count.
func (h *Entry) trackRemovals(before *Entry, now time.Duration) (removed []view.Endpoint) {
	h.removedAt = map[string]time.Duration{}
	exempt := func(id string) bool {
		// A listed endpoint with a missing or unrecognized reason counts as a health removal.
		e, listed := h.received.Endpoint(id)
		return e.RemovalReason == view.RemovedByOverride || !listed && !h.inherited[id]
	}
	for id, at := range before.removedAt {
		if t, _ := h.received.Endpoint(id); !t.InRotation() && !exempt(id) && now-at <= shrinkWindow {
			h.removedAt[id] = at
		}
	}
	for old, cur := range viewdiff.Differing(before.serving.Endpoints, h.received.Endpoints) {
		if old != nil && old.InRotation() && (cur == nil || !cur.InRotation()) && !exempt(old.ID) {
			removed = append(removed, *old)
			h.removedAt[old.ID] = now
		}
	}
	return removed
}

// retain keeps routing to the given endpoints, although the received endpoint list removed them.
func (h *Entry) retain(retained []view.Endpoint) {
	serving := *h.received
	serving.Endpoints = viewdiff.Merge(h.received.Endpoints, retained, nil)
	viewdiff.Seal(&serving, h.received)
	h.serving = &serving
}

// highestVersion returns the newest version seen from the store with ID incarnation, if any.
func (h *Entry) highestVersion(incarnation string) (view.Version, bool) {
	if h == nil {
		return view.Version{}, false
	}
	i := slices.IndexFunc(h.highWater, func(v view.Version) bool { return v.Incarnation == incarnation })
	if i < 0 {
		return view.Version{}, false
	}
	return h.highWater[i], true
}

// advanceHighWater returns the highest version seen from each control-plane store, updated with v.
func (h *Entry) advanceHighWater(v view.Version) (out []view.Version) {
	if h != nil {
		out = slices.DeleteFunc(slices.Clone(h.highWater), func(t view.Version) bool { return t.Incarnation == v.Incarnation })
	}
	out = append(out, v)
	return out[max(0, len(out)-fence.MaxMarks):]
}

// ServiceSnapshot is the persisted form of an Entry.
type ServiceSnapshot struct {
	Received view.Service `json:"received"`
	// Retained lists the removed endpoints that the client keeps in rotation.
	Retained []view.Endpoint `json:"retained,omitempty"`
	// Removed lists the endpoint IDs of recent health removals, sorted.
	Removed    []string       `json:"removed,omitempty"`
	NackReason string         `json:"nackReason,omitempty"`
	HighWater  []view.Version `json:"highWater"`
	// Inherited lists the IDs of endpoints not listed since the store was replaced, sorted.
	Inherited []string `json:"inherited,omitempty"`
}

// Snapshot returns the state to persist. h must not be nil.
func (h *Entry) Snapshot() ServiceSnapshot {
	s := ServiceSnapshot{Received: *h.received, Removed: slices.Sorted(maps.Keys(h.removedAt)), NackReason: h.nackReason, HighWater: h.highWater}
	s.Inherited = slices.Sorted(maps.Keys(h.inherited))
	for _, e := range h.serving.Endpoints {
		if t, received := h.received.Endpoint(e.ID); !received || t != e {
			s.Retained = append(s.Retained, e)
		}
	}
	return s
}

// RestoreService rebuilds an Entry from a snapshot. It treats recent removals of unhealthy endpoints
// as having happened at now, because monotonic times do not survive a restart.
func RestoreService(s ServiceSnapshot, now time.Duration) *Entry {
	h := &Entry{received: &s.Received, serving: &s.Received, removedAt: make(map[string]time.Duration, len(s.Removed)), nackReason: s.NackReason, highWater: s.HighWater}
	for _, id := range s.Removed {
		h.removedAt[id] = now
	}
	h.inherited = make(map[string]bool, len(s.Inherited))
	for _, id := range s.Inherited {
		h.inherited[id] = true
	}
	if len(s.Retained) > 0 {
		h.retain(s.Retained)
	}
	return h
}
