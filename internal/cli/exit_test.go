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

	"github.com/fairlead-platform/fairlead/internal/daemon/options"
)

// run runs one command line.
func (p *plane) run(args ...string) (code int, stdout, stderr string) {
	var out, errs bytes.Buffer
	code = Run(context.Background(), Env{
		Args: append([]string{"--data", p.data}, args...), Stdout: &out, Stderr: &errs,
		Getenv: func(string) string { return "" }, Roles: noRoles{},
	})
	return code, out.String(), errs.String()
}

func newPlaneFor(t *testing.T) *plane {
	t.Helper()
	p, err := newPlane(t.TempDir())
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

func (p *plane) must(t *testing.T, args ...string) {
	t.Helper()
	if err := p.do(args); err != nil {
		t.Fatal(err)
	}
}

func TestTheExitCodeSaysWhetherItWasDoneFailedRefusedOrUnreachable(t *testing.T) {
	p := newPlaneFor(t)
	p.must(t, "automatic", "on")
	for _, c := range []struct {
		line string
		code int
	}{
		{"--help", ExitOK},
		{"--version", ExitOK},
		{"version", ExitOK},
		{"get", ExitOK},
		{"cluster info", ExitOK},
		{"hosts", ExitOK},
		{"gateways", ExitOK},
		{"token create --role host", ExitOK},
		{"deploy hello -- python3", ExitOK},
		{"deploy hello", ExitOK},
		{"get hello", ExitOK},
		{"status hello", ExitOK},
		{"rollout history hello", ExitOK},
		{"explain hello", ExitOK},
		{"events hello", ExitOK},
		{"instances hello", ExitOK},
		{"health history hello", ExitOK},
		{"contract get hello", ExitOK},
		{"health flaps hello", ExitOK},
		{"health flaps helo", ExitInvalid},
		{"source diff", ExitOK},
		{"instances helo", ExitInvalid},
		{"health history helo", ExitInvalid},
		{"contract get helo", ExitInvalid},
		{"contract set hello -f /no/such/file", ExitInvalid},
		{"explain hello/01ABD", ExitInvalid},
		{"logs hello --instance 01ABC", ExitOK},
		{"scale hello 2", ExitOK},
		{"nothing", ExitInvalid},
		{"--output xml get", ExitInvalid},
		{"deploy", ExitInvalid},
		{"deploy hello python3", ExitInvalid},
		{"deploy Hello -- python3", ExitInvalid},
		{"deploy hello -- ./no-such-file", ExitInvalid},
		{"scale hello 0", ExitInvalid},
		{"scale hello two", ExitInvalid},
		{"scale hello 4294967298", ExitInvalid}, // which 32 bits hold as 2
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
		{"gateways retire nobody", ExitInvalid},
		{"hosts retire nobody", ExitInvalid},
		{"token create --role king", ExitInvalid},
		{"up", ExitFailed}, // of a role that ends with an error
		{"--api 127.0.0.1:1 get", ExitUnreachable},
		{"--api /no/such.sock deploy hello -- python3", ExitUnreachable},
	} {
		if code, _, stderr := p.run(strings.Fields(c.line)...); code != c.code {
			t.Errorf("fairlead %s: exit code %d, documented is %d; it says %s", c.line, code, c.code, stderr)
		}
	}
	p.must(t, "automatic", "off")
	p.must(t, "fails", "hello")
	if code, _, _ := p.run("deploy", "hello", "--env", "A=b", "--wait", "100ms"); code != ExitFailed {
		t.Errorf("a wait that is over: exit code %d", code)
	}
	if code, _, _ := p.run("delete", "hello", "--no-wait"); code != ExitOK {
		t.Errorf("a change that is not waited for: exit code %d", code)
	}
}

func TestADifferenceOrALagIsAnExitCode(t *testing.T) {
	p := newPlaneFor(t)
	if code, out, _ := p.run("source", "diff"); code != ExitOK || !strings.Contains(out, "no row differs") {
		t.Errorf("without a difference: exit code %d\n%s", code, out)
	}
	p.must(t, "lags", "11s")
	if code, out, _ := p.run("source", "diff"); code != ExitFailed || !strings.Contains(out, "11.0 s") {
		t.Errorf("a host that does not answer: exit code %d\n%s", code, out)
	}
	p.must(t, "lags", "1s")
	p.must(t, "differs", "hello", "i1")
	for _, form := range []string{"table", "json"} {
		if code, out, _ := p.run("source", "diff", "-o", form); code != ExitFailed || !strings.Contains(out, "unconfirmed") {
			t.Errorf("with a difference: exit code %d\n%s", code, out)
		}
	}
}

func TestACondemnedContractIsAnExitCode(t *testing.T) {
	p := newPlaneFor(t)
	p.must(t, "automatic", "on")
	if code, _, stderr := p.run("deploy", "hello", "--", "python3"); code != ExitOK {
		t.Fatal(stderr)
	}
	file := filepath.Join(t.TempDir(), "contract.yaml")
	for _, c := range []struct {
		contract string
		code     int
		says     string
	}{
		{"{}", ExitOK, "would not have tripped"},
		{"errorRateThreshold: 0.09\ndegradedThreshold: 0.09\nrecoveryThreshold: 0.05", ExitFailed, "i1        not       failing-requests"},
		{"outlierMargin: 0.01", ExitFailed, "it would be refused: outlierMargin is 10"},
		{"wrose: 0.1", ExitInvalid, ""},
	} {
		if err := os.WriteFile(file, []byte(c.contract), 0o600); err != nil {
			t.Fatal(err)
		}
		code, out, stderr := p.run("contract", "test", "hello", "-f", file)
		if code != c.code || !strings.Contains(out, c.says) {
			t.Errorf("%s: exit code %d, want %d\n%s%s", c.contract, code, c.code, out, stderr)
		}
		if code, _, _ := p.run("contract", "test", "hello", "-f", file, "-o", "json"); code != c.code {
			t.Errorf("%s as JSON: exit code %d", c.contract, code)
		}
	}
	if code, _, _ := p.run("contract", "test", "hello", "-f", file, "--since", "200h"); code != ExitInvalid {
		t.Errorf("a window that nothing is kept of: exit code %d", code)
	}
}

func TestAContractTestOverEvidenceMostOfWhichIsLostDoesNotPassUnlessThatIsAccepted(t *testing.T) {
	p := newPlaneFor(t)
	p.must(t, "automatic", "on")
	if code, _, stderr := p.run("deploy", "hello", "--", "python3"); code != ExitOK {
		t.Fatal(stderr)
	}
	mild, wrong := filepath.Join(t.TempDir(), "mild.yaml"), filepath.Join(t.TempDir(), "wrong.yaml")
	for file, contract := range map[string]string{mild: "{}", wrong: "errorRateThreshold: 0.09\ndegradedThreshold: 0.09\nrecoveryThreshold: 0.05"} {
		if err := os.WriteFile(file, []byte(contract), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	const little = "too little was replayed: of the 601 s of the window the evidence of"
	for _, c := range []struct {
		lost, args string
		code       int
		says, not  string
	}{
		{"300", "-f " + mild, ExitOK, "would not have tripped", little},
		{"301", "-f " + mild, ExitInconclusive, little, "would not have tripped"},
		{"301", "-o json -f " + mild, ExitInconclusive, `"inconclusive": "of the 601 s`, ""},
		{"601", "-f " + mild + " --allow-partial", ExitOK, little, "it is not known"},
		{"601", "-f " + wrong, ExitFailed, "condemned", "it is not known"}, // what it would have done, it would have
	} {
		p.must(t, "loses", c.lost)
		code, out, stderr := p.run(append([]string{"contract", "test", "hello"}, strings.Fields(c.args)...)...)
		if code != c.code || !strings.Contains(out, c.says) || c.not != "" && strings.Contains(out, c.not) {
			t.Errorf("%s lost, %s: exit code %d, want %d\n%s%s", c.lost, c.args, code, c.code, out, stderr)
		}
	}
}

func TestAWaitThatIsShorterThanAnAttemptIsSaid(t *testing.T) {
	p := newPlaneFor(t)
	p.must(t, "automatic", "on")
	for _, c := range []struct {
		flags string
		said  bool
	}{
		{"--wait 59s", true},
		{"--wait 1m --env A=1", false},
		{"--wait 59s --env A=2 --no-wait", false},
		{"--wait 59s --env A=3 --ready-timeout 10s", false},
		{"--wait 59s --env A=4 --ready-timeout 2m", true},
	} {
		args := append(append([]string{"deploy", "hello"}, strings.Fields(c.flags)...), "--", "python3")
		code, _, stderr := p.run(args...)
		if said := strings.Contains(stderr, "is shorter than an attempt may take"); code != ExitOK || said != c.said {
			t.Errorf("%s: exit code %d, it says %q", c.flags, code, stderr)
		}
	}
}

func TestWhatIsRefusedSaysWhatToDo(t *testing.T) {
	p := newPlaneFor(t)
	p.must(t, "automatic", "on")
	if code, _, stderr := p.run("deploy", "hello", "--", "python3"); code != ExitOK {
		t.Fatal(stderr)
	}
	for _, line := range []string{
		"nothing", "deploy hello python3", "deploy Hello -- python3", "deploy hello -- ./no-such-file", "scale hello 0", "status helo",
		"traffic hello LATEST=90", "traffic hello LATEST", "rollback hello --to hello-00009",
		"gateways retire nobody", "hosts retire nobody", "token create --role king", "deploy other",
	} {
		_, _, stderr := p.run(strings.Fields(line)...)
		if said := strings.Split(strings.TrimSpace(stderr), "\n"); len(said) < 2 || !strings.HasPrefix(said[0], "fairlead: ") {
			t.Errorf("fairlead %s: it says no more than %q", line, stderr)
		}
	}
}

// keysOf are the keys of an answer, of the first of a list's elements too.
func keysOf(v any) []string {
	switch v := v.(type) {
	case map[string]any:
		return slices.Sorted(maps.Keys(v))
	case []any:
		if len(v) > 0 {
			return keysOf(v[0])
		}
	}
	return nil
}

// answersWith checks the keys of what a command writes for programs.
func (p *plane) answersWith(t *testing.T, line, keys string) {
	t.Helper()
	for _, form := range []string{"json", "yaml"} {
		code, out, stderr := p.run(append([]string{"-o", form}, strings.Fields(line)...)...)
		var v any
		err := yaml.Unmarshal([]byte(out), &v)
		if form == "json" {
			err = json.Unmarshal([]byte(out), &v)
		}
		if got := strings.Join(keysOf(v), " "); code != ExitOK || err != nil || got != keys {
			t.Errorf("fairlead %s -o %s: code %d %v %s, keys\n%s, expected\n%s", line, form, code, err, stderr, got, keys)
		}
	}
}

func TestEveryReadingCommandHasTheSameKeysEmptyOrFullInJSONAndYAML(t *testing.T) {
	p := newPlaneFor(t)
	p.must(t, "automatic", "on")
	installation := [][2]string{
		{"version", "go platform version"},
		{"cluster info", "alerts epoch gatewayUrl guarantee incarnation leading store version"},
		{"hosts", "hosts notes"},
		{"source diff", "differences observing sources"},
		{"gateways", "gateways"},
		{"get", "services"},
	}
	for _, r := range installation {
		p.answersWith(t, r[0], r[1])
	}
	p.must(t, "gateway", "gw")
	const ended = "hint lastLines outcome reason reasonCode retryAt revision serving step traffic url"
	for _, r := range append([][2]string{
		{"deploy hello --env A=1 -- python3", ended}, // changes, and changes nothing the second time
		{"get hello", "deleted generation hostNames instances paused restartGeneration service template traffic updatedAt updatedBy"},
		{"status hello", "alerts deleting denied deployment desiredTraffic failedRelease generation health hostNames instances missingCredits notes observedGeneration paused pinned revisions routes service stops subscribers traffic url view warm warmUntil"},
		{"rollout history hello", "revisions"},
		{"explain hello", "health sections service summary"},
		{"events hello", "events"},
		{"clients routes hello", "callers omitted plan routers routes service stops unreachableRelays view"},
		{"instances hello", "guards health instances observing service"},
		{"health history hello", "incompleteReason policies transitions"},
		{"contract get hello", "contract declared service"},
		{"health flaps hello", "changes observing quarantines service"},
		{"rollback hello --to hello-00001 --dry-run", "generation reason reasonCode revision warm"},
	}, installation...) {
		p.answersWith(t, r[0], r[1])
	}
}

// upRoles keeps what `up` was asked for.
type upRoles struct {
	noRoles
	asked *options.Up
}

func (r upRoles) Up(_ context.Context, o options.Up) error {
	*r.asked = o
	return nil
}

func TestADataFolderIsTheSameFromEveryFolder(t *testing.T) {
	t.Chdir(t.TempDir())
	here, err := os.Getwd()
	if err != nil {
		t.Fatal(err)
	}
	var asked options.Up
	env := Env{Args: []string{"--data", "rel/data", "up"}, Stdout: io.Discard, Stderr: io.Discard, Getenv: func(string) string { return "" }, Roles: upRoles{asked: &asked}}
	if code := Run(context.Background(), env); code != ExitOK || asked.Data != filepath.Join(here, "rel/data") {
		t.Errorf("code %d, the data folder is %q, not an absolute path", code, asked.Data)
	}
}
