package viewdiff

import (
	"errors"
	"fmt"
	"slices"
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
	if StoreDigest(out, oldView); out.Sum != c.Digest {
		return fail(ErrDigest)
	}
	return out, nil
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
	for i := range base {
		id := base[i].ID
		for len(upserts) > 0 && upserts[0].ID < id {
			out, upserts = append(out, upserts[0]), upserts[1:]
		}
		for len(removals) > 0 && removals[0].ID < id {
			removals = removals[1:]
		}
		if len(upserts) > 0 && upserts[0].ID == id || len(removals) > 0 && removals[0].ID == id {
			continue
		}
		out = append(out, base[i])
	}
	return append(out, upserts...)
}
