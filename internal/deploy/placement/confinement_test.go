package placement

import (
	"errors"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

func TestPlacement_AvoidsHostsThatCannotConfine(t *testing.T) {
	process, container := workload.Template{Command: []string{"web"}}, workload.Template{Container: workload.Container{Image: "web"}}
	limited := workload.Template{Command: []string{"web"}, Resources: workload.Resources{MaxProcesses: 9}}
	deployer := workload.UserNumber{NeedsIsolation: true}
	for name, tc := range map[string]struct {
		revision service.Revision
		accepted bool // by the weak host
	}{
		"administrator's process": {service.Revision{Template: process}, true},
		"deployer's process":      {service.Revision{Template: process, UserNumber: deployer}, false},
		"deployer's serving one":  {service.Revision{Template: process, UserNumber: deployer, State: service.RevisionServing}, false},
		"deployer's container":    {service.Revision{Template: container, UserNumber: deployer}, true},
		"limits":                  {service.Revision{Template: limited}, false},
		"limits of a serving one": {service.Revision{Template: limited, State: service.RevisionServing}, true},
	} {
		weak := fleet.HostState{Host: fleet.Host{Name: "weak"}, Connected: true, AdminsOnly: true, RefusesLimits: true}
		hosts := map[string]fleet.HostState{"weak": weak}
		cs := &service.ClusterState{Observer: service.NewReportsOnly(hosts), Hosts: hosts}
		if _, err := Grow(tc.revision, 1, cs); errors.Is(err, ErrNoCapacity) == tc.accepted {
			t.Errorf("%s, with only the weak host: %v", name, err)
		}
		if tc.accepted {
			continue
		}
		hosts = map[string]fleet.HostState{"weak": weak, "strong": {Host: fleet.Host{Name: "strong"}, Connected: true}}
		cs = &service.ClusterState{Observer: service.NewReportsOnly(hosts), Hosts: hosts}
		if err := errors.Join(CheckIsolation(cs, tc.revision.Template), CheckLimits(cs, tc.revision.Template)); err != nil {
			t.Errorf("%s is refused although a host can confine it: %v", name, err)
		}
		placed, err := Grow(tc.revision, 4, cs)
		if err != nil || placed.AssignedTo("weak") {
			t.Errorf("%s: slots = %v, %v; want all on the strong host", name, placed.Slots, err)
		}
	}
}

func TestCheckLimits_RefusesAProcessLimitOnKubernetes(t *testing.T) {
	pod := workload.Template{Runtime: "cluster", Container: workload.Container{Image: "web"}, Resources: workload.Resources{MemoryBytes: 1 << 30}}
	if err := CheckLimits(new(service.ClusterState), pod); err != nil {
		t.Errorf("a memory limit: %v", err)
	}
	pod.Resources.MaxProcesses = 9
	if CheckLimits(new(service.ClusterState), pod) == nil {
		t.Error("a limit on processes was accepted")
	}
}
