package cli

import (
	"bytes"
	"context"
	"encoding/json"
	"io"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"sigs.k8s.io/yaml"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/daemon/options"
)

// run runs a CLI command against the fake server.
func (p *fakeServer) run(args ...string) (code int, stdout, stderr string) {
	var out, errs bytes.Buffer
	code = Run(context.Background(), Env{
		Args: append([]string{"--data", p.data}, args...), Stdout: &out, Stderr: &errs,
		Getenv: func(string) string { return "" }, Roles: noRoles{},
	})
	return code, out.String(), errs.String()
}

func startFakeServer(t *testing.T) *fakeServer {
	t.Helper()
	p, err := newFakeServer(t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := p.close(); err != nil {
			t.Error(err)
		}
	})
	return p
}

func (p *fakeServer) mustDo(t *testing.T, args ...string) {
	t.Helper()
	if err := p.do(args); err != nil {
		t.Fatal(err)
	}
}

func TestRun_VersionWithoutDashes(t *testing.T) {
	var out bytes.Buffer
	code := Run(t.Context(), Env{Args: []string{"version"}, Stdout: &out, Stderr: &out, Getenv: func(string) string { return "" }})
	if code != ExitOK || strings.TrimSpace(out.String()) != versionText() {
		t.Errorf("exit code %d: %s", code, &out)
	}
}

func TestRun_ExitCodes(t *testing.T) {
	p := startFakeServer(t)
	p.mustDo(t, "auto-deploy", "on")
	for _, c := range []struct {
		line string
		code int
	}{
		{"--help", ExitOK},
		{"--version", ExitOK},
		{"get", ExitOK},
		{"cluster info", ExitOK},
		{"get hosts", ExitOK},
		{"get gateways", ExitOK},
		{"token create --role host", ExitOK},
		{"deploy hello -- python3", ExitOK},
		{"deploy hello", ExitOK},
		{"get hello", ExitOK},
		{"status hello", ExitOK},
		{"rollout history hello", ExitOK},
		{"explain hello", ExitOK},
		{"events hello", ExitOK},
		{"instances hello", ExitOK},
		{"discovery history hello", ExitOK},
		{"get hello --settings", ExitOK},
		{"discovery flaps hello", ExitOK},
		{"discovery flaps helo", ExitInvalid},
		{"discovery diff", ExitOK},
		{"instances helo", ExitInvalid},
		{"discovery history helo", ExitInvalid},
		{"get helo --settings", ExitInvalid},
		{"set hello health=@/no/such/file", ExitInvalid},
		{"explain hello/01ABD", ExitInvalid},
		{"logs hello --instance 01ABC", ExitInvalid},
		{"scale hello 2", ExitOK},
		{"nothing", ExitInvalid},
		{"--output xml get", ExitInvalid},
		{"deploy", ExitInvalid},
		{"deploy hello python3", ExitInvalid},
		{"deploy Hello -- python3", ExitInvalid},
		{"deploy hello -- ./no-such-file", ExitInvalid},
		{"scale hello 10001", ExitInvalid},
		{"scale hello two", ExitInvalid},
		{"scale hello 4294967298", ExitInvalid}, // truncates to 2 in 32 bits
		{"deploy hello --instances 4294967298", ExitInvalid},
		{"events hello --limit 4294967298", ExitInvalid},
		{"scale helo 2", ExitInvalid},
		{"status helo", ExitInvalid},
		{"explain helo", ExitInvalid},
		{"rollout history helo", ExitInvalid},
		{"events helo", ExitInvalid},
		{"logs helo", ExitInvalid},
		{"delete helo", ExitInvalid},
		{"traffic hello LATEST=90", ExitInvalid},
		{"traffic hello LATEST", ExitInvalid},
		{"rollback hello --to hello-00009", ExitInvalid},
		{"abort hello", ExitInvalid},
		{"rollout resume hello", ExitInvalid},
		{"apply -f /no/such/file", ExitInvalid},
		{"diff -f /no/such/file", ExitInvalid},
		{"cluster gateways retire unknown", ExitInvalid},
		{"cluster hosts retire unknown", ExitInvalid},
		{"token create --role king", ExitInvalid},
		{"up --min-ready 0s", ExitInvalid},
		{"up --max-upgrades 0", ExitInvalid},
		{"up", ExitFailed}, // noRoles returns an error
		{"--api 127.0.0.1:1 get", ExitUnreachable},
		{"--api /no/such.sock deploy hello -- python3", ExitUnreachable},
	} {
		if code, _, stderr := p.run(strings.Fields(c.line)...); code != c.code {
			t.Errorf("fairlead %s: exit code %d, want %d: %s", c.line, code, c.code, stderr)
		}
	}
	p.mustDo(t, "auto-deploy", "off")
	p.mustDo(t, "fail-deploy", "hello")
	if code, _, _ := p.run("deploy", "hello", "--env", "A=b", "--wait", "100ms"); code != ExitFailed {
		t.Errorf("--wait timeout: exit code %d, want ExitFailed", code)
	}
	if code, _, _ := p.run("delete", "hello", "--no-wait"); code != ExitOK {
		t.Errorf("--no-wait: exit code %d, want ExitOK", code)
	}
}

func TestSourceDiff_FailsOnDifferenceOrLag(t *testing.T) {
	p := startFakeServer(t)
	if code, out, _ := p.run("discovery", "diff"); code != ExitOK || !strings.Contains(out, "No differences found") {
		t.Errorf("without a difference: exit code %d\n%s", code, out)
	}
	p.mustDo(t, "set-lag", "11s")
	if code, out, _ := p.run("discovery", "diff"); code != ExitFailed || !strings.Contains(out, "11.0 s") {
		t.Errorf("with an unreachable host: exit code %d\n%s", code, out)
	}
	p.mustDo(t, "set-lag", "1s")
	p.mustDo(t, "add-difference", "hello", "i1")
	for _, format := range []string{"table", "json"} {
		if code, out, _ := p.run("discovery", "diff", "-o", format); code != ExitFailed || !strings.Contains(out, "unconfirmed") {
			t.Errorf("with a difference: exit code %d\n%s", code, out)
		}
	}
}

func TestContractTest_FailsOnRegression(t *testing.T) {
	p := startFakeServer(t)
	p.mustDo(t, "auto-deploy", "on")
	if code, _, stderr := p.run("deploy", "hello", "--", "python3"); code != ExitOK {
		t.Fatal(stderr)
	}
	file := filepath.Join(t.TempDir(), "contract.yaml")
	for _, c := range []struct {
		contract string
		code     int
		want     string
	}{
		{"{}", ExitOK, "No regressions"},
		{"errorRateThreshold: 0.09\ndegradedThreshold: 0.09\nrecoveryThreshold: 0.05", ExitFailed, "i1        no                    failing-requests"},
		{"failureCodes: {http: [5xx]}", ExitInconclusive, "Inconclusive: the change to failureCodes"},
		{"outlierMargin: 0.01", ExitFailed, "rejected as unsafe: outlierMargin is 0.01"},
		{"wrose: 0.1", ExitInvalid, ""},
	} {
		if err := os.WriteFile(file, []byte(c.contract), 0o600); err != nil {
			t.Fatal(err)
		}
		code, out, stderr := p.run("discovery", "test", "hello", "-f", file)
		if code != c.code || !strings.Contains(out, c.want) {
			t.Errorf("%s: exit code %d, want %d\n%s%s", c.contract, code, c.code, out, stderr)
		}
		if code, _, _ := p.run("discovery", "test", "hello", "-f", file, "-o", "json"); code != c.code {
			t.Errorf("%s as JSON: exit code %d", c.contract, code)
		}
	}
	if code, _, _ := p.run("discovery", "test", "hello", "-f", file, "--since", "200h"); code != ExitInvalid {
		t.Errorf("--since beyond retention: exit code %d, want ExitInvalid", code)
	}
}

func TestContractSet_ErrorsNameTheField(t *testing.T) {
	p := startFakeServer(t)
	if code, _, stderr := p.run("deploy", "hello", "--no-wait", "--", "python3"); code != ExitOK {
		t.Fatal(stderr)
	}
	file := filepath.Join(t.TempDir(), "contract.yaml")
	for contract, want := range map[string]string{
		"failureCodes: {http: []}":   "health.failureCodes.http: is empty",
		"failureCodes: {grpc: []}":   "health.failureCodes.grpc: is empty",
		"failure_codes: {grpc: []}":  "did you mean failureCodes?",
		"failureCodes: [500]":        "health.failureCodes: must be a mapping",
		"failureCodes: {http: 500}":  "health.failureCodes.http: must be a list",
		"failureCodes: {grpc: [14]}": "failureCodes.grpc",
		"latency: false":             "health.latency: must be a mapping",
		`latency: {ratio: "NaN"}`:    "health.latency.ratio: must be a number",
		`latency: {ratio: [1]}`:      "health.latency.ratio: must be a number",
	} {
		if err := os.WriteFile(file, []byte(contract), 0o600); err != nil {
			t.Fatal(err)
		}
		if code, _, stderr := p.run("set", "hello", "health=@"+file); code != ExitInvalid || !strings.Contains(stderr, want) {
			t.Errorf("%s: exit code %d, want %d and %q\n%s", contract, code, ExitInvalid, want, stderr)
		}
	}
}

func TestContractTest_InconclusiveWithoutEvidence(t *testing.T) {
	p := startFakeServer(t)
	p.mustDo(t, "auto-deploy", "on")
	if code, _, stderr := p.run("deploy", "hello", "--", "python3"); code != ExitOK {
		t.Fatal(stderr)
	}
	safe, regressing := filepath.Join(t.TempDir(), "mild.yaml"), filepath.Join(t.TempDir(), "wrong.yaml")
	for file, contract := range map[string]string{safe: "{}", regressing: "errorRateThreshold: 0.09\ndegradedThreshold: 0.09\nrecoveryThreshold: 0.05"} {
		if err := os.WriteFile(file, []byte(contract), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	const insufficient = "Not enough health data: in the 601 s window"
	for _, c := range []struct {
		lost, args     string
		code           int
		want, unwanted string
	}{
		{"300", "-f " + safe, ExitOK, "No regressions", insufficient},
		{"301", "-f " + safe, ExitInconclusive, insufficient, "No regressions"},
		{"301", "-o json -f " + safe, ExitInconclusive, `"inconclusive": "in the 601 s`, ""},
		{"601", "-f " + safe + " --allow-partial", ExitOK, insufficient, "Inconclusive"},
		{"601", "-f " + regressing, ExitFailed, "Regressions found", "Inconclusive"}, // a regression is conclusive
	} {
		p.mustDo(t, "lose-evidence", c.lost)
		code, out, stderr := p.run(append([]string{"discovery", "test", "hello"}, strings.Fields(c.args)...)...)
		if code != c.code || !strings.Contains(out, c.want) || c.unwanted != "" && strings.Contains(out, c.unwanted) {
			t.Errorf("%s lost, %s: exit code %d, want %d\n%s%s", c.lost, c.args, code, c.code, out, stderr)
		}
	}
}

func TestDeploy_WarnsAboutShortWait(t *testing.T) {
	p := startFakeServer(t)
	p.mustDo(t, "auto-deploy", "on")
	for _, c := range []struct {
		flags  string
		warned bool
	}{
		{"--wait 59s", true},
		{"--wait 1m --env A=1", false},
		{"--env A=2 --no-wait", false},
		{"--wait 59s --env A=3 --ready-timeout 10s", false},
		{"--wait 59s --env A=4 --ready-timeout 2m", true},
		{"--env A=5 --ready-timeout 10m", false},
	} {
		args := append(append([]string{"deploy", "hello"}, strings.Fields(c.flags)...), "--", "python3")
		code, _, stderr := p.run(args...)
		if warned := strings.Contains(stderr, "is shorter than the ready timeout"); code != ExitOK || warned != c.warned {
			t.Errorf("%s: exit code %d, stderr %q", c.flags, code, stderr)
		}
	}
}

func TestRun_InputErrorsHaveHints(t *testing.T) {
	p := startFakeServer(t)
	p.mustDo(t, "auto-deploy", "on")
	if code, _, stderr := p.run("deploy", "hello", "--", "python3"); code != ExitOK {
		t.Fatal(stderr)
	}
	for _, line := range []string{
		"nothing", "deploy hello python3", "deploy Hello -- python3", "deploy hello -- ./no-such-file", "scale hello 10001", "status helo",
		"traffic hello LATEST=90", "traffic hello LATEST", "rollback hello --to hello-00009",
		"cluster gateways retire unknown", "cluster hosts retire nobody", "token create --role king", "deploy other",
	} {
		_, _, stderr := p.run(strings.Fields(line)...)
		if lines := strings.Split(strings.TrimSpace(stderr), "\n"); len(lines) < 2 || !strings.HasPrefix(lines[0], "fairlead: ") {
			t.Errorf("fairlead %s: stderr = %q, want an error and a hint", line, stderr)
		}
	}
}

// sortedKeys returns the keys of a decoded object, or of the first element of a list.
func sortedKeys(v any) []string {
	switch v := v.(type) {
	case map[string]any:
		return slices.Sorted(maps.Keys(v))
	case []any:
		if len(v) > 0 {
			return sortedKeys(v[0])
		}
	}
	return nil
}

// wantKeys checks the top-level keys of a command's JSON and YAML output.
func (p *fakeServer) wantKeys(t *testing.T, line, keys string) {
	t.Helper()
	for _, format := range []string{"json", "yaml"} {
		code, out, stderr := p.run(append([]string{"-o", format}, strings.Fields(line)...)...)
		if strings.HasPrefix(line, "get hello") && format == "yaml" {
			keys = "apiVersion fairlead kind metadata spec" // a manifest
		}
		var v any
		err := yaml.Unmarshal([]byte(out), &v)
		if format == "json" {
			err = json.Unmarshal([]byte(out), &v)
		}
		if got := strings.Join(sortedKeys(v), " "); code != ExitOK || err != nil || got != keys {
			t.Errorf("fairlead %s -o %s: code %d %v %s, keys\n%s, want\n%s", line, format, code, err, stderr, got, keys)
		}
	}
}

func TestOutput_KeysAreStable(t *testing.T) {
	p := startFakeServer(t)
	p.mustDo(t, "auto-deploy", "on")
	clusterCommands := [][2]string{
		{"cluster info", "alerts epoch gatewayUrl guarantee incarnation leading region store version"},
		{"get hosts", "hosts notes"},
		{"discovery diff", "differences observing sources"},
		{"get gateways", "gateways"},
		{"get", "age services"},
	}
	for _, r := range clusterCommands {
		p.wantKeys(t, r[0], r[1])
	}
	p.mustDo(t, "add-gateway", "gw")
	const resultKeys = "access hint lastLines outcome reason reasonCode retryAt revision rollout serving step traffic url"
	for _, r := range append([][2]string{
		{"deploy hello --env A=1 -- python3", resultKeys}, // the second run is a no-op
		{"get hello", "annotations autoscaling clusterLocal deleted dependsOn generation hostNames instances labels paused previousAutoscaling restartGeneration service strategy template traffic updatedAt updatedBy"},
		{"status hello", "access alerts autoscaling certificates deleting denied deployment desiredTraffic failedRelease generation health hostNames instances kind missingCredits namedBy notes observedGeneration paused pinned queue regions revisions rollout routes scaling service sourceTraffic stops subscribers traffic url usage view warm warmUntil"},
		{"rollout history hello", "changes revisions"},
		{"explain hello", "callees calleesHidden callers callersHidden health sections service summary"},
		{"events hello", "events"},
		{"discovery routes hello", "callers omitted plan routers routes service stops unreachableRelays view"},
		{"instances hello", "guards health instances observing omitted routes service sourceTraffic templateRollout traffic zones"},
		{"discovery history hello", "incompleteReason policies transitions"},
		{"get hello --settings", "managed name problems service serviceStatus set state updatedAt updatedBy version"},
		{"discovery flaps hello", "changes observing quarantines service"},
		{"rollback hello --to hello-00001 --dry-run", "generation reason reasonCode renewedSecrets revision warm warnings"},
	}, clusterCommands...) {
		p.wantKeys(t, r[0], r[1])
	}
}

// upRoles records the options passed to Up.
type upRoles struct {
	noRoles
	opts *options.Up
}

func (r upRoles) Up(_ context.Context, o options.Up) error {
	*r.opts = o
	return nil
}

func TestUp_DataDirIsAbsolute(t *testing.T) {
	t.Chdir(t.TempDir())
	cwd, err := os.Getwd()
	if err != nil {
		t.Fatal(err)
	}
	var opts options.Up
	env := Env{Args: []string{"--data", "rel/data", "up"}, Stdout: io.Discard, Stderr: io.Discard, Getenv: func(string) string { return "" }, Roles: upRoles{opts: &opts}}
	if code := Run(context.Background(), env); code != ExitOK || opts.Data != filepath.Join(cwd, "rel/data") {
		t.Errorf("exit code %d, data directory %q; want an absolute path", code, opts.Data)
	}
}

func TestDial_StoppedControlPlaneIsNotSubstituted(t *testing.T) {
	stopped := &fakeServer{data: t.TempDir()}
	if err := os.WriteFile(filepath.Join(stopped.data, options.AddressFile), []byte("127.0.0.1:1\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	if code, _, stderr := stopped.run("get"); code == ExitOK || strings.Contains(stderr, DefaultAPI) {
		t.Errorf("exit %d: %s", code, stderr)
	}
}

func TestQueuePublish_DataIsTheGlobalFlag(t *testing.T) {
	_, _, stderr := (&fakeServer{data: t.TempDir()}).run("queue", "publish", "mail", "--data", "elsewhere", "--payload", "1")
	if !strings.Contains(stderr, "elsewhere") {
		t.Errorf("the directory was not used: %s", stderr)
	}
}

func TestAutoscalingFlags_KeepTargetsFromBeforeAFixedCount(t *testing.T) {
	base := &pb.Service{Instances: 3, PreviousAutoscaling: &pb.Autoscaling{MinInstances: 8, MaxInstances: 9, TargetConcurrency: 7}}
	if a := (autoscalingFlags{MaxInstances: new(4)}).apply(base); a.GetTargetConcurrency() != 7 || a.GetMinInstances() != 0 {
		t.Errorf("settings = %v", a)
	}
}

func TestStatus_OmitsWhatIsRepeatedOrOutdated(t *testing.T) {
	var out bytes.Buffer
	printStatus(newPrinter(Env{Stdout: &out, Getenv: func(string) string { return "" }}, "table"), &pb.GetStatusResponse{
		Traffic: []*pb.TrafficShare{{Revision: "web-00001", Percent: 100}}, View: "7f/1/1",
		Rollout:     &pb.Rollout{Revision: "web-00002", Phase: "Complete", Message: "web-00002 is deployed."},
		Subscribers: []*pb.ViewSubscriber{{Subscriber: "a", NackReason: "no instances"}, {Subscriber: "b", NackReason: "no instances"}},
	})
	if text := out.String(); strings.Count(text, "no instances") != 1 || strings.Contains(text, "web-00002") {
		t.Errorf("status:\n%s", text)
	}
}

func TestDiff_WarnsOfWhatApplyWouldRefuse(t *testing.T) {
	p, dir := startFakeServer(t), t.TempDir()
	file := filepath.Join(dir, "db.yaml")
	if err := os.WriteFile(file, []byte("{apiVersion: fairlead.dev/v1, kind: Service, metadata: {name: db}, fairlead: {policy: {owner: a}}}"), 0o600); err != nil {
		t.Fatal(err)
	}
	if code, _, stderr := p.run("apply", "-f", dir, "--set", "s"); code != ExitOK {
		t.Fatal(stderr)
	}
	if err := os.Remove(file); err != nil {
		t.Fatal(err)
	}
	if code, _, stderr := p.run("diff", "-f", dir, "--set", "s", "--prune"); code != ExitFailed || !strings.Contains(stderr, "without --yes") {
		t.Errorf("diff exited with %d: %s", code, stderr)
	}
}
