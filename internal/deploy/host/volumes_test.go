package host

import (
	"testing"

	"github.com/fairlead-platform/fairlead/internal/deploy/workload/service"
	"github.com/fairlead-platform/fairlead/internal/model/fleet"
)

func TestClaimVolumes(t *testing.T) {
	type mount = service.VolumeMount
	record := func(id string, v mount) instanceRecord {
		template := service.Template{Container: service.Container{Volumes: []mount{v}}}
		return instanceRecord{ID: id, Assignment: service.Assignment{Template: template}}
	}
	for name, tc := range map[string]struct {
		first, second mount
		conflict      bool
	}{
		"same volume":       {mount{Name: "data"}, mount{Name: "data"}, true},
		"another name":      {mount{Name: "data"}, mount{Name: "alias"}, true},
		"nested volume":     {mount{Name: "inner"}, mount{Name: "data", SubPath: "a"}, true},
		"only one shared":   {mount{Name: "data"}, mount{Name: "data", Shared: true}, true},
		"both shared":       {mount{Name: "data", Shared: true}, mount{Name: "data", Shared: true}, false},
		"reader":            {mount{Name: "data"}, mount{Name: "data", ReadOnly: true}, false},
		"separate subpaths": {mount{Name: "data", SubPath: "a"}, mount{Name: "data", SubPath: "ab"}, false},
	} {
		t.Run(name, func(t *testing.T) {
			sv := &supervisor{instances: map[string]*instance{}}
			sv.cfg.Volumes = map[string]string{"data": "/srv", "alias": "/srv", "inner": "/srv/a/b"}
			first := &instance{rec: record("first", tc.first)}
			if err := sv.claimVolumes(first.rec); err != nil {
				t.Fatal(err)
			}
			for _, state := range []fleet.InstanceState{"", fleet.InstanceLive, fleet.InstanceDraining, fleet.InstanceExited} {
				if first.state = state; state == fleet.InstanceLive { // until now, it was being launched
					sv.listLocked(&slot{}, first)
				}
				second := &instance{rec: record("second", tc.second), state: fleet.InstanceExited}
				if err := sv.claimVolumes(second.rec); (err != nil) != (tc.conflict && state != fleet.InstanceExited) {
					t.Errorf("while the first is %q, the second claim returns %v", state, err)
				}
				sv.listLocked(&slot{}, second)
			}
		})
	}
}
