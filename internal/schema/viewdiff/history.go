package viewdiff

import (
	"maps"
	"slices"

	"github.com/fairlead-platform/fairlead/view"
)

// Limits on the number of versions in a History, and on the total of their changed endpoints.
const (
	MaxHistoryViews   = 64
	MaxHistoryChanges = 50_000
)

// History holds a service's newest view and what each recent version changed. Its size, and the cost of
// building a change from a recent version, depend on the changes and not on the size of the view. The
// zero value is empty.
type History struct {
	newest  *view.Service
	entries []historyEntry // oldest first
	changes int            // endpoints in entries
}

// historyEntry describes one version, and how it differs from the previous one.
type historyEntry struct {
	version    view.Version
	digest     Digest
	zones      []view.ZoneStatus
	attributes *view.Attributes // shared by consecutive entries while unchanged

	kind     ChangeKind
	replaced []view.Endpoint // the previous values of modified and removed endpoints
	added    []string        // endpoint IDs
	removals []view.Removal
}

// Add makes v the newest view. kind describes its difference from the previous one.
func (h *History) Add(v *view.Service, kind ChangeKind) {
	e := historyEntry{version: v.Version, digest: DigestOf(v), zones: v.Zones, kind: kind, removals: v.Removed}
	if h.newest != nil {
		for before, after := range ChangedEndpoints(h.newest.Endpoints, v.Endpoints) {
			if before != nil {
				e.replaced = append(e.replaced, *before)
			} else {
				e.added = append(e.added, after.ID)
			}
		}
		e.attributes = h.entries[len(h.entries)-1].attributes
	}
	if e.attributes == nil || !EqualAttributes(e.attributes, &v.Attributes) {
		e.attributes = new(v.Attributes) // a pointer into v would retain all of its endpoints
	}
	h.newest, h.entries, h.changes = v, append(h.entries, e), h.changes+len(e.replaced)+len(e.added)
	for len(h.entries) > MaxHistoryViews || h.changes > MaxHistoryChanges && len(h.entries) > 1 {
		h.changes -= len(h.entries[0].replaced) + len(h.entries[0].added)
		h.entries = slices.Delete(h.entries, 0, 1)
	}
}

// Digest returns the digest of the newest view. h must not be empty.
func (h *History) Digest() Digest { return h.entries[len(h.entries)-1].digest }

// Has reports whether the history includes the view with the given version and digest.
func (h *History) Has(version view.Version, digest Digest) bool { return h.index(version, digest) >= 0 }

func (h *History) index(version view.Version, digest Digest) int {
	for i := len(h.entries) - 1; i >= 0; i-- {
		if h.entries[i].digest == digest && h.entries[i].version == version {
			return i
		}
	}
	return -1
}

// Since returns the kinds of change and the endpoint removals in the recorded versions after the given
// one, oldest first.
func (h *History) Since(version view.Version) (kind ChangeKind, removals []view.Removal) {
	i := len(h.entries)
	for i > 0 && h.entries[i-1].version.Compare(version) == view.Newer {
		i--
	}
	for _, e := range h.entries[i:] {
		kind |= e.kind
		removals = append(removals, e.removals...)
	}
	return kind, removals
}

// Excerpts returns the view with the given version and digest, and the newest view, without the
// endpoints that have not changed in between. [NewChange] returns the same for them as for the complete
// views. ok is false if the history cannot supply a delta from that view. h must not be empty.
func (h *History) Excerpts(version view.Version, digest Digest) (base, target *view.Service, ok bool) {
	if order := version.Compare(h.newest.Version); version.IsZero() || order == view.Incomparable || order == view.Newer {
		return nil, nil, false
	}
	target = new(*h.newest)
	target.Endpoints, target.Sum = nil, h.Digest()
	if digest == h.Digest() { // only the version has changed
		return &view.Service{Version: version, Attributes: target.Attributes, Zones: target.Zones}, target, true
	}
	i := h.index(version, digest)
	if i < 0 {
		return nil, nil, false
	}
	base = &view.Service{Version: version, Attributes: *h.entries[i].attributes, Zones: h.entries[i].zones}
	original := map[string]*view.Endpoint{} // by ID; nil if absent from base
	for _, e := range slices.Backward(h.entries[i+1:]) {
		for k := range e.replaced {
			original[e.replaced[k].ID] = &e.replaced[k]
		}
		for _, id := range e.added {
			original[id] = nil
		}
	}
	for _, id := range slices.Sorted(maps.Keys(original)) {
		if before := original[id]; before != nil {
			base.Endpoints = append(base.Endpoints, *before)
		}
		if after, listed := h.newest.Endpoint(id); listed {
			target.Endpoints = append(target.Endpoints, after)
		}
	}
	return base, target, true
}
