package service

import (
	"strings"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

func TestDeploy_NamedRevisionKeepsSecretsOnlyWhileCurrent(t *testing.T) {
	template := func(name, digest string, version int) workload.Template {
		return workload.Template{
			Metadata: workload.Metadata{Name: name}, Container: workload.Container{Image: "web", Digest: "sha256:" + strings.Repeat(digest, 64)},
			Secrets: []workload.SecretRef{{Name: "db", Env: "DB", ResolvedVersion: version}},
		}
	}
	named := Revision{Name: "web-00001", Number: 1, State: RevisionServing, Template: template("v1", "a", 1)}
	rotated := Revision{Name: "web-00002", Number: 2, State: RevisionServing, Template: template("", "a", 2)}
	failed := named
	failed.State = RevisionFailed
	for name, c := range map[string]struct {
		revisions []Revision
		latest    string
		want      int
	}{
		"current":  {[]Revision{named}, named.Name, 1},
		"replaced": {[]Revision{named, rotated}, rotated.Name, 2},
		"failed":   {[]Revision{failed}, "", 2},
	} {
		current := &Desired{Service: "web", Instances: 1, Template: c.revisions[len(c.revisions)-1].Template}
		got, err := Deploy(current, "web", DeployEdit{Template: template("v1", "b", 2)}, Catalog{Latest: c.latest}, c.revisions)
		if want := template("v1", "a", c.want); err != nil || !got.Template.Equal(want) {
			t.Errorf("%s: template = %+v, %v; want %+v", name, got.Template, err, want)
		}
	}
}
