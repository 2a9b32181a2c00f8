package host

import (
	"net"
	"syscall"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

func TestSlot_ExclusiveProcessThatStoppedListeningExitsBeforeItsReplacement(t *testing.T) {
	t.Parallel()
	a := workload.Assignment{Template: workload.Template{Handover: workload.HandoverExclusive}}
	old := &instance{rec: instanceRecord{Assignment: a}, state: fleet.InstanceDraining, failedCheck: fleet.ExitNotListening, stopping: true}
	s := newSlot(slotRecord{Assignment: a})
	s.instances = []*instance{old}
	if s.nextActionLocked(false, time.Now()).start {
		t.Error("the replacement starts while the old process is running")
	}
	old.state = fleet.InstanceExited
	if !s.nextActionLocked(false, time.Now()).start {
		t.Error("the replacement does not start after the old process exited")
	}
}

// The leader learns of an exit before the slot is deleted. After a restore, it may at once assign the slot that was replaced.
func TestSlot_IsNoSuccessorOnceItHasStopped(t *testing.T) {
	t.Parallel()
	old, process := workload.Assignment{Slot: "old"}, &instance{state: fleet.InstanceDraining}
	s := newSlot(slotRecord{Assignment: workload.Assignment{Slot: "new", Replaces: []workload.Stop{{Slot: old.Slot}}}, Stop: &workload.Stop{}})
	s.instances = []*instance{process}
	table := &slotTable{slots: map[string]*slot{"new": s}}
	if table.successorOf(old) == nil {
		t.Error("the replaced slot may start while its successor is draining")
	}
	if process.state = fleet.InstanceExited; table.successorOf(old) != nil {
		t.Error("the replaced slot may not start after its successor has exited")
	}
}

func TestSlot_DoesNotDrainAnInstanceWhoseAddressIsGone(t *testing.T) {
	t.Parallel()
	a := workload.Assignment{Template: workload.Template{Drain: time.Minute}}
	for errno, want := range map[syscall.Errno]time.Duration{syscall.EADDRNOTAVAIL: failedProbeDrain, syscall.EADDRINUSE: time.Minute} {
		s := newSlot(slotRecord{Assignment: a})
		s.instances = []*instance{{rec: instanceRecord{Assignment: a}, state: fleet.InstanceLive, unreachable: &net.OpError{Err: errno}}}
		if got := s.nextActionLocked(false, time.Now()); got.stop == nil || got.drain != want {
			t.Errorf("%v: action = %+v, want a stop after %s", errno, got, want)
		}
	}
}

func TestSlot_KeepsOnlyLatestFailedLaunch(t *testing.T) {
	t.Parallel()
	first, second := &instance{state: fleet.InstanceExited}, &instance{state: fleet.InstanceExited}
	s := newSlot(slotRecord{})
	s.instances = []*instance{first, second}
	if got := s.nextActionLocked(false, time.Now()); got.remove != first {
		t.Errorf("action = %+v, want removal of the older instance", got)
	}
	s.instances = []*instance{second}
	if got := s.nextActionLocked(false, time.Now()); !got.start {
		t.Errorf("action = %+v, want a start", got)
	}
}
