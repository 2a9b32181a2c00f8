package service

import (
	"maps"

	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

// reservation is the capacity that one revision's instances hold on their hosts.
type reservation struct {
	service string
	slots   []Slot
	perSlot workload.Capacity
	// preemptible is set for a standby revision, which runs only to make a rollback fast. It does not
	// block placement, and is stopped if its capacity is needed.
	preemptible bool
}

// addTo adds the reservation to byHost. A sign of -1 subtracts it.
func (res reservation) addTo(byHost map[string]workload.Capacity, sign int) {
	for _, s := range res.slots {
		if byHost[s.Host] = byHost[s.Host].Plus(sign, res.perSlot); byHost[s.Host].IsZero() {
			delete(byHost, s.Host)
		}
	}
}

// Reservations holds the cluster's reservations of memory and CPU.
type Reservations struct {
	byRevision        map[string]reservation
	firm, preemptible map[string]workload.Capacity // by host
}

// NewReservations returns an empty set of reservations.
func NewReservations() *Reservations {
	return &Reservations{map[string]reservation{}, map[string]workload.Capacity{}, map[string]workload.Capacity{}}
}

// Clone returns an independent copy.
func (rs *Reservations) Clone() *Reservations {
	return &Reservations{maps.Clone(rs.byRevision), maps.Clone(rs.firm), maps.Clone(rs.preemptible)}
}

// Set records r's current placement.
func (rs *Reservations) Set(r Revision, preemptible bool) {
	rs.Remove(r.Name)
	if each := r.Template.Reserved(); !each.IsZero() {
		res := reservation{service: r.Service, slots: r.Slots, perSlot: each, preemptible: preemptible}
		rs.byRevision[r.Name] = res
		res.addTo(rs.totals(res), 1)
	}
}

// Remove drops the named revision's reservation, if it has one.
func (rs *Reservations) Remove(revision string) {
	res := rs.byRevision[revision]
	res.addTo(rs.totals(res), -1)
	delete(rs.byRevision, revision)
}

func (rs *Reservations) totals(res reservation) map[string]workload.Capacity {
	if res.preemptible {
		return rs.preemptible
	}
	return rs.firm
}

// AddService records the placement of a service's revisions, except those that are being stopped.
func (rs *Reservations) AddService(s *Snapshot) {
	for _, doc := range s.Revisions {
		switch r, catalog := doc.Value, s.Catalog.Value; {
		case r.State == RevisionPending || catalog.Referenced(r.Name) || s.Desired.Value.TargetsRevision(r.Name):
			rs.Set(r, false)
		case r.Name == catalog.Warm:
			rs.Set(r, true)
		}
	}
}

// OnHost returns the reserved capacity on a host, including preemptible reservations.
func (rs *Reservations) OnHost(host string) workload.Capacity {
	return rs.firm[host].Plus(1, rs.preemptible[host])
}

// ReservedByOthers returns what other revisions need on each host, or nil if r needs nothing.
func (r Revision) ReservedByOthers(cs *ClusterState) map[string]workload.Capacity {
	if r.Template.Reserved().IsZero() {
		return nil
	}
	all, exclusive := cs.Reservations(), r.Exclusive()
	reserved := maps.Clone(all.firm)
	for name, res := range all.byRevision {
		stopsFirst := exclusive && res.service == r.Service
		if !res.preemptible && (name == r.Name || stopsFirst) {
			res.addTo(reserved, -1)
		}
	}
	return reserved
}
