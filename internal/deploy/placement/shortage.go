package placement

import (
	"errors"
	"slices"

	"github.com/fairlead-platform/fairlead/internal/deploy/service"
)

// PlaceActive places all active revisions for their [ScaleGoal], so that no two use the same memory. It fails
// unless all of them fit.
func PlaceActive(s service.Scaling, cs *service.ClusterState) (placements []Result, _ error) {
	for _, doc := range s.ActiveRevisions() {
		goal := ScaleGoal(s, doc.Value, cs)
		p := Place(doc.Value, goal, cs)
		if p.Shortage != nil {
			return nil, p.Shortage
		}
		p.Revision = p.Revision.WithCount(s.EffectiveDesired(), goal.Count)
		placements = append(placements, p)
		cs = withReservation(cs, p.Revision)
	}
	return placements, nil
}

// withReservation returns cs as it will be once r's placement is stored.
func withReservation(cs *service.ClusterState, r service.Revision) *service.ClusterState {
	if r.Template.Reserved().IsZero() {
		return cs
	}
	next, reservations := *cs, cs.Reservations().Clone()
	reservations.Set(r, false)
	next.Observer = reserving{cs.Observer, reservations}
	return &next
}

type reserving struct {
	service.Observer
	reservations *service.Reservations
}

func (o reserving) Reservations() *service.Reservations { return o.reservations }

// Shortage returns an [ErrNoCapacity] error if the hosts cannot take all of the instances that the
// service must add or move.
func Shortage(s service.Scaling, cs *service.ClusterState) error {
	mustPlace := func(r service.Doc[service.Revision]) bool {
		return len(r.Value.Slots)-len(SlotsOnDrainingHosts(r.Value, cs))-len(SlotsOnLostHosts(r.Value, cs)) < s.InstanceCount(r.Value)
	}
	if !slices.ContainsFunc(s.ActiveRevisions(), mustPlace) {
		return nil
	}
	if _, err := PlaceActive(s, cs); errors.Is(err, ErrNoCapacity) {
		return err
	}
	return nil
}
