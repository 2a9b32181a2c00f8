package volume

import (
	"slices"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

func TestBackupCommandSources(t *testing.T) {
	revision := func(name string, number int32, script string, readOnly bool) service.Revision {
		mount := workload.VolumeMount{Name: "data", BackupCommand: script, ReadOnly: readOnly}
		return service.Revision{Name: name, Service: name[:1], Number: number, Template: workload.Template{Volumes: []workload.VolumeMount{mount}}}
	}
	revisions := []service.Revision{
		revision("a1", 1, "old", false), revision("a2", 2, "new", false), revision("a3", 3, "", false),
		revision("b1", 1, "new", false), revision("c1", 1, "reader", true),
	}
	for name, test := range map[string]struct {
		traffic  map[string]int
		want     []string
		disputed bool
	}{
		"standby":       {traffic: map[string]int{"a1": 0, "a2": 100}, want: []string{"a2"}},
		"removed":       {traffic: map[string]int{"a3": 100}},
		"canary":        {traffic: map[string]int{"a1": 90, "a2": 10}, want: []string{"a1"}},
		"even split":    {traffic: map[string]int{"a1": 50, "a2": 50}, want: []string{"a2"}},
		"reader":        {traffic: map[string]int{"a3": 100, "c1": 100}},
		"agreement":     {traffic: map[string]int{"a2": 100, "b1": 100}, want: []string{"a2", "b1"}},
		"two commands":  {traffic: map[string]int{"a1": 100, "b1": 100}, disputed: true},
		"one with none": {traffic: map[string]int{"a3": 100, "b1": 100}, disputed: true},
	} {
		catalogs := []service.Catalog{{Service: "a"}, {Service: "b"}, {Service: "c"}}
		for revision, percent := range test.traffic {
			c := &catalogs[revision[0]-'a']
			c.Traffic = append(c.Traffic, service.TrafficShare{Revision: revision, Percent: percent})
		}
		sources, err := BackupCommandSources("data", MainRevisions(catalogs, revisions))
		var got []string
		for _, r := range sources {
			got = append(got, r.Name)
		}
		if !slices.Equal(got, test.want) || (err != nil) != test.disputed {
			t.Errorf("%s: got %v, %v; want %v", name, got, err, test.want)
		}
	}
}
