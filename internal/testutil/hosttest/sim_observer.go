package hosttest

import (
	"slices"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/workload/service"
	"github.com/fairlead-platform/fairlead/internal/model/fleet"
)

// InstanceObserver receives the instance updates that real hosts send to gateways. Its methods run
// with the Sim's lock held and must not call the Sim.
type InstanceObserver interface {
	// Offered is called when an instance can start serving the gateway request queue named group.
	Offered(i fleet.Instance, group string)
	// Withdrawn is called when an instance stops accepting new requests.
	Withdrawn(instance string)
	// Exited is called with the time spent draining, which is negative for an unexpected exit.
	Exited(instance string, drained time.Duration)
	// Busy reports whether the instance has requests in flight.
	Busy(instance string) bool
}

// SetObserver sends future instance updates to p. From then on, a draining instance exits once p
// reports that it has no requests in flight, or its drain timeout expires.
func (s *Sim) SetObserver(p InstanceObserver) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.observer = p
}

const drainCheckInterval = 50 * time.Millisecond

func (s *Sim) markLiveLocked(sl *simSlot, p *simProc) {
	p.inst.State, p.inst.Detail, p.liveSince = fleet.InstanceLive, service.DetailWithPreviousExit("", p.previousExit), time.Now()
	if s.observer != nil {
		s.observer.Offered(p.inst, sl.assignment.Group)
	}
}

// retireLocked stops new requests to p and lets it drain for at most the given duration.
func (s *Sim) retireLocked(h *simHost, sl *simSlot, p *simProc, drain time.Duration) {
	p.retiring, p.retired = true, time.Now()
	p.inst.State = fleet.InstanceDraining
	p.liveSince = time.Time{}
	if s.observer != nil {
		s.observer.Withdrawn(p.inst.ID)
	}
	s.drainLocked(h, sl, p, drain, max(min(p.behaviour.DrainFor, drain), time.Millisecond))
}

// drainLocked makes process p exit once it has no requests in flight or has been draining for longer
// than the timeout drain. wait is the delay before it first checks.
func (s *Sim) drainLocked(h *simHost, sl *simSlot, p *simProc, drain, wait time.Duration) {
	s.schedule(h, sl, p, wait, func() {
		switch {
		case !h.running:
		case s.observer != nil && s.observer.Busy(p.inst.ID) && time.Since(p.retired) < drain:
			s.drainLocked(h, sl, p, drain, drainCheckInterval)
		default:
			s.exitLocked(h, sl, p, "signal: terminated")
		}
	})
}

func (s *Sim) notifyExitLocked(p *simProc) {
	if s.observer == nil {
		return
	}
	drained := time.Duration(-1)
	if p.retiring {
		drained = time.Since(p.retired)
	}
	s.observer.Exited(p.inst.ID, drained)
}

// killAllLocked removes all of a host's processes without draining them.
func (s *Sim) killAllLocked(h *simHost) {
	for _, sl := range h.slots {
		for _, p := range slices.Clone(sl.procs) {
			for _, t := range p.timers {
				t.Stop()
			}
			p.retiring = false
			s.notifyExitLocked(p)
		}
		sl.procs = nil
	}
}
