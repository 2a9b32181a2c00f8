package manifest

import (
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"
	"google.golang.org/protobuf/testing/protocmp"
	"google.golang.org/protobuf/types/known/durationpb"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/schema/templatepb"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

func jobRequest(t *testing.T, text string, deployed *fairleadv1.Job) *fairleadv1.DeployJobRequest {
	t.Helper()
	req, err := mustParse(t, text).Jobs[0].Request(deployed, "", false)
	if err != nil {
		t.Fatal(err)
	}
	return req
}

func TestParse_CloudRunJob(t *testing.T) {
	text := string(readFile(t, "testdata/cloud-run-job.yaml"))
	want := &fairleadv1.JobSpec{
		Tasks: 10, Parallelism: 2, MaxRetries: new(int32(0)), TaskTimeout: durationpb.New(15 * time.Minute),
		QueueMode: "per-run", HistoryLimit: 5, Labels: map[string]string{"team": "sales", namespaceLabel: "123456"},
		Schedule: &fairleadv1.JobSchedule{Cron: "0 3 * * *", TimeZone: "Europe/Berlin", Overlap: "allow", CatchUp: "none"},
		Template: templatepb.TemplateProto(workload.Template{
			Kind: workload.JobWorkload,
			Metadata: workload.Metadata{
				Labels:      map[string]string{"client.knative.dev/nonce": "abc"},
				Annotations: map[string]string{cloudRun + "execution-environment": "gen2"},
			},
			Container: workload.Container{Image: "europe-docker.pkg.dev/shop/jobs/report:3", Args: []string{"--days", "7"}},
			Env:       map[string]string{"MODE": "full"}, Secrets: []workload.SecretRef{{Name: "db", Env: "DATABASE_URL"}},
			Resources: workload.Resources{MemoryBytes: 512 << 20, MilliCPU: 1000},
		}),
	}
	if d := cmp.Diff(want, jobRequest(t, text, nil).GetSpec(), protocmp.Transform()); d != "" {
		t.Error(d)
	}
	_, problems := parseOne([]byte(text))
	warnings := []Problem{{Line: 26, Reason: NoEffect}, {Line: 42, Reason: NoEffect}}
	if d := cmp.Diff(warnings, problems, cmpopts.IgnoreFields(Problem{}, "Path", "Message")); d != "" {
		t.Error(d)
	}

	// Applying an export keeps the hidden values, the pinned image and the suspension.
	deployed := &fairleadv1.Job{Name: "report", Generation: 3, Spec: want}
	want.Schedule.Suspended, want.Template.Container.Digest = true, "sha256:"+strings.Repeat("a", 64)
	var exported strings.Builder
	if err := ExportJob(&exported, deployed); err != nil {
		t.Fatal(err)
	}
	req := jobRequest(t, strings.Replace(exported.String(), "value: full", "value: "+Redacted, 1), deployed)
	if d := cmp.Diff(want, req.GetSpec(), protocmp.Transform()); d != "" || req.GetExpectedGeneration() != 3 {
		t.Errorf("generation %d: %s\n%s", req.GetExpectedGeneration(), d, &exported)
	}
	req = jobRequest(t, strings.Replace(text, "taskCount: 10", "taskCount: 11", 1), deployed)
	if d := cmp.Diff([]Difference{{"report", "tasks", "10", "11"}}, DiffJob(deployed, req, false)); d != "" {
		t.Error(d)
	}
}

func TestParse_ReportsJobProblemsByField(t *testing.T) {
	const job = `apiVersion: run.googleapis.com/v1
kind: Job
metadata: {name: web}
spec: {template: {spec: {template: {spec: {containers: [{image: web}]}}}}}
`
	const container = taskPath + ".containers[0]"
	edit := func(from, to string) string { return strings.Replace(job, from, to, 1) }
	annotated := func(entry string) string { return edit("name: web", "name: web, annotations: {"+entry+"}") }
	for _, c := range []struct {
		text   string
		reason Reason
		path   string
	}{
		{minimal + "---\n" + job, Invalid, "metadata.name"},
		{edit("run.googleapis.com", "batch"), Unsupported, "kind"},
		{edit("containers:", "taskCount: 2, containers:"), UnknownField, taskPath + ".taskCount"},
		{edit("containers:", "timeoutSeconds: soon, containers:"), Invalid, taskPath + ".timeoutSeconds"},
		{edit("image: web", "image: '${IMAGE}'"), Invalid, container + ".image"},
		{edit("{image: web}", "{image: a}, {command: [b]}"), Invalid, taskPath + ".containers[1].image"},
		{edit("image: web", "image: web, ports: [{containerPort: 80}]"), NoEffect, container + ".ports"},
		{edit("image: web", "image: web, startupProbe: {}"), NoEffect, container + ".startupProbe"},
		{edit("image: web", "image: web, envFrom: [{configMapRef: {name: c}}]"), Differs, container + ".envFrom[0]"},
		{edit("image: web", "command: [sh], securityContext: {runAsUser: 1}"), Unsupported, container + ".securityContext"},
		{annotated("fairlead.dev/shedule: '@daily'"), UnknownField, "metadata.annotations[fairlead.dev/shedule]"},
		{edit("{spec: {template", "{spec: {parallelism: 1001, template"), Invalid, executionPath},
		{annotated("fairlead.dev/schedule: 0 25 * * *"), Invalid, "metadata.annotations"},
		{annotated("fairlead.dev/history-limit: x"), Invalid, "metadata.annotations[fairlead.dev/history-limit]"},
		{annotated("fairlead.dev/time-zone: UTC"), NoEffect, "metadata.annotations[fairlead.dev/time-zone]"},
		{annotated("autoscaling.knative.dev/minScale: 1"), NoEffect, "metadata.annotations[autoscaling.knative.dev/minScale]"},
		{annotated(cloudRun + "binary-authorization: default"), Unsupported, "metadata.annotations[" + cloudRun + "binary-authorization]"},
	} {
		_, got := parseOne([]byte(c.text))
		if len(got) != 1 || got[0].Reason != c.reason || got[0].Path != c.path || got[0].Line == 0 {
			t.Errorf("got %v, want %s at %s:\n%s", got, c.reason, c.path, c.text)
		}
	}
}
