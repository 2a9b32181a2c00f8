package host

import (
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/model/workload"
)

func TestSlot_ExclusiveProcessThatStoppedListeningExitsBeforeItsReplacement(t *testing.T) {
	a := service.Assignment{Template: service.Template{Handover: service.HandoverExclusive}}
	old := &instance{rec: instanceRecord{Assignment: a}, state: workload.InstanceDraining, listenerLost: true, retiring: true}
	s := newSlot(slotRecord{Assignment: a})
	s.instances = []*instance{old}
	if s.nextActionLocked(false, time.Now()).start {
		t.Error("the replacement starts while the old process is running")
	}
	old.state = workload.InstanceExited
	if !s.nextActionLocked(false, time.Now()).start {
		t.Error("the replacement does not start after the old process exited")
	}
}
