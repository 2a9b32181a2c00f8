package desired

import (
	"testing"

	"github.com/fairlead-platform/fairlead/internal/deploy/service"
)

func TestDeployNotes_WarnOfAnAccountThatATagKeeps(t *testing.T) {
	d := service.Desired{Service: "web", Traffic: []service.Target{{Percent: 100}, {Revision: "web-00001", Tag: "old"}}}
	for user, want := range map[string]int{"": 0, "root": 1} {
		revisions := []service.Revision{{Name: "web-00001", Template: service.Template{User: user}}}
		if notes := deployNotes(d, service.Catalog{}, revisions); len(notes) != want {
			t.Errorf("user %q: notes = %q, want %d", user, notes, want)
		}
	}
}
