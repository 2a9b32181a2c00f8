package service

import (
	"testing"

	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
	"github.com/fairlead-platform/fairlead/view"
)

func TestValidate_SettingsByKind(t *testing.T) {
	exec := fleet.Probe{Type: fleet.ProbeExec, Command: []string{"true"}}
	for name, tc := range map[string]struct {
		edit               func(d *Desired)
		service, pool, job bool // whether the kind accepts the setting; for a job, only its template
	}{
		"nothing":        {func(*Desired) {}, true, true, true},
		"queue":          {func(d *Desired) { d.Template.Queue = "mail" }, false, true, false},
		"invalid queue":  {func(d *Desired) { d.Template.Queue = "job/1" }, false, false, false},
		"protocol":       {func(d *Desired) { d.Template.Protocol = view.GRPC }, true, false, false},
		"concurrency":    {func(d *Desired) { d.Template.Concurrency = 2 }, true, false, false},
		"request group":  {func(d *Desired) { d.Template.Group = "g" }, true, false, false},
		"container port": {func(d *Desired) { d.Template.Container = workload.Container{Image: "i", Port: 80} }, true, false, false},
		"HTTP probe":     {func(d *Desired) { d.Template.Probes.Liveness = fleet.HTTPProbe("/") }, true, false, false},
		"exec probe":     {func(d *Desired) { d.Template.Probes.Liveness = exec }, true, true, false},
		"no instances":   {func(d *Desired) { d.Instances = 0 }, true, true, true},
		"host name":      {func(d *Desired) { d.HostNames = []string{"a.example"} }, true, false, true},
		"tag":            {func(d *Desired) { d.Traffic = []Target{{Percent: 100, Tag: "t"}} }, true, false, true},
	} {
		for kind, want := range map[workload.WorkloadKind]bool{workload.ServiceWorkload: tc.service, workload.PoolWorkload: tc.pool, workload.JobWorkload: tc.job} {
			d := Desired{Service: "a", Instances: 1, Template: workload.Template{Kind: kind, Command: []string{"run"}}}
			tc.edit(&d)
			err := d.Validate()
			if kind == workload.JobWorkload {
				if err == nil {
					t.Errorf("%s: a job was accepted as a service", name)
				}
				err = d.Template.Validate()
			}
			if (err == nil) != want {
				t.Errorf("%s with %s: error = %v, want accepted = %v", kind.Noun(), name, err, want)
			}
		}
	}
}

func TestDeploy_KindCannotChange(t *testing.T) {
	for _, deleted := range []bool{false, true} {
		current := Desired{Service: "a", Instances: 1, Deleted: deleted, Template: workload.Template{Command: []string{"run"}}}
		edit := DeployEdit{Template: workload.Template{Kind: workload.PoolWorkload, Command: []string{"run"}}}
		if _, err := Deploy(&current, "a", edit, Catalog{}, nil); err == nil {
			t.Errorf("deleted = %v: a pool replaced a service", deleted)
		}
	}
}
