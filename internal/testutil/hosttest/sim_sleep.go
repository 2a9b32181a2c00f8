package hosttest

import (
	"fmt"
	"slices"

	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
)

// SetDemand sets the number of requests that gateways have queued, by request group. The sleeping slots
// of those groups wake up.
func (s *Sim) SetDemand(queued map[string]int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.demand = queued
	for _, h := range s.hosts {
		for _, slot := range h.slots {
			if slot.assignment.Sleep.Asleep() && queued[slot.assignment.Group] > 0 {
				s.reconcileLocked(h, slot)
				s.changed.Notify()
			}
		}
	}
}

// reconcileSleepLocked wakes a sleeping slot that has demand, or else stops its processes. It reports
// whether the slot is asleep.
func (s *Sim) reconcileSleepLocked(h *simHost, slot *simSlot) bool {
	a := &slot.assignment
	if s.demand[a.Group] > 0 {
		a.Sleep = a.Sleep.Wake()
	}
	if !a.Sleep.Asleep() {
		return false
	}
	for _, p := range slices.Clone(slot.procs) {
		if p.running() && !p.draining {
			s.startDrainLocked(h, slot, p, drainTimeout(a.Template))
		}
	}
	if !slices.ContainsFunc(slot.procs, func(p *simProc) bool { return p.inst.State != fleet.InstanceExited }) {
		s.started++
		slot.procs = []*simProc{{template: a.Template, inst: fleet.Instance{
			ID: fmt.Sprintf("SIM%010d", s.started), Slot: a.Slot, Service: a.Service, Revision: a.Revision, RevisionUID: a.RevisionUID,
			Host: h.Name, Zone: h.Zone, RestartGeneration: a.RestartGeneration, State: fleet.InstanceDormant, Restarts: slot.restarts,
			FailedLaunches: slot.notLaunched,
		}}}
	}
	return true
}
