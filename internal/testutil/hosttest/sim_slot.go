package hosttest

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/workload/service"
	"github.com/fairlead-platform/fairlead/internal/model/fleet"
	"github.com/fairlead-platform/fairlead/internal/platform/retry"
)

// simSlot is one replica of a revision on a simulated host, and lasts across process restarts. It has
// up to two running processes (during a replacement), plus the last one that exited.
type simSlot struct {
	assignment service.Assignment
	stopped    bool
	drain      time.Duration // drain timeout from the stop command
	procs      []*simProc    // oldest first; an exited one stays until the next starts
	restarts   int
	backoff    time.Duration
	pending    *time.Timer // the scheduled restart, or nil
}

// simProc is the simulated process of one instance.
type simProc struct {
	inst         fleet.Instance
	behaviour    Behaviour
	template     service.Template
	liveSince    time.Time // zero means not live
	retiring     bool      // draining before a planned stop
	retired      time.Time // when draining started
	previousExit string    // exit status of the slot's previous process
	timers       []*time.Timer
}

func (p *simProc) snapshot() fleet.Instance {
	in := p.inst
	if in.State == fleet.InstanceLive {
		in.LiveFor = time.Since(p.liveSince)
	}
	return in
}

func (p *simProc) running() bool { return p.inst.State != fleet.InstanceExited }

func (s *Sim) assignLocked(h *simHost, a service.Assignment) {
	sl := h.slots[a.Slot]
	if sl == nil {
		sl = &simSlot{assignment: a}
		h.slots[a.Slot] = sl
	}
	reset := sl.stopped || a.RevisionUID != sl.assignment.RevisionUID
	if a.RestartGeneration > sl.assignment.RestartGeneration || reset {
		sl.restarts, sl.backoff = 0, 0
	}
	if a.RestartGeneration >= sl.assignment.RestartGeneration || reset {
		sl.assignment = a
	}
	sl.stopped = false
	s.reconcileLocked(h, sl)
}

func (s *Sim) stopSlotLocked(h *simHost, st service.Stop) {
	sl := h.slots[st.Slot]
	if sl == nil || st.RevisionUID != sl.assignment.RevisionUID {
		return
	}
	sl.stopped, sl.drain = true, st.Drain
	sl.drain = cmp.Or(sl.drain, 30*time.Second)
	s.reconcileLocked(h, sl)
}

// reconcileLocked starts or stops the processes of replica sl to match what the controller assigned.
func (s *Sim) reconcileLocked(h *simHost, sl *simSlot) {
	if h.slots[sl.assignment.Slot] != sl || !h.running {
		return
	}
	if sl.stopped {
		s.drainSlotLocked(h, sl)
		return
	}
	var current, old *simProc
	alive := 0
	exclusive := sl.assignment.Template.Handover == service.HandoverExclusive
	for _, p := range slices.Clone(sl.procs) {
		other := p.inst.RevisionUID != sl.assignment.RevisionUID
		switch {
		case !p.running():
			continue
		case p.retiring:
		case other, exclusive && p.inst.RestartGeneration != sl.assignment.RestartGeneration:
			s.retireLocked(h, sl, p, drainTimeout(p.template))
		case p.inst.RestartGeneration == sl.assignment.RestartGeneration:
			current = p
		default:
			old = p
		}
		alive++
	}
	if exclusive && current == nil && alive > 0 {
		return
	}
	if current == nil && alive < 2 && sl.pending == nil {
		s.startProcessLocked(h, sl)
		return
	}
	if current == nil || old == nil || current.inst.State != fleet.InstanceLive {
		return
	}
	if wait := sl.assignment.MinReady - time.Since(current.liveSince); wait > 0 {
		s.schedule(h, sl, current, wait, func() {})
		return
	}
	s.retireLocked(h, sl, old, drainTimeout(sl.assignment.Template))
}

func drainTimeout(t service.Template) time.Duration {
	if t.Drain == 0 {
		return 30 * time.Second
	}
	return t.Drain
}

// drainSlotLocked gracefully stops the processes of replica sl, and deletes sl once all have exited.
func (s *Sim) drainSlotLocked(h *simHost, sl *simSlot) {
	if sl.pending != nil {
		sl.pending.Stop()
		sl.pending = nil
	}
	for _, p := range slices.Clone(sl.procs) {
		if p.running() && !p.retiring {
			s.retireLocked(h, sl, p, sl.drain)
		}
	}
	if !slices.ContainsFunc(sl.procs, (*simProc).running) {
		delete(h.slots, sl.assignment.Slot)
	}
}

func (s *Sim) startProcessLocked(h *simHost, sl *simSlot) {
	s.started++
	a := sl.assignment
	port := 20000 + s.started%12000
	p := &simProc{behaviour: s.behave(h.Name, a), template: a.Template, inst: fleet.Instance{
		ID: fmt.Sprintf("SIM%010d", s.started), Slot: a.Slot, Service: a.Service, Revision: a.Revision, RevisionUID: a.RevisionUID,
		Host: h.Name, Zone: h.Zone, Address: fmt.Sprintf("127.0.0.1:%d", port), RestartGeneration: a.RestartGeneration,
		State: fleet.InstanceStarting, Pid: 1000 + s.started, Restarts: sl.restarts,
		Detail: fmt.Sprintf("does not listen on its PORT %d yet", port),
	}}
	if p.behaviour.WrongPort != 0 {
		p.inst.Detail = fmt.Sprintf("listens on 127.0.0.1:%d, not on its PORT %d", p.behaviour.WrongPort, port)
	}
	if last := slices.IndexFunc(sl.procs, func(q *simProc) bool {
		return !q.running() && q.inst.RevisionUID == a.RevisionUID
	}); last >= 0 {
		p.previousExit = sl.procs[last].inst.Detail
		p.inst.PreviousExit = p.previousExit
		p.inst.Detail = service.DetailWithPreviousExit(p.inst.Detail, p.previousExit)
	}
	sl.procs = append(slices.DeleteFunc(sl.procs, func(q *simProc) bool { return !q.running() }), p)
	if p.behaviour.ExitAfter > 0 {
		s.schedule(h, sl, p, p.behaviour.ExitAfter, func() { s.exitLocked(h, sl, p, exitStatus(p.behaviour)) })
	}
	if p.behaviour.WrongPort == 0 && !p.behaviour.NeverListens {
		s.becomeLiveLater(h, sl, p)
	}
}

func exitStatus(b Behaviour) string {
	if b.ExitStatus == "" {
		return "exit status 1"
	}
	return b.ExitStatus
}

func (s *Sim) becomeLiveLater(h *simHost, sl *simSlot, p *simProc) {
	live := func() {
		if p.inst.State == fleet.InstanceStarting {
			s.markLiveLocked(sl, p)
		}
	}
	if p.behaviour.ReadyAfter > 0 {
		s.schedule(h, sl, p, p.behaviour.ReadyAfter, live)
		return
	}
	live()
	s.reconcileLocked(h, sl)
}

// schedule waits for d in the background. If process p is still running, it then calls f and starts
// or stops the processes of replica sl as needed.
func (s *Sim) schedule(h *simHost, sl *simSlot, p *simProc, d time.Duration, f func()) {
	p.timers = append(p.timers, time.AfterFunc(d, func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		if !p.running() {
			return
		}
		f()
		s.reconcileLocked(h, sl)
		s.notifyChangedLocked()
	}))
}

// exitLocked marks a process as exited, and schedules a restart if the exit was unexpected.
func (s *Sim) exitLocked(h *simHost, sl *simSlot, p *simProc, status string) {
	p.inst.State, p.inst.ExitStatus, p.inst.Detail = fleet.InstanceExited, status, status
	p.inst.HostError = p.behaviour.HostError
	for _, t := range p.timers {
		t.Stop()
	}
	s.notifyExitLocked(p)
	if p.retiring {
		sl.procs = slices.DeleteFunc(sl.procs, func(q *simProc) bool { return q == p })
		return
	}
	sl.restarts++
	sl.backoff = retry.Double(sl.backoff, initialBackoff, maxBackoff)
	sl.pending = time.AfterFunc(sl.backoff, func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		sl.pending = nil
		s.reconcileLocked(h, sl)
		s.notifyChangedLocked()
	})
}
