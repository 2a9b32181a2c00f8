package service

import (
	"errors"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

func TestGrow_PrefersCapableHosts(t *testing.T) {
	cs := twoHosts()
	a := cs.Hosts["a"]
	a.NoLimitsReason, a.NoContainerRuntime = "permission denied", true
	cs.Hosts["a"] = a
	for name, c := range map[string]struct {
		template workload.Template
		wantOnB  int
	}{
		"plain process": {workload.Template{}, 1},
		"limits":        {workload.Template{Resources: workload.Resources{MilliCPU: 500}}, 2},
		"image":         {workload.Template{Container: workload.Container{Image: "web"}}, 2},
	} {
		r, err := Revision{Name: "web-00001", Template: c.template}.Grow(2, cs)
		if _, hosts := countSlots(r.Slots); err != nil || hosts["b"] != c.wantOnB {
			t.Errorf("%s: placement = %v, %v; want %d on b", name, hosts, err, c.wantOnB)
		}
		if got := LimitWarnings(r, cs); got != nil {
			t.Errorf("%s: unexpected warnings %v", name, got)
		}
	}

	delete(cs.Hosts, "b")
	r, err := Revision{Template: workload.Template{Resources: workload.Resources{MaxProcesses: 9}}}.Grow(2, cs)
	if got := LimitWarnings(r, cs); err != nil || len(got) != 1 || got[0].Reason != "LimitsNotEnforced" {
		t.Errorf("warnings = %v, %v; want LimitsNotEnforced once", got, err)
	}
}

func TestGrow_ServingContainerNeedsRuntime(t *testing.T) {
	h := fleet.HostState{Connected: true, Reported: true}
	h.Name, h.NoContainerRuntime = "a", true
	cs := &ClusterState{Observer: ReportsOnly{}, Hosts: map[string]fleet.HostState{"a": h}}
	r := Revision{State: RevisionServing, Template: workload.Template{Container: workload.Container{Image: "web"}}}
	if _, err := r.Grow(1, cs); !errors.Is(err, ErrNoCapacity) {
		t.Errorf("Grow = %v, want ErrNoCapacity", err)
	}
}

func TestGrow_ByLabelsAndCPU(t *testing.T) {
	cs := twoHosts()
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
		r, err := Revision{Name: "web-00001", Template: c.template}.Grow(4, cs)
		_, hosts := countSlots(r.Slots)
		if c.wantOnB == unplaceable && !errors.Is(err, ErrNoCapacity) || c.wantOnB != unplaceable && (err != nil || hosts["b"] != c.wantOnB) {
			t.Errorf("%s: placement = %v, %v; want %d on b", name, hosts, err, c.wantOnB)
		}
	}
}
