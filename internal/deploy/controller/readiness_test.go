package controller

import (
	"errors"
	"slices"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/model/workload"
)

func TestReadyTracker_KeepsOutputAcrossRestarts(t *testing.T) {
	slots := []service.Slot{{ID: "s.0", Host: "a"}}
	w := newReadyTracker(defaultMinReady, service.Revision{}, 0)
	seen := func(state workload.InstanceState, lines ...string) *service.World {
		return &service.World{
			Hosts:     map[string]workload.HostState{"a": {Connected: true}},
			Instances: map[string][]workload.Instance{"s.0": {{ID: "i", Slot: "s.0", Host: "a", State: state, LastLines: lines}}},
		}
	}
	w.countReady(slots, seen(workload.InstanceExited, "fatal error"))
	live := seen(workload.InstanceLive)
	w.countReady(slots, live)
	var f *saga.Failure
	if err := w.notReady(slots, live, "not ready"); !errors.As(err, &f) || !slices.Equal(f.LastLines, []string{"fatal error"}) {
		t.Errorf("%+v", f)
	}
}
