package viewdiff

import (
	"errors"
	"fmt"
	"slices"
	"sort"
	"strings"

	"github.com/fairlead-platform/fairlead/view"
)

// Errors from applying an update. After ErrBase or ErrDigest, a client requests a full update.
var (
	ErrBase      = errors.New("the update is based on a different version")
	ErrDigest    = errors.New("the content does not match its digest")
	ErrMalformed = errors.New("malformed update")
)

// Change updates a service's view (its endpoints and routing settings) from one version to another.
type Change struct {
	Service    string
	Base, To   view.Version // Base is zero in a full update
	Epoch      view.Epoch
	Deleted    bool              // the service was deleted
	Empty      bool              // the service is known to have no endpoints
	Shed       bool              // the server is overloaded and delays non-urgent changes
	Attributes *view.Attributes  // nil if unchanged
	Put        []view.Endpoint   // added or modified, sorted by ID
	Removed    []view.Removal    // sorted by ID
	Zones      []view.ZoneStatus // the complete list, unless SameZones is set
	SameZones  bool
	Digest     Digest // of the resulting view
	Kind       ChangeKind
}

// Full reports whether the change replaces the whole view.
func (c *Change) Full() bool { return c.Base.IsZero() }

// NewChange returns the update that turns oldView into newView. It is a full update if oldView is nil
// or from another store incarnation. removalHistory lists, oldest first, the endpoint removals in the
// versions between the two views. It supplies the reason for each removal.
func NewChange(oldView, newView *view.Service, removalHistory ...view.Removal) Change {
	c := Change{
		Service: newView.Name, To: newView.Version, Epoch: newView.Epoch, Deleted: newView.Deleted, Empty: newView.Empty,
		Shed: newView.Shed, Attributes: &newView.Attributes, Zones: newView.Zones, Digest: DigestOf(newView),
	}
	if oldView == nil || oldView.Version.IsZero() || oldView.Version.Compare(newView.Version) == view.Incomparable {
		c.Put = newView.Endpoints
		return c
	}
	c.Base = oldView.Version
	if slices.Equal(oldView.Zones, newView.Zones) {
		c.Zones, c.SameZones = nil, true
	}
	if EqualAttributes(&oldView.Attributes, &newView.Attributes) {
		c.Attributes = nil
	}
	for before, after := range ChangedEndpoints(oldView.Endpoints, newView.Endpoints) {
		if after != nil {
			c.Put = append(c.Put, *after)
		} else {
			c.Removed = append(c.Removed, view.Removal{ID: before.ID})
		}
	}
	for _, r := range slices.Concat(removalHistory, newView.Removed) {
		if i, ok := slices.BinarySearchFunc(c.Removed, r, compareRemovals); ok {
			c.Removed[i] = r
		}
	}
	return c
}

func compareRemovals(a, b view.Removal) int { return strings.Compare(a.ID, b.ID) }

// Apply returns the view that results from applying c to oldView, which may be nil and is not
// modified.
func Apply(oldView *view.Service, c Change) (*view.Service, error) {
	fail := func(err error) (*view.Service, error) {
		return nil, fmt.Errorf("cannot apply endpoint update %s of %s: %w", c.To, c.Service, err)
	}
	out := &view.Service{
		Name: c.Service, Version: c.To, Epoch: c.Epoch, Deleted: c.Deleted, Empty: c.Empty,
		Shed: c.Shed, Zones: slices.Clone(c.Zones), Removed: c.Removed,
	}
	switch {
	case !c.isSortedByEndpointID():
		return fail(fmt.Errorf("%w: endpoints are unsorted or duplicated", ErrMalformed))
	case c.Full():
		out.Endpoints = slices.Clone(c.Put)
	case oldView == nil || oldView.Version != c.Base:
		return fail(ErrBase)
	default:
		out.Endpoints, out.Attributes = MergeEndpoints(oldView.Endpoints, c.Put, c.Removed), oldView.Attributes
		if c.SameZones {
			out.Zones = oldView.Zones
		}
	}
	if c.Attributes != nil {
		out.Attributes = *c.Attributes
	}
	d := c.Diff(oldView, out)
	if d.StoreDigest(); out.Sum != c.Digest {
		return fail(ErrDigest)
	}
	return out, nil
}

// Diff is a faster [Between] for a view that results from applying c to oldView. Unless c is a full
// update, it compares only the endpoints that c names.
func (c *Change) Diff(oldView, result *view.Service) Diff {
	if c.Full() {
		return Between(oldView, result)
	}
	ids := make([]string, 0, len(c.Put)+len(c.Removed))
	for i := range c.Put {
		ids = append(ids, c.Put[i].ID)
	}
	for _, r := range c.Removed {
		ids = append(ids, r.ID)
	}
	slices.Sort(ids)
	d := Diff{oldView: oldView, newView: result}
	for _, id := range slices.Compact(ids) {
		before, after := findEndpoint(oldView.Endpoints, id), findEndpoint(result.Endpoints, id)
		if before != after && (before == nil || after == nil || *before != *after) {
			d.changes = append(d.changes, endpointChange{before, after})
		}
	}
	return d
}

// searchEndpoints returns the position of id in a sorted list, or where it would be inserted.
func searchEndpoints(list []view.Endpoint, id string) (i int, found bool) {
	i = sort.Search(len(list), func(i int) bool { return list[i].ID >= id })
	return i, i < len(list) && list[i].ID == id
}

func findEndpoint(list []view.Endpoint, id string) *view.Endpoint {
	if i, found := searchEndpoints(list, id); found {
		return &list[i]
	}
	return nil
}

func (c *Change) isSortedByEndpointID() bool {
	for i := 1; i < len(c.Put); i++ {
		if c.Put[i-1].ID >= c.Put[i].ID {
			return false
		}
	}
	return slices.IsSortedFunc(c.Removed, compareRemovals)
}

// MergeEndpoints returns a copy of base with the upserts and removals applied. All three lists must
// be sorted by endpoint ID.
func MergeEndpoints(base, upserts []view.Endpoint, removals []view.Removal) []view.Endpoint {
	out := make([]view.Endpoint, 0, len(base)+len(upserts))
	skipTo := func(id string) { // copies the endpoints before id, and drops id itself
		i, found := searchEndpoints(base, id)
		if out, base = append(out, base[:i]...), base[i:]; found {
			base = base[1:]
		}
	}
	for len(upserts)+len(removals) > 0 {
		if len(upserts) == 0 || len(removals) > 0 && removals[0].ID < upserts[0].ID {
			skipTo(removals[0].ID)
			removals = removals[1:]
		} else {
			skipTo(upserts[0].ID)
			out, upserts = append(out, upserts[0]), upserts[1:]
		}
	}
	return append(out, base...)
}
