package host

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"sync"
	"syscall"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/notify"
	"github.com/fairlead-platform/fairlead/internal/base/retry"
	"github.com/fairlead-platform/fairlead/internal/host/statedir"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

// slot is an assignment to keep one instance running, across restarts. One goroutine supervises each
// slot. Mutable fields are guarded by slotTable.mu.
type slot struct {
	name string // the slot's ID; immutable
	rec  slotRecord
	wake chan struct{}
	// instances is ordered oldest first. At most three are running. One that failed stays listed until a
	// successor is running.
	instances []*instance
	backoff   time.Duration // current restart delay
	notBefore time.Time     // earliest time of the next start
	// earlyExits counts the consecutive processes that failed before [fleet.StableAfter].
	earlyExits int
	// releasePort ends the reservation of the slot's port between two processes. It may be nil.
	releasePort func()
	// launching is held, before slotTable.mu, from the decision to launch a process until it is listed.
	launching sync.Mutex
	// wokeAt is when the slot woke up. It is zero once an instance has become live since.
	wokeAt time.Time
	// wakeUnsaved is true if a request woke the slot, and its file does not show that yet.
	wakeUnsaved bool
	// unconfirmed keeps the slot from starting a process until a leader has judged it. See holdExclusiveSlots.
	unconfirmed bool
	// settled rules out a return to the fallback, even while that cannot be saved.
	settled bool
}

func newSlot(r slotRecord) *slot {
	return &slot{name: r.Assignment.Slot, rec: r, wake: make(chan struct{}, 1)}
}

func (s *slot) wakeSupervisor() { notify.Signal(s.wake) }

// recordExitLocked wakes the slot's goroutine after an instance exits. If the current instance exited
// unexpectedly, it schedules a restart. liveFor is how long the instance had been live.
func (s *slot) recordExitLocked(inst *instance, liveFor time.Duration, t Timing) {
	defer s.wakeSupervisor()
	outdated := inst.rec.Assignment.RestartGeneration < s.rec.Assignment.RestartGeneration && inst.rec.ID != s.rec.Assignment.KeepInstance
	if inst.stopping || outdated || !sameRevisionUID(inst.rec.Assignment, s.rec.Assignment) {
		return
	}
	s.recordFailureLocked(inst, liveFor, t)
}

// recordFailureLocked counts a restart and schedules it with exponential backoff. The backoff starts
// over if liveFor, the time that the failed instance had been live, is at least t.BackoffReset.
func (s *slot) recordFailureLocked(inst *instance, liveFor time.Duration, t Timing) {
	if s.rec.Restarts++; inst.hostError {
		s.rec.FailedLaunches++
	}
	if s.earlyExits++; max(liveFor, inst.lastLiveFor) >= fleet.StableAfter {
		s.earlyExits = 0
	}
	inst.earlyExits = s.earlyExits
	if liveFor >= t.BackoffReset {
		s.backoff = 0
	}
	s.backoff = retry.Double(s.backoff, t.InitialBackoff, t.MaxBackoff)
	s.notBefore = time.Now().Add(s.backoff)
}

// slotAction is the next step in supervising a slot.
type slotAction struct {
	start      bool          // launch a new process
	stop       *instance     // an instance to drain and stop
	drain      time.Duration // time allowed for its requests to finish
	reason     string        // why it is being stopped
	remove     *instance     // an exited instance to clean up
	deleteSlot bool          // the slot is stopped and empty
	wait       time.Duration // time until the next evaluation; zero waits until the slot changes
}

// nextActionLocked returns the slot's next action. If hostStopping is set, all instances are stopped,
// but the slot stays assigned.
func (s *slot) nextActionLocked(hostStopping bool, now time.Time) slotAction {
	if hostStopping || s.rec.Stop != nil {
		return s.stopActionLocked(hostStopping)
	}
	if s.asleep() {
		return s.sleepActionLocked()
	}
	var current, old *instance
	limit := 2 // of running processes: one and its replacement
	kept := s.keptInstanceLocked()
	running, portBusy := 0, false // a process that failed a probe must free its port for the next
	exclusive := s.rec.Assignment.Template.Exclusive()
	for i, inst := range s.instances {
		if !inst.running() {
			if inst.proc == nil && inst.state == fleet.InstanceExited && i < len(s.instances)-1 { // keep only the latest failed launch
				return slotAction{remove: inst}
			}
			continue
		}
		running++
		other := !sameRevisionUID(inst.rec.Assignment, s.rec.Assignment)
		switch {
		case inst.stopping && !inst.site().sharesMachine(): // it lingers for its hold
			limit = min(limit+1, fleet.MaxProcessesPerSlot)
		case inst.stopping:
			portBusy = portBusy || inst.failedProbe()
		case inst.rec.Replaced:
			return slotAction{stop: inst, drain: drainTimeout(inst), reason: "it was draining when the host restarted"}
		case other:
			return slotAction{stop: inst, drain: drainTimeout(inst), reason: "the slot was reassigned to a different revision UID"}
		case errors.Is(inst.unreachable, syscall.EADDRNOTAVAIL): // its requests cannot finish
			return slotAction{stop: inst, drain: failedProbeDrain, reason: "the host has lost its former address"}
		case inst.unreachable != nil:
			return slotAction{stop: inst, drain: drainTimeout(inst), reason: "the host's address has changed"}
		case inst.disruption != "" && (exclusive || inst.overdue || !inst.wasLive || old != nil):
			return slotAction{stop: inst, drain: drainTimeout(inst), reason: inst.disruption}
		case inst.disruption != "":
			old = inst
		case kept != nil && inst != kept:
			return slotAction{stop: inst, drain: drainTimeout(inst), reason: "the restart was interrupted"}
		case inst == kept, inst.rec.Assignment.RestartGeneration == s.rec.Assignment.RestartGeneration:
			current = inst
		case old != nil && limit < fleet.MaxProcessesPerSlot && old.state == fleet.InstanceLive && inst.state == fleet.InstanceLive:
			limit++ // a delayed command has arrived, and clients may be using both
		case old != nil: // the earlier processes leave no room for the next
			if old.state != fleet.InstanceLive {
				inst = old
			}
			return slotAction{stop: inst, drain: drainTimeout(inst), reason: "another restart was requested"}
		default:
			old = inst
		}
	}
	switch {
	case current != nil && current.failedProbe():
		return slotAction{stop: current, drain: failedProbeDrain, reason: current.detail}
	case current != nil && current.failedCheck != "":
		return slotAction{stop: current, drain: drainTimeout(current), reason: current.detail}
	case exclusive && old != nil:
		return slotAction{stop: old, drain: drainTimeout(old), reason: "replaced"}
	case (exclusive || portBusy) && current == nil && running > 0:
		return slotAction{} // wait for the old processes to exit
	case current == nil && running < limit:
		if wait := s.notBefore.Sub(now); wait > 0 {
			return slotAction{wait: wait}
		}
		return slotAction{start: true}
	case current != nil && current.state == fleet.InstanceLive && old != nil:
		if wait := s.rec.Assignment.MinReady - current.liveFor(); wait > 0 {
			return slotAction{wait: wait}
		}
		return slotAction{stop: old, drain: drainTimeout(old), reason: "replaced"}
	}
	return s.cleanupActionLocked(current)
}

// keptInstanceLocked returns the process that Assignment.KeepInstance names, or nil if it has exited or
// is stopping.
func (s *slot) keptInstanceLocked() *instance {
	for _, inst := range s.instances {
		if id := s.rec.Assignment.KeepInstance; id != "" && inst.rec.ID == id && inst.running() && !inst.stopping && !inst.rec.Replaced && inst.disruption == "" {
			return inst
		}
	}
	return nil
}

// hasReplacementLocked reports whether inst is a process that has served, and another one runs in its slot, as in a restart.
func (s *slot) hasReplacementLocked(inst *instance) bool {
	return inst.site().sharesMachine() && inst.wasLive && s.rec.Stop == nil &&
		slices.ContainsFunc(s.instances, func(other *instance) bool { return other != inst && other.running() && !other.stopping })
}

// awaitsPredecessorLocked reports whether a slot that s replaces still has a process or its port.
func (t *slotTable) awaitsPredecessorLocked(s *slot) bool {
	return slices.ContainsFunc(s.rec.Assignment.Replaces, func(st workload.Stop) bool {
		old := t.slots[st.Slot]
		return old != nil && old != s && old.rec.Stop != nil &&
			(old.releasePort != nil || slices.ContainsFunc(old.instances, (*instance).running))
	})
}

// wakeSuccessorsLocked wakes the slots that may be waiting for the processes of a stopped slot to exit.
func (t *slotTable) wakeSuccessorsLocked() {
	for _, s := range t.slots {
		if len(s.rec.Assignment.Replaces) > 0 {
			s.wakeSupervisor()
		}
	}
}

// cleanupActionLocked picks an exited instance to remove. A crashed instance is kept while the slot's
// current instance is nil, so that the failure stays visible.
func (s *slot) cleanupActionLocked(current *instance) slotAction {
	for _, inst := range s.instances {
		if !inst.running() && (inst.stopping || current != nil) && !delaysWakeUp(inst, current) {
			return slotAction{remove: inst}
		}
	}
	return slotAction{}
}

// stopActionLocked returns the next step in stopping and removing the slot's instances.
func (s *slot) stopActionLocked(hostStopping bool) slotAction {
	for _, inst := range s.instances {
		switch {
		case !inst.running():
			return slotAction{remove: inst}
		case !inst.stopping && hostStopping:
			return slotAction{stop: inst, drain: drainTimeout(inst), reason: "the host is shutting down"}
		case !inst.stopping:
			return slotAction{stop: inst, drain: drainTimeoutOrDefault(s.rec.Stop.Drain), reason: s.rec.Stop.Reason}
		}
	}
	return slotAction{deleteSlot: len(s.instances) == 0}
}

// failedProbeDrain is short, because a hung instance does not finish its requests.
const failedProbeDrain = time.Second

func drainTimeout(inst *instance) time.Duration {
	return drainTimeoutOrDefault(inst.rec.Assignment.Template.Drain)
}

func drainTimeoutOrDefault(d time.Duration) time.Duration { return cmp.Or(max(d, 0), 30*time.Second) }

// supervise starts, restarts and stops a slot's instances until it is deleted or the host stops.
func (sv *supervisor) supervise(s *slot) {
	initial := sv.table.record(s)
	if initial.Fallback != nil {
		sv.workers.Go(func() { sv.watchTrial(s) })
	}
	if initial.Assignment.RunsTasks() {
		(&taskWorker{supervisor: sv, slot: s}).run()
		return
	}
	defer func() {
		sv.table.mu.Lock()
		defer sv.table.mu.Unlock()
		s.releaseReservedPortLocked()
	}()
	for {
		s.launching.Lock()
		sv.table.mu.Lock()
		sv.updateSleepLocked(s)
		action := s.nextActionLocked(sv.table.closing, time.Now())
		action.start = action.start && !s.unconfirmed && !sv.table.awaitsPredecessorLocked(s)
		if stop := action.stop; stop != nil && stop.state == fleet.InstanceLive && stop.rec.Assignment.Template.Exclusive() && sv.launcher.paused() != "" {
			action = slotAction{wait: sv.cfg.Timing.CheckInterval} // it keeps serving, because no successor could start
		}
		replaced := action.stop != nil && s.hasReplacementLocked(action.stop)
		if action.stop != nil {
			sv.withdrawLocked(action.stop, action.drain, action.reason)
			if action.stop.failedCheck != "" {
				sv.probeMetrics.CountRestart(action.stop.failedCheck)
				s.recordFailureLocked(action.stop, action.stop.lastLiveFor, sv.cfg.Timing)
			}
		}
		if action.deleteSlot && !sv.table.closing {
			delete(sv.table.slots, s.name)
			s.releaseReservedPortLocked()
			sv.table.wakeSuccessorsLocked()
		}
		sv.table.mu.Unlock()
		if action.start {
			sv.startInstance(s)
		}
		s.launching.Unlock()
		switch {
		case action.start:
		case action.stop != nil:
			sv.workers.Go(func() {
				if replaced {
					sv.files.recordReplaced(action.stop)
				}
				sv.drainAndStop(action.stop, action.drain, action.reason)
			})
		case action.remove != nil:
			sv.removeInstance(s, action.remove)
		case action.deleteSlot:
			sv.files.removeSlotFile(s)
			return
		case !s.wait(sv.ctx, action.wait):
			return
		}
	}
}

// wait blocks until wakeSupervisor is called or a positive timeout elapses. It returns false if ctx
// is done.
func (s *slot) wait(ctx context.Context, timeout time.Duration) bool {
	var after <-chan time.Time
	if timeout > 0 {
		after = time.After(timeout)
	}
	select {
	case <-s.wake:
	case <-after:
	case <-ctx.Done():
		return false
	}
	return true
}

// removeInstance removes an exited instance and its files.
func (sv *supervisor) removeInstance(s *slot, inst *instance) {
	sv.table.mu.Lock()
	s.instances = slices.DeleteFunc(s.instances, func(o *instance) bool { return o == inst })
	delete(sv.table.instances, inst.rec.ID)
	sv.table.pending.markRemovedLocked(inst)
	sv.table.mu.Unlock()
	sv.files.saveWakeUp(s)
	sv.removeInstanceFiles(inst)
}

// removeSlotFile deletes a stopped slot's file from the state directory, unless it is still needed.
func (sf *slotFiles) removeSlotFile(s *slot) {
	defer sf.lock(s.name)()
	sf.table.mu.Lock()
	needed := sf.table.slots[s.name] != nil || sf.table.closing // assigned again, or to be resumed at the next start
	sf.table.mu.Unlock()
	if needed {
		return
	}
	// Also delete any corrupt copy, which would make recovery treat the slot as still assigned.
	if err := errors.Join(sf.dir.Remove(slotFile(s.name)), sf.dir.Remove(slotFile(s.name)+statedir.CorruptExt)); err != nil {
		sf.log.Error("cannot remove a slot's record", "slot", s.name, "error", err)
	}
}
