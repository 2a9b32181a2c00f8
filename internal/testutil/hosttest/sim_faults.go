package hosttest

import (
	"maps"
	"slices"
	"time"

	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

// The methods in this file inject faults. They ignore unknown hosts and instances.

// Disconnect cuts the host off from the controller. Its instances keep running, States returns its
// last report, and commands fail with errcode.Unavailable.
func (s *Sim) Disconnect(hostName string) {
	s.updateHost(hostName, func(h *simHost) {
		h.saveLastReport()
		h.connected = false
	})
}

// Connect undoes Disconnect, Crash or Stall. After a crash, the host takes over its surviving
// instances, and the time for which they have been live (LiveFor) restarts at zero.
func (s *Sim) Connect(hostName string) {
	s.updateHost(hostName, func(h *simHost) {
		if !h.running {
			h.running = true
			h.adoptProcesses()
			for _, slot := range h.slots {
				s.reconcileLocked(h, slot)
			}
		}
		h.connected, h.stalled, h.reported, h.forgotten, h.leaving, h.left = true, false, true, false, false, false
		waiting := h.stalledCommands
		h.stalledCommands = nil
		for _, deliver := range waiting {
			deliver()
		}
	})
}

// Stall keeps the host connected, but delays its commands and reports until Connect.
func (s *Sim) Stall(hostName string) {
	s.updateHost(hostName, func(h *simHost) {
		h.saveLastReport()
		h.stalled = true
	})
}

// Crash kills the host process and leaves its instances running.
func (s *Sim) Crash(hostName string) {
	s.updateHost(hostName, func(h *simHost) {
		h.saveLastReport()
		h.connected, h.running = false, false
	})
}

// UndoHandovers makes the host return to the slots that it replaced on trial, as a real host does if their
// successors fail while it has no leader.
func (s *Sim) UndoHandovers(hostName string) {
	s.updateHost(hostName, func(h *simHost) {
		for _, slot := range slices.Collect(maps.Values(h.slots)) {
			if a := slot.fallback; a != nil && !slot.stopped {
				a.Replaces = []workload.Stop{{Slot: slot.assignment.Slot, RevisionUID: slot.assignment.RevisionUID, Reason: workload.StopFailedTrial}}
				slot.assignment.Replaces = nil
				s.assignLocked(h, *a)
			}
		}
	})
}

// StartShutdown starts a host's graceful shutdown, as SIGTERM does. PermitExit or FinishShutdown
// completes it.
func (s *Sim) StartShutdown(hostName string) {
	s.updateHost(hostName, func(h *simHost) { h.leaving = true })
}

// FinishShutdown ends a host's graceful shutdown as if it had timed out, killing its instances.
func (s *Sim) FinishShutdown(hostName string) {
	s.updateHost(hostName, s.finishShutdownLocked)
}

// SetUnschedulable makes the host report that it accepts no new instances. Pass "" to undo this.
func (s *Sim) SetUnschedulable(hostName, reason string) {
	s.updateHost(hostName, func(h *simHost) { h.unschedulableReason = reason })
}

// SetPaused makes a Kubernetes runtime report that it cannot use its API server. An empty reason ends that.
func (s *Sim) SetPaused(hostName, reason string) {
	s.updateHost(hostName, func(h *simHost) { h.pausedReason = reason })
}

// Disrupt takes a pod away. Its successor starts at once, and counts no restart.
func (s *Sim) Disrupt(in fleet.Instance) {
	s.updateHost(in.Host, func(h *simHost) {
		slot := h.slots[in.Slot]
		for _, p := range slot.procs {
			if p.inst.ID == in.ID {
				s.startDrainLocked(h, slot, p, drainTimeout(p.template))
			}
		}
		s.reconcileLocked(h, slot)
	})
}

// SetMemory sets the number of bytes that instances may reserve on a host.
func (s *Sim) SetMemory(hostName string, bytes int64) {
	s.updateHost(hostName, func(h *simHost) { h.memoryBytes = bytes })
}

// SetVolumes sets the names of the volumes that a host declares.
func (s *Sim) SetVolumes(hostName string, names ...string) {
	s.updateHost(hostName, func(h *simHost) { h.volumes = names })
}

// SetOneOff makes a host report the writable mounts of a one-off instance, in place of any earlier one's.
func (s *Sim) SetOneOff(hostName string, a workload.Assignment) {
	s.updateHost(hostName, func(h *simHost) { h.oneOff = a })
}

// SetManagedVolumes sets the names of the managed volumes whose data a host has.
func (s *Sim) SetManagedVolumes(hostName string, names ...string) {
	s.updateHost(hostName, func(h *simHost) { h.managedVolumes = names })
}

// EraseDisk makes a host that is powered off lose its slots and managed volumes.
func (s *Sim) EraseDisk(hostName string) {
	s.updateHost(hostName, func(h *simHost) { h.slots, h.managedVolumes = map[string]*simSlot{}, nil })
}

// KilledOnRelease returns the IDs of instances that died because the controller wrongly considered
// their host empty and let it shut down.
func (s *Sim) KilledOnRelease() []string {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Clone(s.killedOnRelease)
}

// FailReadiness makes a live instance fail its readiness probe from now on.
func (s *Sim) FailReadiness(in fleet.Instance) {
	s.updateHost(in.Host, func(h *simHost) {
		for _, slot := range h.slots {
			for _, p := range slot.procs {
				if p.inst.ID == in.ID {
					p.inst.State, p.inst.AwaitsReadiness = fleet.InstanceUnhealthy, true
				}
			}
		}
	})
}

func (s *Sim) finishShutdownLocked(h *simHost) {
	s.killAllLocked(h)
	h.saveLastReport()
	h.connected, h.running, h.left, h.lastReport = false, false, true, nil
}

// PowerOff kills the host and all its instances. After Connect, the host starts replacements.
func (s *Sim) PowerOff(hostName string) {
	s.updateHost(hostName, func(h *simHost) {
		h.saveLastReport()
		h.connected, h.running = false, false
		s.killAllLocked(h)
	})
}

// Forget omits a disconnected host from States until it connects, as after a leader restart.
func (s *Sim) Forget(hostName string) {
	s.updateHost(hostName, func(h *simHost) { h.forgotten = !h.connected })
}

// Kill simulates sending SIGKILL to an instance.
func (s *Sim) Kill(instance string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, h := range s.hosts {
		for _, slot := range h.slots {
			for _, p := range slot.procs {
				if p.inst.ID == instance && p.running() {
					s.exitLocked(h, slot, p, "signal: killed")
					s.reconcileLocked(h, slot)
					s.changed.Notify()
					return
				}
			}
		}
	}
}

// Hang makes a live instance fail its readiness probe, and use the whole drain timeout when it is stopped.
func (s *Sim) Hang(instance string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, h := range s.hosts {
		for _, slot := range h.slots {
			for _, p := range slot.procs {
				if p.inst.ID == instance && p.inst.State == fleet.InstanceLive {
					p.inst.State, p.behaviour.DrainFor = fleet.InstanceUnhealthy, time.Hour
					s.changed.Notify()
				}
			}
		}
	}
}

// Running returns all running instances, including those on disconnected hosts, sorted by ID.
func (s *Sim) Running() []fleet.Instance {
	s.mu.Lock()
	defer s.mu.Unlock()
	var out []fleet.Instance
	for _, h := range s.hosts {
		for _, in := range h.instances() {
			if in.State != fleet.InstanceExited {
				out = append(out, in)
			}
		}
	}
	sortInstances(out)
	return out
}

func (s *Sim) updateHost(hostName string, f func(*simHost)) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if h := s.hosts[hostName]; h != nil {
		f(h)
		s.changed.Notify()
	}
}

// saveLastReport saves the host's current instances, which the controller keeps seeing while the host is
// unreachable. It does nothing if the host is already disconnected or stalled.
func (h *simHost) saveLastReport() {
	if h.connected && !h.stalled {
		h.lastReport, h.lastSeen = h.instances(), time.Now()
	}
}

// adoptProcesses simulates a restarted host taking over the processes that survived its crash.
func (h *simHost) adoptProcesses() {
	for _, slot := range h.slots {
		for _, p := range slot.procs {
			p.inst.Adopted = true
			p.draining = false
			if p.inst.State == fleet.InstanceLive {
				p.liveSince = time.Now()
			}
		}
	}
}
