package controller

import (
	"errors"
	"slices"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
	"github.com/fairlead-platform/fairlead/internal/deploy/workload/service"
	"github.com/fairlead-platform/fairlead/internal/model/fleet"
)

func TestReadyTracker_KeepsOutputAcrossRestarts(t *testing.T) {
	slots := []service.Slot{{ID: "s.0", Host: "a"}}
	w := (&readiness{verdicts: noopVerdicts{}}).newReadyTracker(defaultMinReady, service.Revision{}, 0)
	seen := func(state fleet.InstanceState, lines ...string) *service.ClusterState {
		return &service.ClusterState{
			Hosts: map[string]fleet.HostState{"a": {Connected: true}},
			Reports: func(string) *service.Reports {
				return service.NewReports([]fleet.Instance{{ID: "i", Slot: "s.0", Host: "a", State: state, LastLines: lines}})
			},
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
