package e2e

import (
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

func TestCLI_RejectsInvalidInput(t *testing.T) {
	t.Parallel()
	w := newFixture(t)
	w.up()
	w.must("deploy", "hello", "--host-name", "shop.example.com", "--", testapp)
	usage := regexp.MustCompile(`"usage": (null|\{[^}]*\})`) // changes by itself
	services := func() string { return usage.ReplaceAllString(w.must("get", "-o", "json").stdout, "") }
	before := services()
	notExecutable := filepath.Join(t.TempDir(), "data.txt")
	if err := os.WriteFile(notExecutable, []byte("not a program"), 0o644); err != nil {
		t.Fatal(err)
	}
	for name, c := range map[string]struct {
		args []string
		code int
		want string
	}{
		"unknown service":                 {[]string{"status", "helo"}, 2, "hello"},
		"name is not a DNS label":         {[]string{"deploy", "Hello_World", "--", testapp}, 2, "DNS label"},
		"name too long":                   {[]string{"deploy", strings.Repeat("a", 64), "--", testapp}, 2, "long"},
		"host name in use":                {[]string{"deploy", "other", "--host-name", "shop.example.com", "--", testapp}, 2, "hello"},
		"invalid host name":               {[]string{"deploy", "other", "--host-name", "a b", "--", testapp}, 2, "host name"},
		"negative instance count":         {[]string{"scale", "hello", "--", "-1"}, 2, "invalid instance count"},
		"new service without a command":   {[]string{"deploy", "other"}, 2, "command"},
		"empty environment variable name": {[]string{"deploy", "hello", "--env", "=x"}, 2, "name is empty"},
		"missing file":                    {[]string{"deploy", "other", "--", "./does-not-exist"}, 2, "does-not-exist"},
		"file not executable":             {[]string{"deploy", "other", "--", notExecutable}, 2, "executable"},
		"unknown flag":                    {[]string{"deploy", "hello", "--instance", "2"}, 2, "--instance"},
		"unknown command":                 {[]string{"deplo", "hello"}, 2, "deplo"},
		"unknown role":                    {[]string{"token", "create", "--role", "king"}, 2, "host"},
		"unknown gateway":                 {[]string{"cluster", "gateways", "retire", "no-such-gateway"}, 2, "no-such-gateway"},
		"missing directory":               {[]string{"deploy", "hello", "--dir", "relative/path"}, 2, "relative/path"},
	} {
		t.Run(name, func(t *testing.T) {
			r := w.run(c.args...)
			if r.code != c.code || !strings.Contains(r.stderr, c.want) {
				t.Errorf("fairlead %s: exit %d, want %d and %q on standard error:\n%s", strings.Join(c.args, " "), r.code, c.code, c.want, r.all())
			}
		})
	}
	if after := services(); after != before {
		t.Errorf("invalid input changed the services:\n%s\n%s", before, after)
	}
}

func TestDeploy_MissingCommandFailsAtInstall(t *testing.T) {
	t.Parallel()
	w := newFixture(t)
	w.up()
	r := w.run("deploy", "hello", "--", "no-such-program-anywhere")
	if r.code != 1 || !strings.Contains(r.all(), "install") || !strings.Contains(r.all(), "no-such-program-anywhere") {
		t.Errorf("exit %d, want 1, naming the step and the command:\n%s", r.code, r.all())
	}
}

func TestUp_ReportsPortOrDataDirInUse(t *testing.T) {
	t.Parallel()
	w := newFixture(t)
	w.up()
	other := newFixture(t)
	if r := other.run("up", "--data", other.data, "--api", w.api, "--gateway", other.gateway, "--ops", other.ops, "--host-listen", other.hostListen); r.code != 2 || !strings.Contains(r.stderr, w.api) || !strings.Contains(r.stderr, "--api") {
		t.Errorf("exit %d, want 2, naming the port and the flag:\n%s", r.code, r.all())
	}
	if r := other.run("up", "--data", w.data, "--api", other.api, "--gateway", other.gateway, "--ops", other.ops, "--host-listen", other.hostListen); r.code != 2 || !strings.Contains(r.stderr, w.data) {
		t.Errorf("exit %d, want 2, naming the directory in use:\n%s", r.code, r.all())
	}
}

func TestDeploy_OneConcurrentWriterWins(t *testing.T) {
	t.Parallel()
	w := newFixture(t)
	w.up()
	w.must("deploy", "hello", "--", testapp)
	a := w.start("deploy", "hello", "--env", "WRITER=a")
	b := w.start("deploy", "hello", "--env", "WRITER=b")
	<-a.done
	<-b.done
	codes := [2]int{a.cmd.ProcessState.ExitCode(), b.cmd.ProcessState.ExitCode()}
	// The loser is either superseded (exit 1) or hits a write conflict (exit 2).
	if codes != [2]int{0, 1} && codes != [2]int{1, 0} && codes != [2]int{0, 2} && codes != [2]int{2, 0} {
		t.Errorf("exit codes = %v, want exactly one success:\n%s\n%s", codes, a.out, b.out)
	}
}
