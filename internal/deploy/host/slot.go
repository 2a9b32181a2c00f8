package host

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/host/logs"
	"github.com/fairlead-platform/fairlead/internal/deploy/host/statedir"
	"github.com/fairlead-platform/fairlead/internal/deploy/workload/service"
	"github.com/fairlead-platform/fairlead/internal/model/fleet"
	"github.com/fairlead-platform/fairlead/internal/platform/notify"
	"github.com/fairlead-platform/fairlead/internal/platform/retry"
)

// slot is an assignment to keep one instance running, across restarts. One goroutine supervises each
// slot. All fields are guarded by supervisor.mu.
type slot struct {
	rec  slotRecord
	wake chan struct{}
	// instances is ordered oldest first. At most two are running. At most one has exited, and is
	// reported until its successor starts.
	instances []*instance
	backoff   time.Duration // current restart delay
	notBefore time.Time     // earliest time of the next start
	// releasePort ends the reservation of the slot's port between two processes. It may be nil.
	releasePort func()
}

func (s *slot) id() string { return s.rec.Assignment.Slot }

func newSlot(r slotRecord) *slot { return &slot{rec: r, wake: make(chan struct{}, 1)} }

func (s *slot) notify() { notify.Signal(s.wake) }

// recordExitLocked wakes the slot's goroutine after an instance exits. If the current instance exited
// unexpectedly, it schedules a restart. liveFor is how long the instance had been ready.
func (s *slot) recordExitLocked(in *instance, liveFor time.Duration, t Timing) {
	defer s.notify()
	if in.retiring || in.rec.Assignment.RestartGeneration < s.rec.Assignment.RestartGeneration || !sameRevisionUID(in.rec.Assignment, s.rec.Assignment) {
		return
	}
	s.recordFailureLocked(liveFor, t)
}

// recordFailureLocked counts a restart and schedules it with exponential backoff. The backoff starts
// over if liveFor, the time that the failed instance had been ready, is at least t.BackoffReset.
func (s *slot) recordFailureLocked(liveFor time.Duration, t Timing) {
	s.rec.Restarts++
	if liveFor >= t.BackoffReset {
		s.backoff = 0
	}
	s.backoff = retry.Double(s.backoff, t.InitialBackoff, t.MaxBackoff)
	s.notBefore = time.Now().Add(s.backoff)
}

// slotAction is the next step in supervising a slot.
type slotAction struct {
	start      bool          // launch a new process
	retire     *instance     // an instance to drain and stop
	drain      time.Duration // time allowed for its requests to finish
	reason     string        // why it is being stopped
	remove     *instance     // an exited instance to clean up
	deleteSlot bool          // the slot is stopped and empty
	wait       time.Duration // time until the next evaluation; zero waits for notify
}

// nextActionLocked returns the slot's next action. If closing is set, the host is shutting down: all
// instances are stopped, but the slot stays assigned.
func (s *slot) nextActionLocked(closing bool, now time.Time) slotAction {
	if closing || s.rec.Stop != nil {
		return s.stopActionLocked(closing)
	}
	var current, old *instance
	running := 0
	exclusive := s.rec.Assignment.Template.Handover == service.HandoverExclusive
	for _, in := range s.instances {
		if !in.running() {
			continue
		}
		running++
		other := !sameRevisionUID(in.rec.Assignment, s.rec.Assignment)
		switch {
		case in.retiring:
		case other:
			return slotAction{retire: in, drain: drainTimeout(in), reason: "the slot was reassigned to a different revision UID"}
		case in.rec.Assignment.RestartGeneration == s.rec.Assignment.RestartGeneration:
			current = in
		default:
			old = in
		}
	}
	switch {
	case current != nil && current.listenerLost:
		return slotAction{retire: current, drain: drainTimeout(current), reason: current.detail}
	case exclusive && old != nil:
		return slotAction{retire: old, drain: drainTimeout(old), reason: "replaced"}
	case exclusive && current == nil && running > 0:
		return slotAction{} // wait for the old processes to exit
	case current == nil && running < 2:
		if wait := s.notBefore.Sub(now); wait > 0 {
			return slotAction{wait: wait}
		}
		return slotAction{start: true}
	case current != nil && current.state == fleet.InstanceLive && old != nil:
		if wait := s.rec.Assignment.MinReady - current.liveFor(); wait > 0 {
			return slotAction{wait: wait}
		}
		return slotAction{retire: old, drain: drainTimeout(old), reason: "replaced"}
	}
	return s.cleanupActionLocked(current)
}

// cleanupActionLocked picks an exited instance to remove: one that the host stopped or has replaced.
func (s *slot) cleanupActionLocked(current *instance) slotAction {
	for _, in := range s.instances {
		if !in.running() && (in.retiring || current != nil) {
			return slotAction{remove: in}
		}
	}
	return slotAction{}
}

// stopActionLocked returns the next step in stopping and removing the slot's instances. closing is
// true if the whole host is shutting down.
func (s *slot) stopActionLocked(closing bool) slotAction {
	for _, in := range s.instances {
		switch {
		case !in.running():
			return slotAction{remove: in}
		case !in.retiring && closing:
			return slotAction{retire: in, drain: drainTimeout(in), reason: "the host is shutting down"}
		case !in.retiring:
			return slotAction{retire: in, drain: drainOrDefault(s.rec.Stop.Drain), reason: s.rec.Stop.Reason}
		}
	}
	return slotAction{deleteSlot: len(s.instances) == 0}
}

func drainTimeout(in *instance) time.Duration {
	return drainOrDefault(in.rec.Assignment.Template.Drain)
}

func drainOrDefault(d time.Duration) time.Duration { return cmp.Or(max(d, 0), 30*time.Second) }

// supervise starts, restarts and stops a slot's instances until it is deleted or the host stops.
func (sv *supervisor) supervise(s *slot) {
	defer func() {
		sv.mu.Lock()
		defer sv.mu.Unlock()
		s.releaseReservedPortLocked()
	}()
	for {
		sv.mu.Lock()
		d := s.nextActionLocked(sv.closing, time.Now())
		if d.retire != nil {
			sv.withdrawLocked(d.retire, d.drain)
			if d.retire.listenerLost {
				s.recordFailureLocked(d.retire.lastLiveFor, sv.cfg.Timing)
			}
		}
		if d.deleteSlot && !sv.closing {
			delete(sv.slots, s.id())
		}
		sv.mu.Unlock()
		switch {
		case d.start:
			sv.start(s)
		case d.retire != nil:
			sv.workers.Go(func() { sv.retire(d.retire, d.drain, d.reason) })
		case d.remove != nil:
			sv.removeInstance(s, d.remove)
		case d.deleteSlot:
			sv.removeSlotRecord(s)
			return
		case !s.wait(sv.ctx, d.wait):
			return
		}
	}
}

// wait blocks until the slot is notified or d, if positive, elapses. It returns false if ctx is done.
func (s *slot) wait(ctx context.Context, d time.Duration) bool {
	var after <-chan time.Time
	if d > 0 {
		after = time.After(d)
	}
	select {
	case <-s.wake:
	case <-after:
	case <-ctx.Done():
		return false
	}
	return true
}

// removeInstance removes an exited instance and its files. It keeps a copy of the log if the control
// plane asked for that when it stopped the slot.
func (sv *supervisor) removeInstance(s *slot, in *instance) {
	sv.mu.Lock()
	keepLogs := s.rec.Stop != nil && s.rec.Stop.KeepLogs
	sv.mu.Unlock()
	if keepLogs {
		if err := logs.Retained(sv.dir.Path(dirFailedLogs)).Add(in.logSource()); err != nil {
			sv.log.Warn("cannot retain the logs of a failed instance", "instance", in.rec.ID, "error", err)
		}
	}
	sv.mu.Lock()
	s.instances = slices.DeleteFunc(s.instances, func(o *instance) bool { return o == in })
	delete(sv.instances, in.rec.ID)
	sv.pending.markRemovedLocked(in)
	sv.mu.Unlock()
	sv.removeInstanceFiles(in)
}

// removeSlotRecord deletes an empty slot's record, unless the slot has been reassigned or the host is
// shutting down and needs the record at its next start.
func (sv *supervisor) removeSlotRecord(s *slot) {
	lock := sv.recordLock(s.id())
	lock.Lock()
	defer lock.Unlock()
	sv.mu.Lock()
	needed := sv.slots[s.id()] != nil || sv.closing
	sv.mu.Unlock()
	if needed {
		return
	}
	// Also delete any corrupt copy, which would make recovery treat the slot as still assigned.
	if err := errors.Join(sv.dir.Remove(slotFile(s.id())), sv.dir.Remove(slotFile(s.id())+statedir.CorruptExt)); err != nil {
		sv.log.Error("cannot remove a slot's record", "slot", s.id(), "error", err)
	}
}
