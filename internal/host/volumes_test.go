package host

import (
	"errors"
	"log/slog"
	"slices"
	"strings"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
	"github.com/fairlead-platform/fairlead/view"
)

func TestClaimVolumes(t *testing.T) {
	t.Parallel()
	type mount = workload.VolumeMount
	record := func(id string, v mount) instanceRecord {
		template := workload.Template{Volumes: []mount{v}}
		return instanceRecord{ID: id, Assignment: workload.Assignment{Template: template}}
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
			sv := &supervisor{table: &slotTable{instances: map[string]*instance{}, pending: newPendingReport()}}
			sv.cfg.Volumes = map[string]string{"data": "/srv", "alias": "/srv", "inner": "/srv/a/b"}
			first := &instance{rec: record("first", tc.first)}
			if err := sv.claimVolumes(first.rec); err != nil {
				t.Fatal(err)
			}
			for _, state := range []fleet.InstanceState{"", fleet.InstanceLive, fleet.InstanceDraining, fleet.InstanceExited} {
				if first.state = state; state == fleet.InstanceLive { // until now, it was being launched
					sv.table.listLocked(&slot{}, first)
				}
				second := &instance{rec: record("second", tc.second), state: fleet.InstanceExited}
				if err := sv.claimVolumes(second.rec); (err != nil) != (tc.conflict && state != fleet.InstanceExited) {
					t.Errorf("while the first is %q, the second claim returns %v", state, err)
				}
				sv.table.listLocked(&slot{}, second)
			}
		})
	}
}

func TestClaimVolumes_LetsAWorkloadsCommandsWrite(t *testing.T) {
	t.Parallel()
	web := service.Revision{Service: "web", Template: workload.Template{Volumes: []workload.VolumeMount{{Name: "data"}}}}
	other, db := web, web
	other.Service, db.Template.Protocol = "other", view.TCP
	instance := func(r service.Revision) instanceRecord { return instanceRecord{Assignment: r.Assignment("0", 0)} }
	run := func(r service.Revision) instanceRecord {
		return instanceRecord{Assignment: r.OneOffAssignment("run", nil, nil), OneOff: true}
	}
	for name, tc := range map[string]struct {
		a, b     instanceRecord
		conflict bool
	}{
		"run":                    {run(web), instance(web), false},
		"release command":        {instanceRecord{Assignment: web.ReleaseAssignment()}, instance(web), false},
		"two runs":               {run(web), run(web), false},
		"two instances":          {instance(web), instance(web), true},
		"another workload":       {run(web), instance(other), true},
		"database":               {run(db), instance(db), true},
		"now a database":         {run(web), instance(db), true},
		"two runs of a database": {run(db), run(db), true},
	} {
		for _, order := range [][2]instanceRecord{{tc.a, tc.b}, {tc.b, tc.a}} {
			sv := &supervisor{table: &slotTable{claims: order[:1]}}
			if err := sv.claimVolumes(order[1]); (err != nil) != tc.conflict {
				t.Errorf("%s: the second claim returns %v", name, err)
			}
		}
	}
}

func TestClaimVolumes_TellsWhetherWaitingHelps(t *testing.T) {
	t.Parallel()
	assignment := func(workloadName, volume string) workload.Assignment {
		template := workload.Template{Volumes: []workload.VolumeMount{{Name: volume}}}
		return workload.Assignment{Service: workloadName, Slot: workloadName + ".0", Template: template}
	}
	for name, tc := range map[string]struct {
		edit  func(*slotRecord)
		taken bool
	}{
		"service":          {func(*slotRecord) {}, true},
		"stopping service": {func(r *slotRecord) { r.Stop = &workload.Stop{} }, false},
		"task":             {func(r *slotRecord) { r.Assignment.Tasks.QueueID = "q" }, false},
	} {
		writer := slotRecord{Assignment: assignment("db", "data")}
		tc.edit(&writer)
		sv := &supervisor{table: &slotTable{
			slots: map[string]*slot{"db.0": newSlot(writer)}, claims: []instanceRecord{{Assignment: writer.Assignment}},
		}}
		sv.cfg.Volumes = map[string]string{"data": "/srv", "alias": "/srv"}
		err := sv.claimVolumes(instanceRecord{Assignment: assignment("job", "alias")})
		if !errors.Is(err, errVolumeInUse) || errors.Is(err, errVolumeTaken) != tc.taken {
			t.Errorf("%s: error = %v, want a refusal with taken = %v", name, err, tc.taken)
		} else if strings.Contains(err.Error(), "db") || strings.Contains(err.Error(), "data") {
			t.Errorf("%s: the error %q names another workload or its volume", name, err)
		}
	}
}

func TestWrittenVolumes_SavesThoseWithALocalSingleWriter(t *testing.T) {
	t.Parallel()
	dir, err := openStateDir(t.TempDir(), slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}
	defer dir.Close()
	var before, after writtenVolumes
	for _, v := range []workload.VolumeMount{
		{Name: "data"}, {Name: "data"}, {Name: "removed"}, {Name: "nas:/a"}, {Name: "media", ReadOnly: true}, {Name: "media", Shared: true},
	} {
		if err := before.add(dir, workload.Template{Volumes: []workload.VolumeMount{v}}); err != nil {
			t.Fatal(err)
		}
	}
	err = after.load(dir)
	if got := after.among([]string{"data", "nas:/a", "media"}); err != nil || !slices.Equal(got, []string{"data"}) {
		t.Errorf("after a restart, the written volumes are %q (error: %v), want only data", got, err)
	}
}
