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
	Service              string
	Base, To             view.Version // Base is zero in a full update
	Epoch                view.Epoch
	Deleted, Empty, Shed bool              // copied from view.Service
	Attributes           *view.Attributes  // nil if unchanged
	Put                  []view.Endpoint   // added or modified, sorted by ID
	Removed              []view.Removal    // sorted by ID
	Zones                []view.ZoneStatus // the complete list, unless SameZones is set
	SameZones            bool
	Digest               Digest // of the resulting view
	Kind                 ChangeKind
}

// Full reports whether the change replaces the whole view.
func (c *Change) Full() bool { return c.Base.IsZero() }

// NewChange returns the update that turns view old into s. It is a full update if old is nil or from
// a different store. history lists the endpoint removals of any versions in between, oldest first, so
// that their reasons are included.
func NewChange(old, s *view.Service, history ...view.Removal) Change {
	c := Change{
		Service: s.Name, To: s.Version, Epoch: s.Epoch, Deleted: s.Deleted, Empty: s.Empty,
		Shed: s.Shed, Attributes: &s.Attributes, Zones: s.Zones, Digest: DigestOf(s),
	}
	if old == nil || old.Version.IsZero() || old.Version.Compare(s.Version) == view.Incomparable {
		c.Put = s.Endpoints
		return c
	}
	c.Base = old.Version
	if slices.Equal(old.Zones, s.Zones) {
		c.Zones, c.SameZones = nil, true
	}
	if EqualAttributes(&old.Attributes, &s.Attributes) {
		c.Attributes = nil
	}
	for before, after := range Differing(old.Endpoints, s.Endpoints) {
		if after != nil {
			c.Put = append(c.Put, *after)
		} else {
			c.Removed = append(c.Removed, view.Removal{ID: before.ID})
		}
	}
	for _, r := range slices.Concat(history, s.Removed) {
		if i, ok := slices.BinarySearchFunc(c.Removed, r, compareRemovals); ok {
			c.Removed[i] = r
		}
	}
	return c
}

func compareRemovals(a, b view.Removal) int { return strings.Compare(a.ID, b.ID) }

// Apply returns the view that results from applying c to s. s may be nil and is not modified.
func Apply(s *view.Service, c Change) (*view.Service, error) {
	fail := func(err error) (*view.Service, error) {
		return nil, fmt.Errorf("cannot apply endpoint update %s of %s: %w", c.To, c.Service, err)
	}
	out := &view.Service{
		Name: c.Service, Version: c.To, Epoch: c.Epoch, Deleted: c.Deleted, Empty: c.Empty,
		Shed: c.Shed, Zones: slices.Clone(c.Zones), Removed: c.Removed,
	}
	switch {
	case !c.sorted():
		return fail(fmt.Errorf("%w: endpoints are unsorted or duplicated", ErrMalformed))
	case c.Full():
		out.Endpoints = slices.Clone(c.Put)
	case s == nil || s.Version != c.Base:
		return fail(ErrBase)
	default:
		out.Endpoints, out.Attributes = Merge(s.Endpoints, c.Put, c.Removed), s.Attributes
		if c.SameZones {
			out.Zones = s.Zones
		}
	}
	if c.Attributes != nil {
		out.Attributes = *c.Attributes
	}
	if Seal(out, s); out.Sum != c.Digest {
		return fail(ErrDigest)
	}
	return out, nil
}

func (c *Change) sorted() bool {
	for i := 1; i < len(c.Put); i++ {
		if c.Put[i-1].ID >= c.Put[i].ID {
			return false
		}
	}
	return slices.IsSortedFunc(c.Removed, compareRemovals)
}

// Merge returns base without removed, and with put added or replaced. All three are sorted by ID.
func Merge(base, put []view.Endpoint, removed []view.Removal) []view.Endpoint {
	out := make([]view.Endpoint, 0, len(base)+len(put))
	for i := range base {
		id := base[i].ID
		for len(put) > 0 && put[0].ID < id {
			out, put = append(out, put[0]), put[1:]
		}
		for len(removed) > 0 && removed[0].ID < id {
			removed = removed[1:]
		}
		if len(put) > 0 && put[0].ID == id || len(removed) > 0 && removed[0].ID == id {
			continue
		}
		out = append(out, base[i])
	}
	return append(out, put...)
}
