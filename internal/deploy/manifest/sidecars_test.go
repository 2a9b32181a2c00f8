package manifest

import (
	"slices"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/schema/templatepb"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
	"github.com/fairlead-platform/fairlead/internal/testutil/requesttest"
)

// podOf returns a Service with the given pod fields and container dependencies.
func podOf(fields, dependencies string) string {
	return strings.Replace(replace("containers: [{image: web}]", fields), "template: {",
		"template: {metadata: {annotations: {"+dependenciesKey+": '"+dependencies+"'}}, ", 1)
}

const threeContainers = `containers: [{name: a, image: a}, {name: web, image: web, ports: [{containerPort: 80}]}, {name: b, image: b}]`

func TestParse_StartOrder(t *testing.T) {
	for _, c := range []struct{ fields, dependencies, want string }{
		{threeContainers, "", "a, b, (main)"},
		{threeContainers, "{web:[a], a:[b]}", "b, a, (main)"},
		{threeContainers, `{"a": ["web"]}`, "b, (main), a"},
		{threeContainers, "{a: [b], b: [web]}", "(main), b, a"},
		{"containers: [{image: web}, {image: b}], initContainers: [{image: c}]", "", "init-0 (init), sidecar-1, (main)"},
		{
			"containers: [{name: web, image: web}], initContainers: [{name: p, image: p, restartPolicy: Always}, {name: i, image: i}]",
			"{web: [p]}", "p, i (init), (main)",
		},
	} {
		tmpl := mustParse(t, podOf(c.fields, c.dependencies)).Services[0].Template("")
		if got := sidecarFields(tmpl)[0][1]; got != c.want || tmpl.Container.Image != "web" {
			t.Errorf("%s with %s: order %s and main image %s; want %s", c.fields, c.dependencies, got, tmpl.Container.Image, c.want)
		}
	}
}

func TestParse_SidecarProblems(t *testing.T) {
	beside := func(fields string) string {
		return podOf("volumes: [{name: v}], containers: [{name: web, image: web, ports: [{containerPort: 80}], "+
			"volumeMounts: [{name: v, mountPath: /v}]}, {image: s, "+fields+"}]", "")
	}
	for _, c := range []struct {
		text       string
		reason     Reason
		pathSuffix string
	}{
		{podOf(threeContainers, "{a: [b], b: [a]}"), Invalid, "dependencies]"},
		{podOf(threeContainers, "{a: [c]}"), Invalid, "dependencies]"},
		{podOf(threeContainers, "[a]"), Invalid, "dependencies]"},
		{podOf(threeContainers+", initContainers: [{name: i, image: i}]", "{i: [a]}"), Invalid, "dependencies]"},
		{inPod("initContainers: [{command: [a]}]"), Invalid, "initContainers[0].image"},
		{inPod("initContainers: [{image: a, startupProbe: {exec: {command: [a]}}}]"), Invalid, "initContainers[0]"},
		{inPod("initContainers: [{name: a, image: a}, {name: a, image: b}]"), Invalid, ""},
		{inPod("initContainers: [{name: ../a, image: a}]"), Invalid, ""},
		{podOf("containers: [{command: [a]}, {image: b}]", ""), Invalid, ""},
		{beside("name: web"), Invalid, "containers[0].name"},
		{beside("ports: [{containerPort: 81}]"), Invalid, "containers[1].ports"},
		{beside("startupProbe: {httpGet: {path: /}}"), Invalid, "startupProbe.httpGet.port"},
		{beside("startupProbe: {tcpSocket: {port: 1}}, livenessProbe: {tcpSocket: {port: 2}}"), Unsupported, "livenessProbe.tcpSocket.port"},
		{beside("readinessProbe: {tcpSocket: {port: 1}}"), NoEffect, "containers[1].readinessProbe"},
		{beside("volumeMounts: [{name: v, mountPath: /v, subPath: a}]"), Unsupported, "subPath"},
		{strings.Replace(beside("volumeMounts: [{name: v, mountPath: /v}]"), "{name: v}", "{name: v, emptyDir: {medium: Memory}}", 1), Unsupported, "volumeMounts[0]"},
		{beside("volumeMounts: [{name: v, mountPath: /proc/v}]"), Invalid, "containers[1]"},
		{beside("env: [{name: FAIRLEAD_INSTANCE, value: a}]"), Invalid, "containers[1].env[0].name"},
		{beside("securityContext: {privileged: true}"), Unsupported, "privileged"},
	} {
		f, problems := parseOne([]byte(c.text))
		i := slices.IndexFunc(problems, func(p Problem) bool { return p.Reason == c.reason && strings.HasSuffix(p.Path, c.pathSuffix) })
		if i < 0 || problems[i].IsError() != (f == nil) {
			t.Errorf("problems = %v, want %s at %q in:\n%s", problems, c.reason, c.pathSuffix, c.text)
		}
	}
}

// everySidecarField is valid in every kind of workload.
const everySidecarField = `imagePullSecrets: [{name: login}],
  volumes: [{name: volume-2, emptyDir: {}}, {name: own}, {name: conf, secret: {secretName: conf}},
    {name: data, persistentVolumeClaim: {claimName: data}}],
  initContainers: [
    {name: setup, image: setup, command: [sh], args: [a], workingDir: /w, securityContext: {runAsUser: 0},
      volumeMounts: [{name: volume-2, mountPath: /out}, {name: data, mountPath: /data}]},
    {name: proxy, image: proxy, restartPolicy: Always, ports: [{name: admin, containerPort: 9}], startupProbe: {grpc: {port: admin}}}],
  containers: [
    {name: web, image: web, volumeMounts: [{name: volume-2, mountPath: /in, readOnly: true}, {name: own, mountPath: /own}]},
    {name: main, image: agent, securityContext: {runAsUser: 5, runAsGroup: 6}, resources: {limits: {memory: 32Mi}},
      env: [{name: PORT, value: "8888"}, {name: URL, value: "localhost:$(PORT)"}, {name: KEY, valueFrom: {secretKeyRef: {name: key}}}],
      startupProbe: {httpGet: {path: /up, port: 8888}}, volumeMounts: [{name: conf, mountPath: /conf}]},
    {name: last, image: last}]`

// resolved returns t as the control plane stores it.
func resolved(t workload.Template) *fairleadv1.Template {
	_ = t.EditContainers(func(_ string, c *workload.Template) error {
		c.Container.Digest, c.Secrets = testDigest, slices.Clone(c.Secrets)
		for i := range c.Secrets {
			c.Secrets[i].ResolvedVersion = 3
		}
		return nil
	})
	return templatepb.TemplateProto(t)
}

func TestExport_RoundTripsSidecars(t *testing.T) {
	text := podOf(everySidecarField, "{main: [web], last: [main]}") + "fairlead: {sharedVolumes: [data]}\n"
	pool := strings.NewReplacer("kind: Service", "kind: WorkerPool", "serving.knative.dev/v1", nativeAPIVersion).Replace(text)
	for _, text := range []string{text, pool} {
		deployed := &fairleadv1.Service{Service: "web", Instances: 1, Template: resolved(mustParse(t, text).Services[0].Template(""))}
		checkRoundTrip(t, deployed, deployed)
		redacted := proto.CloneOf(deployed)
		redacted.Template.Sidecars[2].Env["URL"] = Redacted
		checkRoundTrip(t, redacted, deployed)
	}

	job := strings.NewReplacer("kind: WorkerPool", "kind: Job", "spec: {imagePull", "spec: {template: {spec: {imagePull", "last}]", "last}]}}")
	req, err := mustParse(t, job.Replace(pool)).Jobs[0].Request(nil, "", false)
	if err != nil || len(req.GetSpec().GetTemplate().GetSidecars()) != 4 {
		t.Fatalf("request = %v, %v", req, err)
	}
	deployed := &fairleadv1.Job{Name: "web", Spec: req.GetSpec()}
	deployed.Spec.Template = resolved(templatepb.TemplateFromProto(req.GetSpec().GetTemplate()))
	var exported strings.Builder
	if err := ExportJob(&exported, deployed); err != nil {
		t.Fatal(err)
	}
	req, err = mustParse(t, exported.String()).Jobs[0].Request(deployed, "", false)
	if err != nil || !proto.Equal(req.GetSpec().GetTemplate(), deployed.GetSpec().GetTemplate()) {
		t.Errorf("applying this changes %q (error: %v):\n%s", DiffJob(deployed, req, true), err, &exported)
	}
}

func TestDiff_HidesTheVariablesOfSidecars(t *testing.T) {
	text := podOf(everySidecarField, "")
	base := &fairleadv1.Service{Instances: 1, ClusterLocal: true, Template: resolved(mustParse(t, text).Services[0].Template(""))}
	changed := mustParse(t, strings.Replace(text, "localhost:", "hunter2:", 1)).Services[0]
	req, err := changed.Request(&fairleadv1.GetServiceResponse{Service: base}, "", false)
	diffs := slices.DeleteFunc(Diff(base, requesttest.Stated(base, req), false), func(d Difference) bool { return strings.HasSuffix(d.Field, "image digest") })
	if want := []Difference{{"web", "main: env URL", Redacted, Redacted}}; err != nil || !slices.Equal(diffs, want) {
		t.Errorf("differences = %v, %v; want %v", diffs, err, want)
	}
}
