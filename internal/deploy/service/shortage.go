package service

import (
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/fairlead-platform/fairlead/internal/schema/alert"
)

// ResizeActive applies [Revision.Resize] to all active revisions, so that no two use the same memory.
// The result is in the order of [Snapshot.ActiveRevisions].
func (s Scaling) ResizeActive(cs *ClusterState) ([]Revision, error) {
	var out []Revision
	for _, doc := range s.ActiveRevisions() {
		placed, err := doc.Value.Resize(s.InstanceCount(doc.Value), cs)
		if errors.Is(err, ErrNoCapacity) && s.wasStopped() {
			placed, err = doc.Value.Resize(s.InstanceCount(doc.Value), s.UsingDiskReserves(cs))
		}
		if err != nil {
			return nil, err
		}
		out, cs = append(out, placed.WithCount(s.EffectiveDesired(), s.InstanceCount(doc.Value))), cs.withReservation(placed)
	}
	return out, nil
}

// UsingDiskReserves returns cs with placement allowed on the service's present hosts although they are low on disk
// space, which must not prevent a recovery. A stopped service has none, and may use any host.
func (s *Snapshot) UsingDiskReserves(cs *ClusterState) *ClusterState {
	present := map[string]bool{}
	for _, doc := range s.Revisions {
		for _, slot := range slices.Concat(doc.Value.Slots, doc.Value.Leaving) {
			present[slot.Host] = true
		}
	}
	next := *cs
	next.Hosts = maps.Clone(cs.Hosts)
	for name, h := range next.Hosts {
		if present[name] || s.wasStopped() {
			h.UnschedulableReason = ""
			next.Hosts[name] = h
		}
	}
	return &next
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
		return len(r.Value.SlotsStayingInPlace(cs))-len(r.Value.SlotsOnLostHosts(cs)) < s.InstanceCount(r.Value)
	}
	if !slices.ContainsFunc(s.ActiveRevisions(), mustPlace) {
		return nil
	}
	if _, err := s.ResizeActive(cs); errors.Is(err, ErrNoCapacity) {
		return err
	}
	return nil
}

// ShortageAlerts returns an alert if the named service has a [Scaling.Shortage].
func (cs *ClusterState) ShortageAlerts(service string) (out alert.List) {
	if err := cs.Shortage(service); errors.Is(err, errRolloutPaused) {
		out.Add("PlacementBlocked", "Instances are waiting to leave a draining host: {error}.", err)
	} else if err != nil {
		out.Add("PlacementBlocked", "Instances are waiting for a host: {error}. Add or reconnect a host, or scale a service down.", err)
	}
	return out
}

func (p planner) canPlace() bool {
	_, err := p.snapshot.Scaling().ResizeActive(p.cluster)
	return err == nil
}

// planScaleIfPossible omits automatic scaling that cannot be placed, because it would fail again and
// again, and keep repairs and cleanup from running. A request still gets a saga to report its failure.
func (p planner) planScaleIfPossible() Work {
	work := p.planScale()
	requested := p.snapshot.Catalog.Value.ObservedGeneration < p.snapshot.Desired.Value.Generation
	if work.Kind != WorkNone && !requested && p.snapshot.Scaling().Shortage(p.cluster) != nil {
		return Work{}
	}
	return work
}

// planReplaceLost plans to replace the lost instances that fit while a shortage blocks scaling.
func (p planner) planReplaceLost() Work {
	for _, doc := range p.snapshot.ActiveRevisions() {
		if !slices.ContainsFunc(doc.Value.Slots, func(s Slot) bool { return p.cluster.Lost(s.Host) }) {
			continue // the common case, which must be cheap
		}
		if _, n := doc.Value.ReplaceLost(p.cluster); n > 0 && p.snapshot.Scaling().Shortage(p.cluster) != nil {
			reason := fmt.Sprintf("hosts have room for %d of the lost instances of %s", n, doc.Value.Name)
			return Work{Kind: WorkReplaceLost, Revision: doc.Value.Name, Reason: reason}
		}
	}
	return Work{}
}

// ReplaceLost returns r with as many slots on lost hosts replaced as fit elsewhere, and their number.
// The others are kept, so that they serve again if their host returns.
func (r Revision) ReplaceLost(cs *ClusterState) (Revision, int) {
	lost := r.SlotsOnLostHosts(cs)
	if len(lost) == 0 {
		return r, 0
	}
	hosts, n := newPlacer(r, cs), 0
	r.Slots = slices.Clone(r.Slots)
	for _, slot := range lost {
		hosts.spread.zones[slot.Zone]--
		h, err := hosts.next()
		if err != nil {
			break
		}
		r.addSlot(h)
		n++
	}
	return r.Evict(lost[:n]), n
}
