package service

import (
	"testing"

	"github.com/fairlead-platform/fairlead/internal/schema/workload"
	"github.com/fairlead-platform/fairlead/view"
)

func TestNewReleaseRun_WritesBesideInstancesWhereThatIsSafe(t *testing.T) {
	data := []workload.VolumeMount{{Name: "data", Path: "/data"}}
	web, db := workload.Template{Volumes: data}, workload.Template{Volumes: data, Protocol: view.TCP}
	sidecar, initial := workload.Template{Sidecars: []workload.Sidecar{{Name: "s", Volumes: data}}}, workload.Template{Sidecars: []workload.Sidecar{{Name: "s", Init: true, Volumes: data}}}
	here, elsewhere := []Slot{{Host: "a"}}, []Slot{{Host: "b"}}
	for name, tc := range map[string]struct {
		next workload.Template
		old  Revision
		want string
	}{
		"serving":           {web, Revision{Template: web, Slots: here}, "data, shared"},
		"stopped":           {web, Revision{Template: web}, "data, shared"},
		"on another host":   {web, Revision{Template: web, Slots: elsewhere}, "data, read-only"},
		"database":          {db, Revision{Template: db, Slots: here}, "data, read-only"},
		"former database":   {web, Revision{Template: db, Slots: here}, "data, read-only"},
		"stopping database": {db, Revision{Template: db, Leaving: here}, "data, read-only"},
		"stopped database":  {db, Revision{Template: db}, "data"},
		"new volume":        {db, Revision{Slots: here}, "data"},
		"sidecar":           {sidecar, Revision{Template: sidecar, Slots: here}, "data, read-only"},
		"init container":    {initial, Revision{Template: initial, Slots: here}, "data, shared"},
	} {
		s, next := &Snapshot{Revisions: []Doc[Revision]{{Value: tc.old}}}, Revision{Name: "web-00002", Template: tc.next}
		next.Release = s.NewReleaseRun(next, here[0])
		if got := next.ReleaseAssignment().Template.AllVolumes()[0].Source(); got != tc.want {
			t.Errorf("%s: it mounts %q, want %q", name, got, tc.want)
		}
	}
}
