package hosttest

import (
	"slices"
	"time"

	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

// InstanceObserver receives the instance updates that real hosts send to gateways. Its methods run
// with the Sim's lock held and must not call the Sim.
type InstanceObserver interface {
	// OnOffer is called when an instance can start serving the request group.
	OnOffer(i fleet.Instance, group string)
	// OnWithdraw is called when an instance stops accepting new requests.
	OnWithdraw(instance string)
	// OnExit is called when an instance exits. drainTime is negative if the exit was unexpected.
	OnExit(instance string, drainTime time.Duration)
	// Busy reports whether the instance has requests in flight.
	Busy(instance string) bool
}

// SetObserver sends future instance updates to observer. A draining instance then waits, up to its
// drain timeout, until observer reports that it has no requests in flight.
func (s *Sim) SetObserver(observer InstanceObserver) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.observer = observer
}

const drainCheckInterval = 50 * time.Millisecond

func (s *Sim) markLiveLocked(slot *simSlot, p *simProc) {
	p.inst.State, p.inst.Detail, p.liveSince = fleet.InstanceLive, workload.DetailWithPreviousExit("", p.previousExit), time.Now()
	p.inst.WaitReason = ""
	if s.observer != nil {
		s.observer.OnOffer(p.inst, slot.assignment.Group)
	}
}

// startDrainLocked stops new requests to process p, and gives it until timeout to finish the rest.
func (s *Sim) startDrainLocked(h *simHost, slot *simSlot, p *simProc, timeout time.Duration) {
	p.draining, p.drainStartedAt = true, time.Now()
	p.inst.State, p.inst.WaitReason = fleet.InstanceDraining, ""
	p.liveSince = time.Time{}
	if s.observer != nil {
		s.observer.OnWithdraw(p.inst.ID)
	}
	s.exitWhenDrainedLocked(h, slot, p, timeout, max(min(p.behaviour.DrainFor, timeout), time.Millisecond))
}

// exitWhenDrainedLocked schedules process p to exit once it is idle or its drain timeout expires.
func (s *Sim) exitWhenDrainedLocked(h *simHost, slot *simSlot, p *simProc, timeout, firstCheckDelay time.Duration) {
	s.schedule(h, slot, p, firstCheckDelay, func() {
		switch {
		case !h.running:
		case s.observer != nil && s.observer.Busy(p.inst.ID) && time.Since(p.drainStartedAt) < timeout:
			s.exitWhenDrainedLocked(h, slot, p, timeout, drainCheckInterval)
		default:
			s.exitLocked(h, slot, p, "signal: terminated")
		}
	})
}

func (s *Sim) notifyExitLocked(p *simProc) {
	if s.observer == nil {
		return
	}
	drainTime := time.Duration(-1)
	if p.draining {
		drainTime = time.Since(p.drainStartedAt)
	}
	s.observer.OnExit(p.inst.ID, drainTime)
}

// killAllLocked removes all of a host's processes without draining them.
func (s *Sim) killAllLocked(h *simHost) {
	h.interruptTasks("the machine restarted")
	for _, slot := range h.slots {
		for _, p := range slices.Clone(slot.procs) {
			for _, t := range p.timers {
				t.Stop()
			}
			p.draining = false
			s.notifyExitLocked(p)
		}
		slot.procs = nil
	}
}
