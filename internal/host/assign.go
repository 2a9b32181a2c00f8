package host

import (
	"errors"
	"os"
	"reflect"
	"slices"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/notify"
	"github.com/fairlead-platform/fairlead/internal/host/statedir"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

// assign saves the leader's order to run an instance in a slot, and starts or updates that slot.
func (sv *supervisor) assign(a workload.Assignment) error {
	if !statedir.SafeName().MatchString(a.Slot) || a.Service == "" || a.Revision == "" {
		return errcode.New(errcode.Invalid, "", "cannot assign slot %q of revision %q: missing or invalid slot, service or revision name", a.Slot, a.Revision)
	}
	if len(a.Replaces) == 0 && !a.Template.Exclusive() {
		sv.handoverMu.RLock()
		defer sv.handoverMu.RUnlock()
	} else {
		sv.handoverMu.Lock()
		defer sv.handoverMu.Unlock()
	}
	switch successor := sv.table.successorOf(a); {
	case successor == nil:
		return sv.saveAssignment(a)
	case a.Supersedes(*successor):
		return errcode.New(errcode.Conflict, "", "instance %s did not become ready while the control plane was unreachable, "+
			"so host %s started %s again", a.Slot, sv.cfg.Name, successor.Revision)
	}
	return nil // its successor's command overtook this one
}

// saveAssignment is the part of assign that needs handoverMu.
func (sv *supervisor) saveAssignment(a workload.Assignment) error {
	initial := sv.table.inherit(a)
	for _, st := range a.Replaces { // saved first, so that a reboot cannot start them beside their successor
		if err := sv.files.saveStop(st); err != nil {
			return err
		}
		sv.table.awaitLaunch(st.Slot)
	}
	defer sv.files.lock(a.Slot)()
	next, unchanged, err := sv.slotRecordFor(initial)
	if err != nil || unchanged {
		return err
	}
	if err := sv.dir.Write(slotFile(a.Slot), next); err != nil {
		return err
	}
	sv.table.mu.Lock()
	defer sv.table.mu.Unlock()
	s := sv.table.slots[a.Slot]
	if s == nil {
		s = newSlot(next)
		sv.table.slots[a.Slot] = s
		if notify.IsClosed(sv.started) && !sv.table.closing {
			sv.slotWorkers.Go(func() { sv.supervise(s) })
		}
		return nil
	}
	if next.Restarts == 0 {
		s.backoff, s.notBefore, s.earlyExits = 0, time.Time{}, 0
	}
	next.Restarts, next.FailedLaunches = min(next.Restarts, s.rec.Restarts), min(next.FailedLaunches, s.rec.FailedLaunches)
	next.Assignment.Sleep = max(next.Assignment.Sleep, s.rec.Assignment.Sleep) // a request may just have woken it
	s.rec, s.unconfirmed = next, false
	sv.updateSleepLocked(s)
	for _, inst := range s.instances {
		sv.table.renewTokenLocked(inst, next.Assignment)
	}
	s.wakeSupervisor()
	return nil
}

// successorOf returns the assignment that has taken over from a's slot, or nil. One that has been stopped does not
// count, because a restored store may then assign the earlier slot again.
func (t *slotTable) successorOf(a workload.Assignment) *workload.Assignment {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.successorOfLocked(a)
}

func (t *slotTable) successorOfLocked(a workload.Assignment) *workload.Assignment {
	for _, s := range t.slots {
		if s.rec.Assignment.Supersedes(a) && (s.rec.Stop == nil || slices.ContainsFunc(s.instances, (*instance).running)) {
			return new(s.rec.Assignment)
		}
	}
	return nil
}

// slotRecordFor returns the record to save for an assignment, given the one for a slot that does not run it
// yet. unchanged means that none is needed.
func (sv *supervisor) slotRecordFor(initial slotRecord) (next slotRecord, unchanged bool, err error) {
	a := initial.Assignment
	sv.table.mu.Lock()
	defer sv.table.mu.Unlock()
	if sv.table.closing {
		return next, false, errcode.New(errcode.Unavailable, "", "host %q is shutting down", sv.cfg.Name)
	}
	next = initial
	s := sv.table.slots[a.Slot]
	if s == nil || s.rec.Stop != nil || !sameRevisionUID(a, s.rec.Assignment) {
		return next, false, nil
	}
	old := s.rec.Assignment
	a.Sleep = max(a.Sleep, old.Sleep)
	if len(a.Replaces) == 0 {
		a.Replaces = old.Replaces // they may still be running
	}
	next.Assignment = a
	if a.RestartGeneration < old.RestartGeneration && (a.Token != old.Token || a.Sleep != old.Sleep) {
		next = s.rec
		next.Assignment.Token, next.Assignment.Sleep = a.Token, a.Sleep // the rest predates the last requested restart
		return next, false, nil
	}
	if a.RestartGeneration < s.rec.Assignment.RestartGeneration || equalAssignments(a, s.rec.Assignment) {
		return next, true, nil
	}
	next.Port, next.Inheritable, next.Fallback = s.rec.Port, s.rec.Inheritable, s.rec.Fallback
	next.TunnelPort = s.rec.TunnelPort
	if a.RestartGeneration == s.rec.Assignment.RestartGeneration {
		next.Restarts, next.FailedLaunches = s.rec.Restarts, s.rec.FailedLaunches
	}
	return next, false, nil
}

// stopSlot saves a request to stop a slot's instances, without waiting for them to stop. It ignores a
// request for an unknown slot or for a revision that the slot does not run.
func (sv *supervisor) stopSlot(st workload.Stop) error {
	defer sv.table.awaitLaunch(st.Slot)
	sv.handoverMu.RLock()
	defer sv.handoverMu.RUnlock()
	fallbackErr, err := sv.files.dropFallback(st), sv.files.saveStop(st)
	// As on a read-only disk, it stops all the same: clients have left it, and its successor may be waiting on another host.
	if statedir.IsDiskFull(err) && os.Chmod(sv.dir.Path(slotFile(st.Slot)), 0o600|stoppedMode) == nil {
		sv.table.mu.Lock()
		defer sv.table.mu.Unlock()
		if s := sv.table.slots[st.Slot]; s != nil && s.rec.Stop == nil && s.rec.Assignment.RevisionUID == st.RevisionUID {
			s.rec.Stop = &st
			s.wakeSupervisor()
		}
		return fallbackErr
	}
	return errors.Join(fallbackErr, err)
}

// stoppedMode marks the file of a slot whose stop did not fit on the disk. Setting it needs no space.
const stoppedMode = os.ModeSticky

// saveStop is the part of stopSlot that concerns the slot itself. It needs handoverMu.
func (sf *slotFiles) saveStop(st workload.Stop) error {
	return sf.update(st.Slot, func(r *slotRecord) bool {
		if r.Stop != nil || st.RevisionUID != r.Assignment.RevisionUID {
			return false
		}
		r.Stop = &st
		return true
	})
}

// stopSlots saves a request to stop each of the slots, whatever it runs, without waiting for the instances.
func (sv *supervisor) stopSlots(ids []string, reason string) {
	for _, id := range ids {
		_, r := sv.table.lookup(id)
		if err := sv.stopSlot(workload.Stop{Slot: id, RevisionUID: r.Assignment.RevisionUID, Reason: reason}); err != nil {
			sv.log.Error("cannot stop a slot", "slot", id, "error", err)
		}
	}
}

// sameRevisionUID reports whether two assignments are for the same revision. Names are not enough,
// because a recreated service reuses them.
func sameRevisionUID(a, b workload.Assignment) bool { return a.RevisionUID == b.RevisionUID }

func equalAssignments(a, b workload.Assignment) bool {
	sameTemplate := a.Template.Equal(b.Template)
	a.Template = b.Template
	return sameTemplate && reflect.DeepEqual(a, b)
}
