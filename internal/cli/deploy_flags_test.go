package cli

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/alecthomas/kong"
	"github.com/google/go-cmp/cmp"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/deploy/manifest"
	"github.com/fairlead-platform/fairlead/internal/schema/templatepb"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
	"github.com/fairlead-platform/fairlead/internal/testutil/requesttest"
)

func TestDeployFlags_ChangeOnlyWhatIsGiven(t *testing.T) {
	t.Chdir(t.TempDir())
	if err := os.WriteFile("env", []byte("# comment\nexport A='x y'\nB=2\nPORT=80\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	digest := "sha256:" + strings.Repeat("a", 64)
	executable := workload.Template{Command: []string{"web"}, Artifact: digest, Env: map[string]string{"A": "1"}}
	source := workload.Template{Command: []string{"./run"}, Source: digest, Secrets: []workload.SecretRef{{Name: "db", Env: "S"}}}
	image := workload.Template{User: "1:2", Container: workload.Container{Image: "web", Digest: digest, Port: 80}}
	type changes = map[string]string // nil if the flags are invalid
	for _, c := range []struct {
		base  workload.Template
		flags string
		want  changes
	}{
		{executable, "-- sh", changes{"command": "sh", "artifact": ""}},
		{executable, "--env A- --env B=x=y", changes{"env A": "", "env B": "x=y"}},
		{executable, "--env B=3 --env-file env", changes{"env A": "x y", "env B": "3"}},
		{executable, "--secret A=db/url:2 --secret ./key=tls:latest", changes{"env A": "", "secret A": "db/url:2", "secret ./key": "tls"}},
		{executable, "--image web -- a", changes{"image": "web", "arguments": "a", "command": "", "artifact": ""}},
		{executable, "--source . -- ./absent", changes{"source": digest, "command": "./absent", "artifact": ""}},
		{source, "-- ./absent", changes{"command": "./absent"}},
		{source, "--secret S-", changes{"secret S": ""}},
		{source, "--env S=1", changes{"secret S": "", "env S": "1"}},
		{source, "--source= -- sh", changes{"source": "", "command": "sh"}},
		{image, "--image web", changes{"image digest": "(the tag is resolved again)"}},
		{image, "--entrypoint /bin/sh -- a", changes{"command": "/bin/sh", "arguments": "a"}},
		{image, "--source . -- sh", changes{"source": digest, "command": "sh", "image": "", "port": "", "user": ""}},
		{image, "--memory 0.5Gi --cpu 1.5 --protocol grpc", changes{"memory": "512Mi", "cpu": "1500m", "protocol": "grpc"}},
		{image, "--visibility public --label team- --host-name=", changes{"visibility": "", "label team": "", "host names": ""}},
		{
			image, "--startup-probe tcpSocket.port=80 --liveness-probe /up,periodSeconds=2",
			changes{"startup probe": "tcp", "liveness probe": "http /up, period 2s"},
		},
		{image, "--volume a:/a --volume b:/b --volume nas:/x:/a:ro --volume /b-", changes{"volume /a": "nas:/x, read-only"}},
		{image, "--volume a:/a", changes{"volume /a": "a", "handover": "exclusive (a volume allows one writer)"}},
		{image, "--volume a:/a:shared", changes{"volume /a": "a, shared"}},
		{image, "--volume /srv:/a", nil},
		{image, "--volume gs:b:/a:ro", changes{"volume /a": "gs:b, read-only"}},
		{source, "--volume a:data:ro --volume b:x --volume x-", changes{"volume data": "a, read-only"}},
		{source, "--secret-env a --secret-env b --secret-env a:2 --secret-env b-", changes{"secret *": "a:2"}},
		{source, "--secret-env A=b", nil},
		{source, "--volume a:ro", nil},
		{source, "--volume a:../b", nil},
		{source, "--volume a:a --volume b:a/b", nil},
		{executable, "--volume a:/a", nil},
		{executable, "--source .", nil},
		{executable, "--port 80", nil},
		{image, "--image web --source .", nil},
		{image, "--env A", nil},
		{image, "--env PORT=1", nil},
		{image, "--secret A=db:0", nil},
		{image, "--memory 1GB", nil},
		{image, "--liveness-probe grpc,tcpSocket", nil},
		{image, "--liveness-probe grpc.port=81", nil},
		{image, "--liveness-probe exec.command=true,exec.port=80", nil},
		{executable, "--readiness-probe httpGet.path=/up,httpGet.port=9000", nil},
		{image, "--liveness-probe /,period=1", nil},
	} {
		var cmd deployCmd
		if _, err := kong.Must(&cmd).Parse(strings.Fields("web " + c.flags)); err != nil {
			t.Fatal(err)
		}
		base := &fairleadv1.Service{
			Template: templatepb.TemplateProto(c.base), Instances: 2, HostNames: []string{"a.example"}, ClusterLocal: true,
			Labels: map[string]string{"team": "a"}, Annotations: map[string]string{"note": "b"},
		}
		uploaded := ""
		if strings.Contains(c.flags, "--source .") {
			uploaded = digest
		}
		req, _, err := cmd.buildRequest(base, uploaded)
		if err != nil {
			if c.want != nil || exitCode(err) != ExitInvalid {
				t.Errorf("%s: %v", c.flags, err)
			}
			continue
		}
		got := changes{}
		for _, d := range manifest.Diff(base, requesttest.Stated(base, req), true) {
			got[d.Field] = d.Desired
		}
		if d := cmp.Diff(c.want, got); d != "" {
			t.Errorf("%s: %s", c.flags, d)
		}
		if ctr := req.GetTemplate().GetContainer(); ctr.GetImage() != "" && (ctr.GetDigest() == "") != (cmd.Program.Image != nil) {
			t.Errorf("%s: image digest = %q, want it cleared only by --image", c.flags, ctr.GetDigest())
		}
	}
}

func TestDeployFlags_EnvFileKeepsQuotedDollarSigns(t *testing.T) {
	const value = "pa$SWORD:$(PORT)"
	file := filepath.Join(t.TempDir(), ".env")
	if err := os.WriteFile(file, []byte("A='"+value+"'\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	var got workload.Template
	if err := (environmentFlags{EnvFile: []string{file}}).apply(&got); err != nil || got.Env["A"] != value {
		t.Errorf("A = %q, %v; want %q", got.Env["A"], err, value)
	}
}

func TestDeploy_DoesNotDependOnTheRecordOfAServiceThatIsBeingDeleted(t *testing.T) {
	var cmd deployCmd
	if _, err := kong.Must(&cmd).Parse([]string{"web", "--image", "nginx"}); err != nil {
		t.Fatal(err)
	}
	req, _, err := cmd.buildRequest(&fairleadv1.Service{Generation: 7, Deleted: true}, "")
	if err != nil || req.GetExpectedGeneration() != 0 {
		t.Errorf("expected generation = %d, %v; want 0, which allows the deletion to finish first", req.GetExpectedGeneration(), err)
	}
}

// A Kubernetes runtime refuses a template that still lists uploads.
func TestSelectProgram_ForgetsThePartsOfARemovedSource(t *testing.T) {
	digest := "sha256:" + strings.Repeat("a", 64)
	for name, flags := range map[string]programFlags{"--image web": {Image: new("web")}, "--source=": {Source: new("")}} {
		template := workload.Template{Source: digest, SourceParts: []string{digest}}
		if err := flags.selectProgram(&template, ""); err != nil || len(template.Artifacts()) > 0 {
			t.Errorf("%s: artifacts = %v, error = %v; want none", name, template.Artifacts(), err)
		}
	}
}
