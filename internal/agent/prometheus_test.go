package agent

import (
	"fmt"
	"testing"

	"github.com/fairlead-platform/fairlead/view"
)

func TestTargetGroups(t *testing.T) {
	v := &view.Service{Name: "web", Attributes: view.Attributes{Labels: map[string]string{"example.com/team": "shop"}}, Endpoints: []view.Endpoint{
		{ID: "a", Address: "10.0.0.1:80"},
		{ID: view.ActivatorPrefix + "g", Address: "10.0.0.9:80", Weight: 1},
		{ID: "b", Address: "10.0.0.1:80", Weight: 1},
		{ID: "c", Address: "10.0.0.2:80"},
		{ID: "d", Address: "https://api.example/v1", Weight: 1},
	}}
	var got string
	for _, g := range targetGroups(v) {
		got += fmt.Sprintln(g.Targets, g.Labels["__meta_fairlead_instance"], g.Labels["__meta_fairlead_in_rotation"],
			g.Labels["__meta_fairlead_label_example_com_team"]+g.Labels["__scheme__"])
	}
	if want := "[10.0.0.1:80] b true shop\n[10.0.0.2:80] c false shop\n[api.example] d true shophttps\n"; got != want {
		t.Errorf("got:\n%swant:\n%s", got, want)
	}
}
