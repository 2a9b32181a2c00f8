package host

import (
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/logthrottle"
	"github.com/fairlead-platform/fairlead/internal/base/retry"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

// trialInterval is how often a slot that has a fallback is checked.
const trialInterval = 250 * time.Millisecond

// inherit returns the first record of a's slot. It has the address of a slot that a replaces, so that
// clients reach it with the view that they have.
func (t *slotTable) inherit(a workload.Assignment) slotRecord {
	r := slotRecord{Assignment: a}
	if len(a.Replaces) == 0 && !a.Template.Exclusive() {
		return r
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	r.Inheritable = true
	for _, s := range t.slots {
		if old := &s.rec; old.Inheritable && old.Stop == nil && old.Assignment.Service == a.Service && !a.Supersedes(old.Assignment) {
			r.Inheritable = false // gateways accept only one slot with such IDs
		}
	}
	for _, st := range a.Replaces {
		s := t.slots[st.Slot]
		if s == nil || !a.Supersedes(s.rec.Assignment) {
			continue
		}
		if r.Port == 0 || s.rec.Inheritable {
			r.Port, r.TunnelPort = s.rec.Port, s.rec.TunnelPort
		}
		if st.Reason == workload.StopOnTrial && s.rec.Stop == nil {
			r.Fallback = new(s.rec.Assignment)
		}
	}
	return r
}

// watchTrial undoes the handover to a slot that has a fallback, if the slot fails while the host has no
// leader, or the leader no store. It returns when the slot no longer has one.
func (sv *supervisor) watchTrial(s *slot) {
	var started time.Time
	var failures logthrottle.Throttle
	for retry.Sleep(sv.ctx, trialInterval) {
		sv.table.mu.Lock()
		r, passed := s.rec, s.asleep() || s.settled
		for _, inst := range s.instances {
			passed = passed || max(inst.liveFor(), inst.lastLiveFor) > r.Assignment.MinReady
		}
		if started.IsZero() || s.unconfirmed || sv.table.awaitsPredecessorLocked(s) {
			started = time.Now()
		}
		over := r.Fallback == nil || r.Stop != nil || sv.table.closing
		sv.table.mu.Unlock()
		failed := r.Restarts > workload.MaxRestartsInRollout || time.Since(started) >= r.Assignment.Template.EffectiveReadyTimeout()
		var err error
		switch {
		case over:
			return
		case passed: // the leader may complete the handover
			err = sv.stopSlot(workload.Stop{Slot: r.Fallback.Slot, RevisionUID: r.Fallback.RevisionUID})
		case failed && !sv.control.managed.Load():
			err = sv.undoHandover(s)
		}
		if err != nil && failures.RecordFailure(time.Now()) {
			sv.log.Error("cannot finish or undo a handover", "slot", s.name, "error", err)
		}
	}
}

// undoHandover hands the slot's address back to its fallback, which starts once the slot's processes have
// exited. The leader starts no other instance before it has stopped or taken back the fallback, so nothing can overlap.
func (sv *supervisor) undoHandover(s *slot) error {
	sv.handoverMu.Lock()
	defer sv.handoverMu.Unlock()
	sv.table.mu.Lock()
	r, settled := s.rec, s.settled
	sv.table.mu.Unlock()
	if r.Fallback == nil || r.Stop != nil || settled {
		return nil
	}
	a := *r.Fallback
	sv.log.Warn("the new instance is not ready and the control plane is unreachable; starting the previous one again",
		"slot", s.name, "previous", a.Slot)
	a.Replaces = []workload.Stop{{
		Slot: s.name, RevisionUID: r.Assignment.RevisionUID, Drain: failedProbeDrain, Reason: workload.StopFailedTrial,
	}}
	return sv.saveAssignment(a)
}

// dropFallback saves that the slot which st stops must not be started again as a fallback.
func (sf *slotFiles) dropFallback(st workload.Stop) error {
	var heir *slot
	sf.table.mu.Lock()
	for _, s := range sf.table.slots {
		if f := s.rec.Fallback; f != nil && f.Slot == st.Slot && f.RevisionUID == st.RevisionUID {
			heir, s.settled = s, true
		}
	}
	sf.table.mu.Unlock()
	if heir == nil {
		return nil
	}
	defer sf.lock(heir.name)()
	next := sf.table.record(heir)
	if next.Fallback = nil; next.Stop == nil { // otherwise its file may already have been removed
		if err := sf.dir.Write(slotFile(heir.name), next); err != nil && sf.dir.Writable() == nil { // see slotFiles.update
			return err
		}
	}
	sf.table.mu.Lock()
	defer sf.table.mu.Unlock()
	heir.rec.Fallback = nil
	return nil
}
