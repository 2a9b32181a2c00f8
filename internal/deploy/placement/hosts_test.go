package placement

import (
	"errors"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/deploy/service/servicetest"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

func TestGrow_ServingContainerNeedsRuntime(t *testing.T) {
	h := fleet.HostState{Connected: true, Reported: true}
	h.Name, h.NoContainerRuntime = "a", true
	cs := &service.ClusterState{Observer: service.ReportsOnly{}, Hosts: map[string]fleet.HostState{"a": h}}
	r := service.Revision{State: service.RevisionServing, Template: workload.Template{Container: workload.Container{Image: "web"}}}
	if _, err := Grow(r, 1, cs); !errors.Is(err, ErrNoCapacity) {
		t.Errorf("Grow = %v, want ErrNoCapacity", err)
	}
}

func TestGrow_ByLabelsAndCPU(t *testing.T) {
	cs := servicetest.TwoHosts()
	a, b := cs.Hosts["a"], cs.Hosts["b"]
	a.MilliCPU, a.Labels = 1000, map[string]string{"disk": "hdd", "spot": ""}
	b.MilliCPU, b.Labels = 4000, map[string]string{"disk": "ssd"}
	cs.Hosts["a"], cs.Hosts["b"] = a, b
	request := func(n int64) workload.Resources { return workload.Resources{MilliCPURequest: n} }
	const unplaceable = -1
	for name, c := range map[string]struct {
		template workload.Template
		wantOnB  int // of four
	}{
		"label":            {workload.Template{HostSelector: map[string]string{"disk": "ssd"}}, 4},
		"empty value":      {workload.Template{HostSelector: map[string]string{"spot": ""}}, 0},
		"no host has both": {workload.Template{HostSelector: map[string]string{"disk": "ssd", "spot": ""}}, unplaceable},
		"limit only":       {workload.Template{Resources: workload.Resources{MilliCPU: 8000}}, 2},
		"request":          {workload.Template{Resources: request(1000)}, 3},
		"too much":         {workload.Template{Resources: request(1001)}, unplaceable},
		"sidecar":          {workload.Template{Resources: request(500), Sidecars: []workload.Sidecar{{Resources: request(500)}}}, 3},
		"small init":       {workload.Template{Resources: request(500), Sidecars: []workload.Sidecar{{Init: true, Resources: request(500)}}}, 2},
		"large init":       {workload.Template{Resources: request(500), Sidecars: []workload.Sidecar{{Init: true, Resources: request(900)}}}, 3},
		"label and CPU":    {workload.Template{Resources: request(500), HostSelector: map[string]string{"disk": "hdd"}}, unplaceable},
	} {
		r, err := Grow(service.Revision{Name: "web-00001", Template: c.template}, 4, cs)
		_, hosts := countSlots(r.Slots)
		if c.wantOnB == unplaceable && !errors.Is(err, ErrNoCapacity) || c.wantOnB != unplaceable && (err != nil || hosts["b"] != c.wantOnB) {
			t.Errorf("%s: placement = %v, %v; want %d on b", name, hosts, err, c.wantOnB)
		}
	}
}
