package compose

import (
	"fmt"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

func TestFitPorts(t *testing.T) {
	const (
		worker   = `{image: a, command: work, environment: {PORT: 1}}`
		onPods   = `{image: a, command: work, x-fairlead: {runtime: east}}`
		portless = `{image: a, command: serve, x-fairlead: {kind: service}}`
	)
	container := workload.Container{Image: "a"}
	for name, c := range map[string]struct {
		compose  string
		deployed workload.Template
		want     string
	}{
		"a new worker":                     {worker, workload.Template{}, "service, all ports true"},
		"a worker that is a deployed pool": {worker, workload.Template{Kind: workload.PoolWorkload, Container: container}, "pool, all ports false"},
		"a worker on Kubernetes":           {onPods, workload.Template{}, "pool, all ports false"},
		"a service on Kubernetes":          {`{image: a, x-fairlead: {kind: service, runtime: east}}`, workload.Template{}, "service, all ports false"},
		"a new service without a port":     {portless, workload.Template{}, "service, all ports true"},
		"one that already listens on PORT": {portless, workload.Template{Container: container}, "service, all ports false"},
	} {
		app, problems := Translate(t.Context(), []File{writeProject(t, "services: {a: "+c.compose+"}")}, Options{})
		if app == nil {
			t.Errorf("%s: %v", name, problems)
			continue
		}
		s := parse(t, app.Manifests).Services[0]
		app.FitPorts(&s, c.deployed)
		template := s.Template("")
		if got := fmt.Sprint(template.Kind.Noun(), ", all ports ", template.AllPorts); got != c.want || template.Validate() != nil {
			t.Errorf("%s: got %s (error: %v), want %s", name, got, template.Validate(), c.want)
		}
	}
}
