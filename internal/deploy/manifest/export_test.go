package manifest

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"pgregory.net/rapid"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/safetext"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/deploy/workloadpb"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/templatepb"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
	"github.com/fairlead-platform/fairlead/internal/testutil/requesttest"
	"github.com/fairlead-platform/fairlead/view"
)

var testDigest = "sha256:" + strings.Repeat("a", 64)

// checkRoundTrip checks that exporting shown, and applying the result over deployed, changes nothing.
func checkRoundTrip(t rapid.TB, shown, deployed *fairleadv1.Service) {
	var text strings.Builder
	if err := Export(&text, shown, nil); err != nil {
		t.Fatal(err)
	}
	if safetext.Lines(text.String()) != text.String() {
		t.Fatalf("the manifest has unsafe characters: %q", &text)
	}
	req, err := mustParse(t, text.String()).Services[0].Request(&fairleadv1.GetServiceResponse{Service: deployed}, "", false)
	if err != nil {
		t.Fatal(err)
	}
	if diffs := Diff(deployed, requesttest.Stated(deployed, req), true); len(diffs) > 0 || !proto.Equal(req.GetTemplate(), deployed.GetTemplate()) {
		t.Fatalf("applying this changes %q:\n%s", diffs, &text)
	}
}

func oneOf[T any](t *rapid.T, values ...T) T { return rapid.SampledFrom(values).Draw(t, "choice") }

func drawText(t *rapid.T) string {
	awkward := rapid.SampledFrom([]string{"null", "~", "true", "no", "010", "1e3", "<<", "2026-01-01", "$(A)", "$$(PORT)", "a\u202e", "\\\u009b"})
	text := rapid.OneOf(rapid.String(), rapid.StringMatching(`[$()A \t\n#:'"-]*`), awkward).Draw(t, "text")
	return strings.ReplaceAll(text, "\x00", "")
}

func drawDuration(t *rapid.T) time.Duration {
	return oneOf(t, 0, time.Duration(rapid.Int64Range(1e9, int64(24*time.Hour)).Draw(t, "duration")))
}

func drawProbe(t *rapid.T) fleet.Probe {
	return oneOf(t, fleet.Probe{}, fleet.Probe{Type: fleet.ProbeTCP},
		fleet.Probe{Type: fleet.ProbeHTTP, Path: oneOf(t, "", "/up"), Headers: map[string]string{"Host": "a"}, Period: drawDuration(t)},
		fleet.Probe{Type: fleet.ProbeGRPC, GRPCService: oneOf(t, "", "s"), Timeout: drawDuration(t), FailureThreshold: 2},
		fleet.Probe{Type: fleet.ProbeExec, Command: []string{"sh", drawText(t)}, InitialDelay: drawDuration(t), SuccessThreshold: 1})
}

func drawTemplate(t *rapid.T) workload.Template {
	flag := func() bool { return oneOf(t, false, true) }
	out := oneOf(t,
		workload.Template{Command: []string{"server", drawText(t)}, Artifact: oneOf(t, "", testDigest)},
		workload.Template{Command: []string{"./run.sh"}, Source: testDigest},
		workload.Template{Command: oneOf(t, nil, []string{"/bin/sh"}), Dir: "/app", Container: workload.Container{
			Image: "web:1", Digest: testDigest, PullSecret: oneOf(t, "", "login"), Args: []string{drawText(t)},
			Port: oneOf(t, 0, 80), EmptyDirs: []string{"/b", "/a"}, ReadOnlyRoot: flag(), RunAsNonRoot: flag(),
			DropCapabilities: oneOf(t, nil, []string{"ALL"}),
			ReadOnlyDirs:     []string{"/keys"}, ShmBytes: 1 << 30,
		}, Volumes: []workload.VolumeMount{{Name: "nas:/a", Path: "/v", SubPath: oneOf(t, "", "x/y"), ReadOnly: flag()}, {Name: "b", Path: "/w", Shared: true}}})
	out.Metadata = oneOf(t, workload.Metadata{}, workload.Metadata{
		Name: "web-blue", Labels: map[string]string{"a": "1"}, Annotations: map[string]string{autoscaling + "window": "7s"},
	})
	out.Env = map[string]string{"A": drawText(t), "b.c": drawText(t)}
	out.User, out.Group, out.Handover = oneOf(t, "", "0"), oneOf(t, "", "g"), oneOf(t, "", workload.HandoverExclusive)
	out.Protocol, out.Concurrency, out.Idempotent = oneOf(t, "", view.HTTP, view.GRPC), oneOf(t, 0, 5), flag()
	out.SessionAffinity = flag()
	out.RequestTimeout, out.Drain, out.GracePeriod = drawDuration(t), drawDuration(t), drawDuration(t)/100
	out.ReadyTimeout = drawDuration(t)
	out.Probes = workload.Probes{Startup: drawProbe(t), Readiness: drawProbe(t), Liveness: drawProbe(t)}
	out.Resources = oneOf(t, workload.Resources{}, workload.Resources{
		MemoryBytes: rapid.Int64Range(1<<30, 1<<40).Draw(t, "memory"), MemoryRequestBytes: 1000,
		MilliCPU: rapid.Int64Range(0, 1e6).Draw(t, "cpu"), MaxProcesses: 50,
	})
	if out.IsContainer() && flag() {
		out.Runtime, out.Container.ImageUser, out.Container.ExposedPort = "prod-1", "101", 80
		out.Kubernetes = workload.KubernetesSettings{
			Namespace: "shop", ServiceAccount: "web", ExtendedResources: map[string]int64{"nvidia.com/gpu": 2},
			Tolerations: []workload.Toleration{{Key: "a", Operator: "Equal", Value: "b", Effect: "NoSchedule"}, {Operator: "Exists"}},
		}
	}
	for _, i := range rapid.Permutation([]int{0, 1, 2}).Draw(t, "order") {
		ref := oneOf(t, workload.SecretRef{AllKeys: true}, workload.SecretRef{Key: oneOf(t, "", "k", "latest", "2")})
		ref.Name, ref.Version, ref.ResolvedVersion, ref.Optional = "db", oneOf(t, 0, 4), 4, flag()
		switch {
		case flag():
			ref.Env = fmt.Sprint("S", i)
		case out.IsContainer():
			ref.Path = fmt.Sprint("/keys/", i)
		default:
			ref.Path = fmt.Sprint("./", i)
		}
		out.Secrets = append(out.Secrets, ref)
	}
	return out
}

func TestExport_RoundTrip(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		deployed := &fairleadv1.Service{
			Service: "web", Template: templatepb.TemplateProto(drawTemplate(t)), Instances: oneOf[int32](t, 0, 1, 3),
			HostNames: oneOf(t, nil, []string{"*.example.com"}), ClusterLocal: oneOf(t, false, true),
			Labels:      oneOf(t, nil, map[string]string{namespaceLabel: "prod", "empty": ""}),
			Annotations: map[string]string{"note": drawText(t)},
			Traffic:     oneOf(t, nil, []*fairleadv1.TrafficTarget{{Revision: "web-00001", Percent: 100, Tag: "old"}, {}}),
		}
		deployed.Autoscaling = workloadpb.AutoscalingProto(oneOf(t,
			service.Autoscaling{}, service.Autoscaling{Max: 5}, service.Autoscaling{Min: 3, Max: 9, TargetConcurrency: 7, IdleTimeout: time.Hour}))
		tmpl := templatepb.TemplateFromProto(deployed.GetTemplate())
		if tmpl.SingleWriter() {
			deployed.Instances, deployed.Autoscaling = 1, nil
		}
		if !tmpl.Exclusive() && tmpl.Group == "" {
			deployed.Strategy = workloadpb.StrategyProto(oneOf(t, service.Strategy{},
				service.Strategy{SlowStart: true, MaxSurge: oneOf[service.Surge](t, "2", "25%"), AutoRollback: new(false)},
				service.Strategy{
					Canary: []int{5, 50}, PauseAt: []int{50}, StepDuration: time.Minute, StepTimeout: time.Hour,
					MinRequests: 7, OnInconclusive: service.InconclusiveRollback,
				}))
		}
		checkRoundTrip(t, deployed, deployed)
		redacted := proto.CloneOf(deployed)
		redacted.Template.Env["A"] = Redacted
		checkRoundTrip(t, redacted, deployed)
	})
}

func TestDiff_ShowsThatTheTagIsResolvedAgain(t *testing.T) {
	s := mustParse(t, minimal).Services[0]
	deployed := s.Template("")
	deployed.Container.Digest = "sha256:" + strings.Repeat("a", 64)
	base := &fairleadv1.Service{Template: templatepb.TemplateProto(deployed), Instances: 1}
	for text, want := range map[string]bool{minimal: false, inContainer("args: [a]"): true} {
		req, err := mustParse(t, text).Services[0].Request(&fairleadv1.GetServiceResponse{Service: base}, "", false)
		diffs := Diff(base, requesttest.Stated(base, req), false)
		if err != nil || slices.ContainsFunc(diffs, func(d Difference) bool { return d.Field == "image digest" }) != want {
			t.Errorf("differences = %v, %v for:\n%s", diffs, err, text)
		}
	}
}

func TestDiff_CoversEveryTemplateField(t *testing.T) {
	for seed := range 15 {
		base := &fairleadv1.Service{Template: templatepb.TemplateProto(rapid.Custom(drawTemplate).Example(seed)), Instances: 1}
		req := &fairleadv1.DeployRequest{Template: proto.CloneOf(base.GetTemplate())}
		var clearEach func(protoreflect.Message)
		clearEach = func(m protoreflect.Message) {
			for f, v := range proto.Clone(m.Interface()).ProtoReflect().Range {
				m.Clear(f)
				same := f.Name() != "digest" && // Equivalent ignores it
					templatepb.TemplateFromProto(req.GetTemplate()).Equivalent(templatepb.TemplateFromProto(base.GetTemplate()))
				if diffs := Diff(base, requesttest.Stated(base, req), false); same != (len(diffs) == 0) {
					t.Fatalf("after clearing %s, the differences are %v", f.FullName(), diffs)
				}
				m.Set(f, v)
				if f.Message() != nil && f.IsList() {
					clearEach(v.List().Get(0).Message())
				} else if f.Message() != nil && !f.IsMap() {
					clearEach(v.Message())
				}
			}
		}
		clearEach(req.GetTemplate().ProtoReflect())
	}
}
