package service

import (
	"errors"
	"slices"

	"github.com/fairlead-platform/fairlead/internal/schema/condition"
)

// PlaceActive places all active revisions for their [Scaling.ScaleGoal], so that no two use the same memory. It fails
// unless all of them fit.
func (s Scaling) PlaceActive(cs *ClusterState) (placements []Placement, _ error) {
	for _, doc := range s.ActiveRevisions() {
		goal := s.ScaleGoal(doc.Value, cs)
		p := doc.Value.Place(goal, cs)
		if p.Shortage != nil {
			return nil, p.Shortage
		}
		p.Revision = p.Revision.WithCount(s.EffectiveDesired(), goal.Count)
		placements = append(placements, p)
		cs = cs.withReservation(p.Revision)
	}
	return placements, nil
}

// withReservation returns cs as it will be once r's placement is stored.
func (cs *ClusterState) withReservation(r Revision) *ClusterState {
	if r.Template.Reserved().IsZero() {
		return cs
	}
	next, reservations := *cs, cs.Reservations().Clone()
	reservations.Set(r, false)
	next.Observer = reserving{cs.Observer, reservations}
	return &next
}

type reserving struct {
	Observer
	reservations *Reservations
}

func (o reserving) Reservations() *Reservations { return o.reservations }

// Shortage returns an [ErrNoCapacity] error if the hosts cannot take all of the instances that the
// service must add or move.
func (s Scaling) Shortage(cs *ClusterState) error {
	mustPlace := func(r Doc[Revision]) bool {
		return len(r.Value.Slots)-len(r.Value.SlotsOnDrainingHosts(cs))-len(r.Value.SlotsOnLostHosts(cs)) < s.InstanceCount(r.Value)
	}
	if !slices.ContainsFunc(s.ActiveRevisions(), mustPlace) {
		return nil
	}
	if _, err := s.PlaceActive(cs); errors.Is(err, ErrNoCapacity) {
		return err
	}
	return nil
}

// ShortageAlerts returns an alert if the named service has a [Scaling.Shortage].
func (cs *ClusterState) ShortageAlerts(service string) (out condition.Alerts) {
	if err := cs.Shortage(service); errors.Is(err, errRolloutPaused) {
		out.Raise(condition.PlacementBlocked, "Instances are waiting to leave a draining host: {error}.", err)
	} else if err != nil {
		out.Raise(condition.PlacementBlocked, "Instances are waiting for a host: {error}. Add or reconnect a host, or scale a service down.", err)
	}
	return out
}
