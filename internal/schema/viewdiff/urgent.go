package viewdiff

import (
	"cmp"
	"slices"

	"github.com/fairlead-platform/fairlead/view"
)

// ChangeKind is a set of flags that classify a change to a view. Zero means a non-urgent change.
type ChangeKind uint8

const (
	Withdraws ChangeKind = 1 << iota // moves traffic away from failing endpoints
	Removes                          // removes endpoints on purpose, as in a deploy
	Adds                             // adds endpoints, raises weights or changes anything else
)

// Urgent reports whether the change moves traffic away from failures, and so is sent first.
func (k ChangeKind) Urgent() bool { return k&Withdraws != 0 }

// PlannedRemovalFunc reports whether an endpoint was removed on purpose, as in a deploy, and not by a failure.
type PlannedRemovalFunc func(id string) bool

// Kind returns flags for the kinds of change in d. isPlanned distinguishes intentional endpoint
// removals from failures.
func (d *Diff) Kind(isPlanned PlannedRemovalFunc) (k ChangeKind) {
	if d.oldView != nil && fractionGuardActivated(d.oldView.Zones, d.newView.Zones) {
		k = Withdraws
	}
	for _, p := range d.changes {
		switch {
		case p.newValue == nil && isPlanned(p.oldValue.ID):
			k |= Removes
		case p.newValue == nil && !p.oldValue.InRotation(): // it had no traffic
		case p.newValue == nil || p.oldValue != nil && healthLoweredWeight(p.oldValue, p.newValue):
			k |= Withdraws
		default:
			k |= Adds
		}
	}
	return cmp.Or(k, Adds)
}

// UrgentChanges holds the changes in a Diff that react to failures, and so must be sent at once.
// Planned removals are excluded, so that they never overtake an earlier addition.
type UrgentChanges struct {
	published, target *view.Service
	lowered           []view.Endpoint // endpoints that lost weight through poor health, sorted by ID
	removed           []view.Removal  // unplanned removals, sorted by ID
	guardActivated    bool            // the fraction guard has just activated in some zone
}

// Urgent returns the changes that must be sent at once to move traffic away from failures. isPlanned
// identifies intentional endpoint removals, which can wait.
func (d *Diff) Urgent(isPlanned PlannedRemovalFunc) UrgentChanges {
	u := UrgentChanges{published: d.oldView, target: d.newView, guardActivated: fractionGuardActivated(d.oldView.Zones, d.newView.Zones)}
	for _, p := range d.changes {
		switch {
		case p.oldValue == nil:
		case p.newValue == nil && p.oldValue.InRotation() && !isPlanned(p.oldValue.ID):
			u.removed = append(u.removed, view.Removal{ID: p.oldValue.ID})
		case p.newValue != nil && healthLoweredWeight(p.oldValue, p.newValue):
			u.lowered = append(u.lowered, *p.newValue)
		}
	}
	return u
}

// Any reports whether there are urgent changes.
func (u *UrgentChanges) Any() bool { return u.guardActivated || len(u.removed)+len(u.lowered) > 0 }

// View returns the published view with only the urgent changes applied.
func (u *UrgentChanges) View() *view.Service {
	p := u.published
	if !u.Any() {
		return p
	}
	out := &view.Service{Name: u.target.Name, Deleted: p.Deleted, Empty: p.Empty, Attributes: p.Attributes, Zones: p.Zones}
	out.Endpoints = MergeEndpoints(p.Endpoints, u.lowered, u.removed)
	if u.guardActivated { // include the endpoints that the fraction guard restores
		out.Endpoints, out.Zones = MergeEndpoints(out.Endpoints, u.target.Endpoints, nil), u.target.Zones
	}
	return out
}

// healthLoweredWeight reports whether an endpoint's weight fell because of its health or an override, or the
// routes that it fails have changed. One that returns may be needed for another's withdrawal.
func healthLoweredWeight(oldValue, newValue *view.Endpoint) bool {
	if newValue.FailingRoutes != oldValue.FailingRoutes {
		return true
	}
	if newValue.IsForbidden() && !oldValue.IsForbidden() {
		return true // even at weight 0, clients may have been using it as a last resort
	}
	return newValue.Weight < oldValue.Weight &&
		(newValue.Verdict == view.Degraded || newValue.Verdict == view.Ineligible || newValue.Verdict != oldValue.Verdict || newValue.Weight == 0)
}

// fractionGuardActivated reports whether the fraction guard has become active in any zone.
func fractionGuardActivated(oldZones, newZones []view.ZoneStatus) bool {
	return slices.ContainsFunc(newZones, func(a view.ZoneStatus) bool {
		return a.DegradedConfidence && !slices.ContainsFunc(oldZones, func(b view.ZoneStatus) bool {
			return b.Group == a.Group && b.Zone == a.Zone && b.DegradedConfidence
		})
	})
}
