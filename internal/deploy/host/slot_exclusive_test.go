package host

import (
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/workload/service"
	"github.com/fairlead-platform/fairlead/internal/model/fleet"
)

func TestSlot_ExclusiveProcessThatStoppedListeningExitsBeforeItsReplacement(t *testing.T) {
	a := service.Assignment{Template: service.Template{Handover: service.HandoverExclusive}}
	old := &instance{rec: instanceRecord{Assignment: a}, state: fleet.InstanceDraining, listenerLost: true, stopping: true}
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
