package health

import (
	"testing"

	"github.com/fairlead-platform/fairlead/internal/base/list"
	"github.com/fairlead-platform/fairlead/internal/deploy/placement"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/deploy/service/servicetest"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

func TestGrow_PrefersCapableHosts(t *testing.T) {
	cs := servicetest.TwoHosts()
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
		r, err := placement.Grow(service.Revision{Name: "web-00001", Template: c.template}, 2, cs)
		onB := list.Filter(r.Slots, func(s service.Slot) bool { return s.Host == "b" })
		if err != nil || len(onB) != c.wantOnB {
			t.Errorf("%s: placement = %v, %v; want %d on b", name, r.Slots, err, c.wantOnB)
		}
		if got := LimitWarnings(r, cs); got != nil {
			t.Errorf("%s: unexpected warnings %v", name, got)
		}
	}

	delete(cs.Hosts, "b")
	r, err := placement.Grow(service.Revision{Template: workload.Template{Resources: workload.Resources{MaxProcesses: 9}}}, 2, cs)
	if got := LimitWarnings(r, cs); err != nil || len(got) != 1 || got[0].Reason != "LimitsNotEnforced" {
		t.Errorf("warnings = %v, %v; want LimitsNotEnforced once", got, err)
	}
}
