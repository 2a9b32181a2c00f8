package viewdiff

import (
	"cmp"
	"slices"

	"github.com/fairlead-platform/fairlead/view"
)

// ChangeKind is a set of flags that describe a change to a service's endpoints. Zero means Adds.
type ChangeKind uint8

const (
	Withdraws ChangeKind = 1 << iota // moves traffic away from failing endpoints
	Removes                          // removes endpoints on purpose, as in a deploy
	Adds                             // adds endpoints, raises weights or changes anything else
)

// Urgent reports whether the change moves traffic away from failures, and so is sent first.
func (k ChangeKind) Urgent() bool { return k&Withdraws != 0 }

// Planned reports whether an endpoint was removed on purpose, as in a deploy, and not by a failure.
type Planned func(id string) bool

// Kind classifies the diff: it may move traffic away from failing endpoints, remove endpoints on
// purpose, or make other changes. planned identifies the intentional removals.
func (d *Diff) Kind(planned Planned) (k ChangeKind) {
	if d.from != nil && newlyTripped(d.from.Zones, d.to.Zones) {
		k = Withdraws
	}
	for _, p := range d.pairs {
		switch {
		case p.after == nil && planned(p.before.ID):
			k |= Removes
		case p.after == nil && !p.before.InRotation(): // it had no traffic
		case p.after == nil || p.before != nil && lowered(p.before, p.after):
			k |= Withdraws
		default:
			k |= Adds
		}
	}
	return cmp.Or(k, Adds)
}

// UrgentChanges is the part of a Diff that must be sent at once: unplanned removals, weights lowered
// by health, and zones that have just hit the limit on ejecting unhealthy endpoints. A planned
// removal is deferred, so that it never overtakes an earlier addition.
type UrgentChanges struct {
	published, target *view.Service
	lowered           []view.Endpoint // sorted by ID
	removed           []view.Removal  // sorted by ID
	tripped           bool            // a zone has just hit the ejection limit
}

// Urgent returns the changes that must be sent at once to move traffic away from failures. planned
// identifies the endpoints that were removed on purpose, which can wait.
func (d *Diff) Urgent(planned Planned) UrgentChanges {
	u := UrgentChanges{published: d.from, target: d.to, tripped: newlyTripped(d.from.Zones, d.to.Zones)}
	for _, p := range d.pairs {
		switch {
		case p.before == nil:
		case p.after == nil && p.before.InRotation() && !planned(p.before.ID):
			u.removed = append(u.removed, view.Removal{ID: p.before.ID})
		case p.after != nil && lowered(p.before, p.after):
			u.lowered = append(u.lowered, *p.after)
		}
	}
	return u
}

// Any reports whether there are urgent changes.
func (u *UrgentChanges) Any() bool { return u.tripped || len(u.removed)+len(u.lowered) > 0 }

// View returns the published view with only the urgent changes applied.
func (u *UrgentChanges) View() *view.Service {
	p := u.published
	if !u.Any() {
		return p
	}
	out := &view.Service{Name: u.target.Name, Deleted: p.Deleted, Empty: p.Empty, Attributes: p.Attributes, Zones: p.Zones}
	out.Endpoints = Merge(p.Endpoints, u.lowered, u.removed)
	if u.tripped { // include the endpoints that the guard restores
		out.Endpoints, out.Zones = Merge(out.Endpoints, u.target.Endpoints, nil), u.target.Zones
	}
	return out
}

// lowered reports whether an endpoint lost weight because of its health: its weight fell, and it is
// degraded, has a new health verdict or now gets no traffic at all.
func lowered(before, after *view.Endpoint) bool {
	return after.Weight < before.Weight &&
		(after.Verdict == view.Degraded || after.Verdict != before.Verdict || after.Weight == 0)
}

// newlyTripped reports whether any zone has just hit the limit on ejecting unhealthy endpoints.
func newlyTripped(before, after []view.ZoneStatus) bool {
	return slices.ContainsFunc(after, func(a view.ZoneStatus) bool {
		return a.DegradedConfidence && !slices.ContainsFunc(before, func(b view.ZoneStatus) bool {
			return b.Group == a.Group && b.Zone == a.Zone && b.DegradedConfidence
		})
	})
}
