package controller

import (
	"errors"
	"slices"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
)

func TestReadyTracker_KeepsOutputAcrossRestarts(t *testing.T) {
	slots := []service.Slot{{ID: "s.0", Host: "a"}}
	w := (&readiness{op: &operation{shared: &shared{verdicts: noopVerdicts{}}}}).newReadyTracker(defaultMinReady, service.Revision{}, 0)
	seen := func(state fleet.InstanceState, lines ...string) *service.ClusterState {
		return &service.ClusterState{
			Observer: fakeInstances{all: []fleet.Instance{{ID: "i", Slot: "s.0", Host: "a", State: state, LastLines: lines}}},
			Hosts:    map[string]fleet.HostState{"a": {Connected: true}},
		}
	}
	w.countReady(slots, seen(fleet.InstanceExited, "fatal error"))
	live := seen(fleet.InstanceLive)
	w.countReady(slots, live)
	var f *saga.Failure
	if err := w.notReadyError(slots, live, "not ready"); !errors.As(err, &f) || !slices.Equal(f.LastLines, []string{"fatal error"}) {
		t.Errorf("%+v", f)
	}
}
