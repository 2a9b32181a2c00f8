package desired

import (
	"testing"

	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

func TestDeployNotes_WarnOfAccessThatATagKeeps(t *testing.T) {
	d := service.Desired{Service: "web", Traffic: []service.Target{{Percent: 100}, {Revision: "web-00001", Tag: "old"}}}
	for user, want := range map[string]int{"": 0, "root": 1} {
		revisions := []service.Revision{{Name: "web-00001", Template: workload.Template{User: user}}}
		if notes := deployNotes(d, service.Catalog{}, revisions); len(notes) != want {
			t.Errorf("user %q: notes = %q, want %d", user, notes, want)
		}
	}
	revisions := []service.Revision{{Name: "web-00001", Template: workload.Template{Queue: "orders"}}}
	for queue, want := range map[string]int{"orders": 0, "": 1} {
		d.Template.Queue = queue
		if notes := deployNotes(d, service.Catalog{}, revisions); len(notes) != want {
			t.Errorf("queue %q: notes = %q, want %d", queue, notes, want)
		}
	}
}

func TestDeployNotes_VolumeLeftBehind(t *testing.T) {
	mounting := func(name string) workload.Template {
		return workload.Template{Volumes: []workload.VolumeMount{{Name: name, Path: "/data", Shared: true}}}
	}
	revisions := []service.Revision{{Name: "db-1", Template: mounting("first")}, {Name: "db-2", Template: mounting("data")}}
	for name, want := range map[string]int{"data": 0, "renamed": 1} {
		if notes := deployNotes(service.Desired{Template: mounting(name)}, service.Catalog{Latest: "db-2"}, revisions); len(notes) != want {
			t.Errorf("with volume %s: %q, want %d notes", name, notes, want)
		}
	}
}
