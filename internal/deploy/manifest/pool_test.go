package manifest

import (
	"bytes"
	"slices"
	"strings"
	"testing"
	"time"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
	"github.com/fairlead-platform/fairlead/internal/testutil/requesttest"
)

func TestParse_WorkerPool(t *testing.T) {
	const (
		mode  = "run.googleapis.com/scalingMode: manual"
		count = "run.googleapis.com/manualInstanceCount: '4'"
		image = "image: registry.example.com/mailer:1.4"
	)
	for name, tc := range map[string]struct {
		edits     []string // pairs of old and new text
		problems  []Reason
		instances int
		scaling   service.Autoscaling
	}{
		"fixed count": {instances: 4},
		"disabled":    {edits: []string{"'4'", "'0'"}},
		"autoscaled": {
			edits:   []string{mode, "fairlead.dev/idle-timeout: 1m", count, "autoscaling.knative.dev/max-scale: '9'"},
			scaling: service.Autoscaling{Max: 9, IdleTimeout: time.Minute},
		},
		"automatic mode":    {edits: []string{": manual", ": automatic", count, ""}, scaling: service.Autoscaling{Max: service.DefaultMaxInstances}},
		"count and range":   {edits: []string{mode, "fairlead.dev/target-backlog: '5'"}, instances: 4, problems: []Reason{NoEffect}},
		"invalid count":     {edits: []string{"'4'", "'-1'"}, problems: []Reason{Invalid}},
		"invalid queue":     {edits: []string{"queue: mail", "queue: a/b"}, problems: []Reason{Invalid}},
		"misspelled key":    {edits: []string{"dev/queue", "dev/queues"}, problems: []Reason{UnknownField}},
		"split":             {edits: []string{"latestRevision: true", "revisionName: mailer-00001"}, problems: []Reason{Unsupported}},
		"exec probe":        {edits: []string{image, image + "\n        livenessProbe: {exec: {command: [check]}}"}, instances: 4},
		"probe of its port": {edits: []string{image, image + "\n        livenessProbe: {httpGet: {port: 80}}"}, instances: 4, problems: []Reason{NoEffect}},
	} {
		t.Run(name, func(t *testing.T) {
			f, problems := parseOne([]byte(strings.NewReplacer(tc.edits...).Replace(string(readFile(t, "testdata/cloud-run-pool.yaml")))))
			if !slices.EqualFunc(problems, tc.problems, func(p Problem, want Reason) bool { return p.Reason == want }) {
				t.Fatalf("problems = %v, want %v", problems, tc.problems)
			}
			if f == nil {
				return
			}
			s := f.Services[0]
			if tmpl := s.Template(""); tmpl.Validate() != nil || tmpl.Kind != workload.PoolWorkload || tmpl.Queue != "mail" ||
				s.Instances != tc.instances || s.Autoscaling != tc.scaling {
				t.Fatalf("got %+v", s)
			}

			// Exporting the deployed pool and applying the result changes nothing.
			req, err := s.Request(nil, "", false)
			if err != nil {
				t.Fatal(err)
			}
			deployed := requesttest.Stated(nil, req)
			deployed.Service = s.Name
			if !tc.scaling.Enabled() && int(deployed.GetInstances()) != tc.instances {
				t.Errorf("the request yields %d instances, want %d", deployed.GetInstances(), tc.instances)
			}
			var exported bytes.Buffer
			if err := Export(&exported, deployed, nil); err != nil {
				t.Fatal(err)
			}
			again := mustParse(t, exported.String()).Services[0]
			if req, err = again.Request(&fairleadv1.GetServiceResponse{Service: deployed}, "", false); err != nil {
				t.Fatal(err)
			}
			if diff := Diff(deployed, requesttest.Stated(deployed, req), true); len(diff) > 0 || again.Autoscaling != tc.scaling {
				t.Errorf("differences = %v in:\n%s", diff, &exported)
			}
		})
	}
}
