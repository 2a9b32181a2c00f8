package hosttest

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/retry"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

// simSlot is a slot on a simulated host. It normally has one running process, and two during a
// replacement.
type simSlot struct {
	assignment   workload.Assignment
	fallback     *workload.Assignment // see [workload.StopOnTrial]
	stopped      bool
	drainTimeout time.Duration // from the stop command
	procs        []*simProc    // oldest first; an exited one stays until the next starts
	restarts     int
	notLaunched  int // restarts that followed a HostError
	backoff      time.Duration
	restartTimer *time.Timer // nil if no restart is scheduled
}

// simProc is the simulated process of one instance.
type simProc struct {
	inst           fleet.Instance
	behaviour      Behaviour
	template       workload.Template
	liveSince      time.Time // zero means not live
	draining       bool      // draining before a planned stop
	drainStartedAt time.Time
	previousExit   string // exit status of the slot's previous process
	timers         []*time.Timer
}

func (p *simProc) snapshot() fleet.Instance {
	in := p.inst
	if in.State == fleet.InstanceLive {
		in.LiveFor = time.Since(p.liveSince)
	}
	return in
}

func (p *simProc) running() bool { return p.inst.State.HasProcess() }

func (s *Sim) assignLocked(h *simHost, a workload.Assignment) {
	if a.RunsTasks() {
		s.assignWorkerLocked(h, a)
		return
	}
	for _, other := range h.slots {
		if other.assignment.Supersedes(a) && (!other.stopped || slices.ContainsFunc(other.procs, (*simProc).running)) {
			return
		}
	}
	var fallback *workload.Assignment
	for _, st := range a.Replaces {
		if old := h.slots[st.Slot]; old != nil && !old.stopped && st.Reason == workload.StopOnTrial {
			fallback = new(old.assignment)
		}
		s.stopSlotLocked(h, st)
	}
	slot := h.slots[a.Slot]
	if slot == nil {
		slot = &simSlot{assignment: a, fallback: fallback}
		h.slots[a.Slot] = slot
	}
	reset := slot.stopped || a.RevisionUID != slot.assignment.RevisionUID
	if a.RestartGeneration > slot.assignment.RestartGeneration || reset {
		slot.restarts, slot.notLaunched, slot.backoff = 0, 0, 0
	}
	if !reset {
		a.Sleep = max(a.Sleep, slot.assignment.Sleep)
		if len(a.Replaces) == 0 {
			a.Replaces = slot.assignment.Replaces
		}
	}
	if a.RestartGeneration >= slot.assignment.RestartGeneration || reset {
		slot.assignment = a
	}
	slot.assignment.Sleep = a.Sleep
	slot.stopped = false
	s.reconcileLocked(h, slot)
}

func (s *Sim) stopSlotLocked(h *simHost, st workload.Stop) {
	if w := h.workers[st.Slot]; w != nil {
		w.stopped = true
		w.interrupt("stopped", s.behaviourFor(h.Name, w.assignment).DrainFor)
	}
	for _, heir := range h.slots {
		if heir.fallback != nil && heir.fallback.Slot == st.Slot && st.Reason != workload.StopOnTrial {
			heir.fallback = nil
		}
	}
	slot := h.slots[st.Slot]
	if slot == nil || st.RevisionUID != slot.assignment.RevisionUID {
		return
	}
	slot.stopped, slot.drainTimeout = true, st.Drain
	slot.drainTimeout = cmp.Or(slot.drainTimeout, 30*time.Second)
	s.reconcileLocked(h, slot)
}

// reconcileLocked starts or stops the slot's processes to match its assignment.
func (s *Sim) reconcileLocked(h *simHost, slot *simSlot) {
	if h.slots[slot.assignment.Slot] != slot || !h.running {
		return
	}
	if slot.stopped {
		s.drainSlotLocked(h, slot)
		return
	}
	if s.reconcileSleepLocked(h, slot) {
		return
	}
	var current, old *simProc
	alive, limit, keep := 0, 2, slot.assignment.KeepInstance
	if slices.ContainsFunc(slot.procs, func(p *simProc) bool { return p.inst.ID == keep && p.running() && !p.draining }) {
		slot.procs = slices.DeleteFunc(slot.procs, func(p *simProc) bool { return !p.running() })
	} else {
		keep = ""
	}
	exclusive := slot.assignment.Template.Exclusive()
	for _, p := range slices.Clone(slot.procs) {
		other := p.inst.RevisionUID != slot.assignment.RevisionUID
		switch {
		case !p.running():
			continue
		case p.draining && h.Kubernetes:
			limit = min(limit+1, fleet.MaxProcessesPerSlot)
		case p.draining:
		case p.inst.ID == keep:
			current = p
		case other, keep != "", exclusive && p.inst.RestartGeneration != slot.assignment.RestartGeneration:
			s.startDrainLocked(h, slot, p, drainTimeout(p.template))
		case p.inst.RestartGeneration == slot.assignment.RestartGeneration:
			current = p
		case old != nil && limit < fleet.MaxProcessesPerSlot && old.inst.State == fleet.InstanceLive && p.inst.State == fleet.InstanceLive:
			limit++
		case old != nil: // the earlier processes leave no room for the next
			if old.inst.State != fleet.InstanceLive {
				old, p = p, old
			}
			s.startDrainLocked(h, slot, p, drainTimeout(p.template))
		default:
			old = p
		}
		alive++
	}
	if exclusive && current == nil && alive > 0 || h.awaitsPredecessor(slot) {
		return
	}
	if current == nil && alive < limit && slot.restartTimer == nil {
		s.startProcessLocked(h, slot)
		return
	}
	if current == nil || old == nil || current.inst.State != fleet.InstanceLive {
		return
	}
	if wait := slot.assignment.MinReady - time.Since(current.liveSince); wait > 0 {
		s.schedule(h, slot, current, wait, func() {})
		return
	}
	s.startDrainLocked(h, slot, old, drainTimeout(slot.assignment.Template))
	if limit > 2 {
		s.reconcileLocked(h, slot)
	}
}

// awaitsPredecessor reports whether a slot that slot replaces is still stopping.
func (h *simHost) awaitsPredecessor(slot *simSlot) bool {
	return slices.ContainsFunc(slot.assignment.Replaces, func(st workload.Stop) bool {
		return h.slots[st.Slot] != nil && h.slots[st.Slot].stopped
	})
}

func drainTimeout(t workload.Template) time.Duration {
	if t.Drain == 0 {
		return 30 * time.Second
	}
	return t.Drain
}

// drainSlotLocked gracefully stops the slot's processes, and deletes the slot once all have exited.
func (s *Sim) drainSlotLocked(h *simHost, slot *simSlot) {
	if slot.restartTimer != nil {
		slot.restartTimer.Stop()
		slot.restartTimer = nil
	}
	for _, p := range slices.Clone(slot.procs) {
		if p.running() && !p.draining {
			s.startDrainLocked(h, slot, p, slot.drainTimeout)
		}
	}
	if !slices.ContainsFunc(slot.procs, (*simProc).running) {
		delete(h.slots, slot.assignment.Slot)
		for _, id := range slices.Sorted(maps.Keys(h.slots)) {
			if next := h.slots[id]; next != nil && len(next.assignment.Replaces) > 0 && len(next.procs) == 0 {
				s.reconcileLocked(h, next)
			}
		}
	}
}

func (s *Sim) startProcessLocked(h *simHost, slot *simSlot) {
	s.started++
	a := slot.assignment
	for _, name := range a.Template.VolumeNames() {
		switch declared := slices.Contains(h.volumes, name); {
		case !declared && !slices.Contains(h.managedVolumes, name):
			h.managedVolumes = append(slices.Clip(h.managedVolumes), name)
		case declared && slices.Contains(a.Template.LocalVolumes(), name) && !slices.Contains(h.writtenVolumes, name):
			h.writtenVolumes = append(slices.Clip(h.writtenVolumes), name)
		}
	}
	port := 20000 + s.started%12000
	p := &simProc{behaviour: s.behaviourFor(h.Name, a), template: a.Template, inst: fleet.Instance{
		ID: fmt.Sprintf("SIM%010d", s.started), Slot: a.Slot, Service: a.Service, Revision: a.Revision, RevisionUID: a.RevisionUID,
		Host: h.Name, Zone: h.Zone, Address: fmt.Sprintf("127.0.0.1:%d", port), RestartGeneration: a.RestartGeneration,
		State: fleet.InstanceStarting, Pid: 1000 + s.started, Restarts: slot.restarts, FailedLaunches: slot.notLaunched, RestoredFrom: a.RestoredFrom(),
		Detail: fmt.Sprintf("does not listen on its PORT %d yet", port),
	}}
	p.inst.EarlyExits = p.behaviour.EarlyExits
	if h.Kubernetes {
		p.inst.Pod, p.inst.Pid, p.inst.WaitReason = "apps/"+p.inst.ID, 0, p.behaviour.WaitReason
	}
	if !a.Template.HasPort() {
		p.inst.Address, p.inst.Detail = "", ""
	}
	if p.behaviour.WrongPort != 0 {
		p.inst.Detail = fmt.Sprintf("listens on 127.0.0.1:%d, not on its PORT %d", p.behaviour.WrongPort, port)
	}
	if last := slices.IndexFunc(slot.procs, func(q *simProc) bool {
		return q.inst.State == fleet.InstanceExited && q.inst.RevisionUID == a.RevisionUID
	}); last >= 0 {
		p.previousExit = slot.procs[last].inst.Detail
		p.inst.PreviousExit = p.previousExit
		p.inst.Detail = workload.DetailWithPreviousExit(p.inst.Detail, p.previousExit)
	}
	slot.procs = append(slices.DeleteFunc(slot.procs, func(q *simProc) bool { return !q.running() }), p)
	if p.behaviour.ExitAfter > 0 {
		s.schedule(h, slot, p, p.behaviour.ExitAfter, func() { s.exitLocked(h, slot, p, cmp.Or(p.behaviour.ExitStatus, "exit status 1")) })
	}
	if p.behaviour.WrongPort == 0 && !p.behaviour.NeverListens {
		s.markLiveAfterStartupLocked(h, slot, p)
	}
}

func (s *Sim) markLiveAfterStartupLocked(h *simHost, slot *simSlot, p *simProc) {
	live := func() {
		if p.inst.State == fleet.InstanceStarting {
			s.markLiveLocked(slot, p)
		}
	}
	if p.behaviour.ReadyAfter > 0 {
		s.schedule(h, slot, p, p.behaviour.ReadyAfter, live)
		return
	}
	live()
	s.reconcileLocked(h, slot)
}

// schedule calls f after delay and then reconciles the slot. It is cancelled if process p exits.
func (s *Sim) schedule(h *simHost, slot *simSlot, p *simProc, delay time.Duration, f func()) {
	p.timers = append(p.timers, time.AfterFunc(delay, func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		if !p.running() {
			return
		}
		f()
		s.reconcileLocked(h, slot)
		s.changed.Notify()
	}))
}

// exitLocked marks a process as exited, and schedules a restart if the exit was unexpected.
func (s *Sim) exitLocked(h *simHost, slot *simSlot, p *simProc, status string) {
	p.inst.State, p.inst.ExitStatus, p.inst.Detail, p.inst.WaitReason = fleet.InstanceExited, status, status, ""
	p.inst.HostError, p.inst.ExitReason = p.behaviour.HostError, p.behaviour.ExitReason
	for _, t := range p.timers {
		t.Stop()
	}
	s.notifyExitLocked(p)
	if p.draining {
		slot.procs = slices.DeleteFunc(slot.procs, func(q *simProc) bool { return q == p })
		return
	}
	if slot.restarts++; p.inst.HostError {
		slot.notLaunched++
	}
	slot.backoff = retry.Double(slot.backoff, initialBackoff, maxBackoff)
	slot.restartTimer = time.AfterFunc(slot.backoff, func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		slot.restartTimer = nil
		s.reconcileLocked(h, slot)
		s.changed.Notify()
	})
}
