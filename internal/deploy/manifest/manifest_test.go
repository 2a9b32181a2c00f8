package manifest

import (
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"
	"google.golang.org/protobuf/testing/protocmp"
	"pgregory.net/rapid"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/apikind"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
	"github.com/fairlead-platform/fairlead/internal/testutil/requesttest"
	"github.com/fairlead-platform/fairlead/view"
)

const minimal = `apiVersion: serving.knative.dev/v1
kind: Service
metadata: {name: web}
spec: {template: {spec: {containers: [{image: web}]}}}
`

func replace(from, to string) string   { return strings.Replace(minimal, from, to, 1) }
func inContainer(fields string) string { return replace("image: web", "image: web, "+fields) }
func inPod(fields string) string       { return replace("containers:", fields+", containers:") }
func annotated(entry string) string {
	return replace("name: web", "name: web, annotations: {"+entry+"}")
}

func routeWith(metadata, parent string) string {
	return "{apiVersion: gateway.networking.k8s.io/v1, kind: HTTPRoute, metadata: " + metadata + ", spec: {parentRefs: [" + parent + "]}}"
}

func mounting(volume, options string) string {
	return replace("web}]", "web, volumeMounts: [{name: v, mountPath: /v, "+options+"}]}], volumes: [{name: v, "+volume+"}]")
}

func bucketWith(options string) string {
	return "csi: {driver: gcsfuse.run.googleapis.com, volumeAttributes: {bucketName: b, mountOptions: '" + options + "'}}"
}

func readFile(t testing.TB, name string) []byte {
	t.Helper()
	text, err := os.ReadFile(name)
	if err != nil {
		t.Fatal(err)
	}
	return text
}

func mustParse(t rapid.TB, text string) *File {
	t.Helper()
	f, problems := parseOne([]byte(text))
	if f == nil {
		t.Fatalf("cannot parse: %v\n%s", problems, text)
	}
	return f
}

func TestParse_CloudRunService(t *testing.T) {
	got, problems := parseOne(readFile(t, "testdata/cloud-run.yaml"))
	want := &File{Services: []Service{{
		Name: "shop", Visibility: service.ClusterLocal,
		Settings: service.Settings{
			Autoscaling: service.Autoscaling{Min: 2, Max: 100}, Traffic: []service.Target{{Percent: 100}},
			Labels: map[string]string{"team": "sales", namespaceLabel: "123456"},
		},
		template: workload.Template{
			Metadata: workload.Metadata{Name: "shop-00007-xyz"},
			Container: workload.Container{
				Image: "registry.example.com/shop:7", Args: []string{"serve"}, Port: 8080, PullSecret: "registry",
				EmptyDirs: []string{"/cache"}, ReadOnlyRoot: true, RunAsNonRoot: true, DropCapabilities: []string{"ALL"},
				ReadOnlyDirs: []string{"/keys"},
			},
			Env: map[string]string{"app.project": "123456", "URL": "123456:8080/$(PORT)/$(OTHER)"},
			Secrets: []workload.SecretRef{
				{Name: "settings", AllKeys: true, Env: "APP_", Optional: true},
				{Name: "db", Env: "A"},
				{Name: "db", Key: "password", Env: "B"},
				{Name: "tls", Version: 3, Path: "/keys/key.pem"},
			},
			User: "3:2", Protocol: view.HTTP2, Concurrency: 80, RequestTimeout: 5 * time.Minute, Drain: 5 * time.Second,
			Resources: workload.Resources{MemoryBytes: 1 << 30, MemoryRequestBytes: 1e8, MilliCPU: 500},
			Probes: workload.Probes{
				Startup:  fleet.Probe{Type: fleet.ProbeTCP, Period: 4 * time.Minute},
				Liveness: fleet.Probe{Type: fleet.ProbeHTTP, Path: "/up", Headers: map[string]string{"Host": "shop"}},
			},
			Kubernetes: workload.KubernetesSettings{ServiceAccount: "shop"},
		},
		ownUsers: true,
	}}}
	want.Resources = []*fairleadv1.Resource{apikind.New("shop", &fairleadv1.ServiceSettings{})}
	if d := cmp.Diff(want, got, cmp.AllowUnexported(Service{}), cmpopts.EquateEmpty(), protocmp.Transform()); d != "" {
		t.Error(d)
	}
	warnings := []Problem{{Line: 3, Reason: Unauthenticated}}
	if d := cmp.Diff(warnings, problems, cmpopts.IgnoreFields(Problem{}, "Path", "Message")); d != "" {
		t.Error(d)
	}
}

func TestParse_ReportsProblemsByField(t *testing.T) {
	for _, c := range []struct {
		text       string
		reason     Reason
		pathSuffix string
	}{
		{"a: [", Invalid, ""},
		{"- a", Invalid, ""},
		{"&a [*a]", Invalid, ""},
		{minimal + "kind: Service", Invalid, ""},
		{minimal + "---\n" + minimal, Invalid, "metadata.name"},
		{minimal + "---\n{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy}", Unsupported, "kind"},
		{minimal + "---\n{apiVersion: v1, kind: Namespace}", NoEffect, "kind"},
		{minimal + "fairlead: {instances: -1}", Invalid, "instances"},
		{minimal + "fairlead: {drain: 30}", Invalid, "drain"},
		{minimal + "fairlead: {source: .}", Invalid, ""},
		{"{apiVersion: v1, kind: Secret, metadata: {name: s}, data: {k: '!'}}", Invalid, "data[k]"},
		{replace("serving.knative.dev/", ""), Unsupported, "apiVersion"},
		{minimal + "---\n{apiVersion: v1, kind: Service}", NoEffect, "kind"},
		{minimal + "---\n{apiVersion: v1, kind: PersistentVolumeClaim}", NoEffect, "kind"},
		{minimal + "---\n{apiVersion: serving.knative.dev/v1beta1, kind: DomainMapping}", NoEffect, "kind"},
		{replace("image: web", "image: us-docker.pkg.dev/p/web"), Unauthenticated, "metadata"},
		{inPod("serviceAccountName: a@p.iam.gserviceaccount.com"), Unauthenticated, "metadata"},
		{replace("image: web", "image: IMAGE_URL"), NeedsImage, "image"},
		{replace("image: web", "image: 'example.com:5000/PROJECT/web:1'"), NeedsImage, "image"},
		{replace("image: web", "image: example.com/Web"), NeedsImage, "image"},
		{annotated("networking.knative.dev/ingress-class: contour-internal"), Unsupported, "class]"},
		{annotated("networking.knative.dev/ingress.class: kourier.ingress.networking.knative.dev"), NoEffect, "class]"},
		{annotated("konghq.com/protocols: https"), Unsupported, "]"},
		{replace("/v1", "/v2"), Unsupported, "apiVersion"},
		{replace("name: web", ""), Invalid, "metadata.name"},
		{replace("{image: web}", ""), Invalid, "containers"},
		{replace("image: web", "image: $IMAGE"), Invalid, "image"},
		{replace("image: web", "command: [sh], securityContext: {runAsNonRoot: true}"), Unsupported, "securityContext"},
		{replace("template:", "traffic: [{latestRevision: true, revisionName: x}], template:"), Invalid, "traffic[0]"},
		{replace("template:", "traffic: [{percent: 90}], template:"), Invalid, "spec.traffic"},
		{replace("template: {", "template: {metadata: {name: web-00002}, "), Invalid, "template.metadata.name"},
		{inPod("runtimeClassName: gvisor"), Unsupported, "runtimeClassName"},
		{inPod("hostUsers: true"), NoEffect, "hostUsers"},
		{inPod("volumes: [{name: a, hostPath: {path: /b}}]"), Unsupported, "hostPath"},
		{mounting("csi: {driver: other}", ""), Unsupported, "driver"},
		{mounting(bucketWith("only-dir=../a"), ""), Invalid, "volumeMounts[0]"},
		{mounting(bucketWith("only_dir=a"), ""), Unsupported, "volumeMounts[0]"},
		{mounting(bucketWith("only-dir=a"), "subPath: b"), Unsupported, "subPath"},
		{mounting(bucketWith(""), "subPath: /etc"), Invalid, "volumeMounts[0]"},
		{mounting(bucketWith(""), ""), NeedsVolume, "volumeMounts[0]"},
		{mounting(bucketWith(""), "") + "\nfairlead: {instances: 2}", Invalid, ""},
		{mounting(bucketWith(""), "") + "\nfairlead: {instances: 2, sharedVolumes: [v]}", NeedsVolume, "volumeMounts[0]"},
		{minimal + "\nfairlead: {sharedVolumes: [v]}", Invalid, "sharedVolumes[0]"},
		{inContainer("readinessProbe: {httpGet: {host: localhost}}"), NoEffect, "httpGet.host"},
		{replace("image: web", "command: [web], ports: [{containerPort: 80}], readinessProbe: {tcpSocket: {port: 80}}"), NoEffect, "tcpSocket.port"},
		{inPod("timeoutSeconds: 5, responseStartTimeoutSeconds: 3"), NoEffect, ".timeoutSeconds"},
		{inPod("terminationGracePeriodSeconds: 0"), Differs, "terminationGracePeriodSeconds"},
		{inContainer("ports: [{name: h2c}]") + "\nfairlead: {protocol: http}", NoEffect, "name"},
		{annotated("run.googleapis.com/scalingMode: manual"), NoEffect, "annotations"},
		{annotated("run.googleapis.com/manualInstanceCount: 2") + "\nfairlead: {instances: 1}", NoEffect, "Count]"},
		{annotated("serving.knative.dev/progress-deadline: 5m") + "\nfairlead: {readyTimeout: 1m}", NoEffect, "deadline]"},
		{annotated("run.googleapis.com/sessionAffinity: sticky"), Invalid, "sessionAffinity]"},
		{mounting("configMap: {name: c}", ""), Differs, "volumeMounts[0]"},
		{inContainer("resources: {limits: {memory: 512m}}"), Invalid, "resources.limits.memory"},
		{inContainer("securityContext: {capabilities: {drop: [CHWON]}}"), Invalid, "drop"},
		{inPod("containerConcurrency: 0"), Differs, "containerConcurrency"},
		{inContainer("readynessProbe: {}"), UnknownField, "readynessProbe"},
		{inContainer("ports: [{}, {}]"), Invalid, "ports[1]"},
		{inContainer("ports: [{containerPort: 80}], env: [{name: PORT, value: 81}]"), Invalid, "env[0]"},
		{inContainer("envFrom: [{secretRef: {name: s}}], env: [{name: A, value: $(B)}]"), Unsupported, "value"},
		{inContainer("env: [{name: A, valueFrom: {fieldRef: {fieldPath: status.podIP}}}]"), Unsupported, "fieldPath"},
		{inContainer("resources: {limits: {memory: 1GB}}"), Invalid, "memory"},
		{inContainer("resources: {limits: {nvidia.com/gpu: 0.5}}"), Invalid, "gpu"},
		{inContainer("resources: {requests: {nvidia.com/gpu: 1}}"), Invalid, "gpu"},
		{inContainer("resources: {limits: {hugepages-2Mi: 1Gi}}"), Unsupported, "hugepages-2Mi"},
		{inPod("tolerations: [{key: a, operator: Exists, value: b}]"), Invalid, "tolerations"},
		{inPod("tolerations: [{key: a, effect: Never}]"), Unsupported, "effect"},
		{inContainer("livenessProbe: {httpGet: {port: 9090}}"), Unsupported, "httpGet.port"},
		{inContainer("livenessProbe: {httpGet: {}, grpc: {}}"), Invalid, "livenessProbe"},
		{inContainer("volumeMounts: [{name: a, mountPath: /a}]"), Invalid, "name"},
		{inContainer("securityContext: {seccompProfile: {type: Localhost}}"), Unsupported, "type"},
		{annotated("networking.knative.dev/visiblity: cluster-local"), UnknownField, "visiblity]"},
		{annotated("networking.knativ.dev/visibility: cluster-local"), UnknownField, "visibility]"},
		{annotated("networking.knative.dev/visibility: clusterlocal"), Unsupported, "visibility]"},
		{annotated("knative.dev/visibility: cluster-local"), Unsupported, "visibility]"},
		{annotated("run.googleapis.com/iap-enabled: true"), Unsupported, "enabled]"},
		{annotated("run.googleapis.com/invoker-iam-disabled: false"), Unsupported, "disabled]"},
		{annotated("haproxy.router.openshift.io/ip_whitelist: 10.0.0.1"), Unsupported, "whitelist]"},
		{annotated("fairlead.dev/visibility: cluster-local"), Unsupported, "]"},
		{annotated("networking.kserve.io/visibility: cluster-local"), Unsupported, "]"},
		{annotated("run.google.com/ingress: internal"), Unsupported, "]"},
		{annotated("konghq.com/plugins: key-auth"), Unsupported, "]"},
		{annotated("security.opendatahub.io/enable-auth: true"), Unsupported, "]"},
		{annotated("contour.networking.knative.dev/extension-service: a"), Unsupported, "]"},
		{annotated("fairlead.dev/instances: 2"), UnknownField, "]"},
		{annotated("example.com/public: false"), Unsupported, "]"},
		{annotated("example.com/mode: oauth2"), Unsupported, "]"},
		{annotated("visibility: team"), Unsupported, "]"},
		{annotated("example.com/mode: oauth2, networking.knative.dev/visibility: public"), NotEnforced, "mode]"},
		{"{apiVersion: fairlead.dev/v1, kind: Service, metadata: {name: a, labels: {networking.knative.dev/visibility: cluster-local}}}", Unsupported, "]"},
		{routeWith("{name: a, annotations: {konghq.com/plugins: key-auth}}", "{name: edge}"), Unsupported, "plugins]"},
		{routeWith("{name: a}", "{name: internal-gateway, sectionName: https}"), Unsupported, "parentRefs[0]"},
		{"{apiVersion: gateway.networking.k8s.io/v1, kind: Gateway, spec: {gatewayClassName: gke-l7-rilb}}", Unsupported, "spec"},
		{annotated("run.googleapis.com/novelty: x"), NoEffect, "novelty]"},
	} {
		f, problems := parseOne([]byte(c.text))
		i := slices.IndexFunc(problems, func(p Problem) bool { return p.Reason == c.reason && strings.HasSuffix(p.Path, c.pathSuffix) })
		if i < 0 || problems[i].IsError() != (f == nil) {
			t.Errorf("problems = %v, want %s at %q in:\n%s", problems, c.reason, c.pathSuffix, c.text)
		}
	}
}

func TestParse_RestrictionsApplyWhereverTheyAppear(t *testing.T) {
	for _, entry := range []string{
		"networking.knative.dev/visibility: cluster-local, run.googleapis.com/ingress: all",
		"serving.knative.dev/visibility: cluster-local",
		"run.googleapis.com/ingress: internal",
		"run.googleapis.com/ingress: internal-and-cloud-load-balancing",
		"run.googleapis.com/default-url-disabled: 'True'",
	} {
		for _, field := range []string{"labels: {" + entry + "}", "annotations: {" + entry + "}"} {
			for _, text := range []string{replace("name:", field+", name:"), replace("template: {", "template: {metadata: {"+field+"}, ")} {
				if mustParse(t, text).Services[0].Visibility != service.ClusterLocal {
					t.Errorf("the service is public:\n%s", text)
				}
			}
		}
	}
}

func TestParse_OnlyAStatementMakesAServicePublic(t *testing.T) {
	for entry, want := range map[string]service.Visibility{
		"team: a": service.Unstated,
		"networking.knative.dev/visibility: public":                                             service.Public,
		"run.googleapis.com/ingress: all":                                                       service.ClusterLocal,
		"run.googleapis.com/ingress: all, networking.knative.dev/visibility: public":            service.Public,
		"run.googleapis.com/invoker-iam-disabled: 'true'":                                       service.Unstated,
		"run.googleapis.com/invoker-iam-disabled: 'true', run.googleapis.com/ingress: internal": service.ClusterLocal,
	} {
		if got := mustParse(t, annotated(entry)).Services[0].Visibility; got != want {
			t.Errorf("%s: visibility = %q, want %q", entry, got, want)
		}
	}
}

func TestParse_HasNoNeedlessWarnings(t *testing.T) {
	for _, text := range []string{
		routeWith("{name: a, annotations: {team: a}}", "{name: internal-gateway, sectionName: internal}"),
		annotated("app: auth-service, example.com/author: ann"),
		replace("image: web", "image: gcr.io/knative-samples/helloworld-go"),
		replace("image: web", "image: 'Example.com:5000/web:RC1'"),
		replace("image: web", "image: 'web:RC1'"),
		inPod("containerConcurrency: '1', timeoutSeconds: '600'"),
		mounting("emptyDir: {}", "readOnly: true"),
		mounting("configMap: {name: c}", "") + "---\n{apiVersion: v1, kind: ConfigMap, metadata: {name: c}, data: {a: b}}",
	} {
		if _, problems := parseOne([]byte(text)); len(problems) > 0 {
			t.Errorf("problems = %v in:\n%s", problems, text)
		}
	}
}

func TestParse_SessionAffinity(t *testing.T) {
	for text, want := range map[string]bool{
		annotated("run.googleapis.com/sessionAffinity: 'true'"):  true,
		annotated("run.googleapis.com/sessionAffinity: 'false'"): false,
		minimal + "\nfairlead: {sessionAffinity: true}":          true,
	} {
		if got := mustParse(t, text).Services[0].template; got.SessionAffinity != want || len(got.Metadata.Annotations) > 0 {
			t.Errorf("%s gives %+v", text, got)
		}
	}
}

func TestParse_HostVolumes(t *testing.T) {
	for _, c := range []struct{ volume, options, want string }{
		{bucketWith("implicit-dirs, only-dir=/a/b/,ro"), "", "gs:b, path a/b, read-only"},
		{"nfs: {server: nas, path: /export/, readOnly: true}", "", "nas:/export, read-only"},
		{"persistentVolumeClaim: {claimName: data}", "subPath: a", "data, path a"},
		{"persistentVolumeClaim: {claimName: data}", "readOnly: true", "data, read-only"},
	} {
		got := mustParse(t, mounting(c.volume, c.options)).Services[0].template.Volumes
		if len(got) != 1 || got[0].Source() != c.want || got[0].Path != "/v" {
			t.Errorf("%s: volumes = %v, want %s", c.volume, got, c.want)
		}
	}
}

func TestParse_SeveralObjects(t *testing.T) {
	text := "# first\n---\n" + minimal + `--- # second
apiVersion: v1
kind: List
items:
  - &base {apiVersion: v1, kind: Secret, metadata: {name: db}, data: {a: eA==}}
  - {<<: *base, kind: ConfigMap}
---
`
	f := mustParse(t, strings.ReplaceAll(text, "\n", "\r\n"))
	want := map[string]Secret{
		"db":           {"default", workload.SecretValues{"a": []byte("x")}},
		"configmap.db": {"default", workload.SecretValues{"a": []byte("eA==")}},
	}
	if d := cmp.Diff(want, f.Secrets); d != "" || len(f.Services) != 1 {
		t.Errorf("%d services; secrets differ: %s", len(f.Services), d)
	}
}

// FuzzParse checks that every accepted service can be exported and applied again.
func FuzzParse(f *testing.F) {
	f.Add([]byte(minimal))
	f.Add(readFile(f, "testdata/cloud-run.yaml"))
	f.Fuzz(func(t *testing.T, text []byte) {
		file, _ := parseOne(text)
		if file == nil {
			return
		}
		for _, s := range file.Services {
			if req, err := s.Request(nil, testDigest, false); err == nil {
				deployed := requesttest.Stated(nil, req)
				deployed.Service = s.Name
				checkRoundTrip(t, deployed, deployed)
			}
		}
	})
}

func parseOne(text []byte) (*File, []Problem) {
	f, problems := ParseAll([][]byte{text}, func(int, *File) {})
	return f, problems[0]
}
