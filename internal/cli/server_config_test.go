package cli

import (
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"reflect"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/alecthomas/kong"

	"github.com/fairlead-platform/fairlead/internal/daemon/options"
)

func writeServerConfig(t *testing.T, content string) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), "role.yaml")
	if err := os.WriteFile(path, []byte(content), 0o600); err != nil {
		t.Fatal(err)
	}
	return path
}

// runUpWithConfig returns the options that `up` receives, which are zero if it did not run.
func runUpWithConfig(t *testing.T, content string, flags ...string) (o options.Up, code int, output string) {
	t.Helper()
	var out strings.Builder
	code = Run(t.Context(), Env{
		Args:   append([]string{"up", "--config", writeServerConfig(t, content)}, flags...),
		Stdout: &out, Stderr: &out, Getenv: func(string) string { return "" }, Roles: upRoles{opts: &o},
	})
	return o, code, out.String()
}

func TestServerConfig_ValuesAndPrecedence(t *testing.T) {
	t.Setenv("FAIRLEAD_STORE", "postgres://environment")
	t.Setenv("FAIRLEAD_DATA", "")
	o, code, output := runUpWithConfig(t, `
data: /srv/fairlead
store: postgres://file
gateway: ":80"
ops: file:1
region: 1e3
drain: 5s
isolate: true
keep-instances: true
max-upgrades: 7
zones: [a, b]
xds: [file:1]
tls-cert: a,b.pem
trusted-proxy: [10.0.0.0/8]
volume: {media: /srv/media}
`, "--ops", "flag:1", "--xds", "flag:2", "--keep-instances=false")
	got := []any{
		o.Data, o.Store, o.Gateway, o.Ops, string(o.Region), o.Drain, o.UIDs().First != 0, o.KeepInstances, o.Proxy.MaxUpgrades,
		o.Zones, o.XDS, o.TLSCerts, o.Proxy.TrustedProxies, o.Volumes, o.HostListen,
	}
	want := []any{
		"/srv/fairlead", "postgres://environment", ":80", "flag:1", "1e3", 5 * time.Second, true, false, 7,
		[]string{"a", "b"},
		[]string{"flag:2"},
		[]string{"a,b.pem"},
		[]netip.Prefix{netip.MustParsePrefix("10.0.0.0/8")},
		map[string]string{"media": "/srv/media"},
		"127.0.0.1:7702",
	}
	if code != ExitOK || !reflect.DeepEqual(got, want) {
		t.Errorf("exit code %d: %s\n got %v\nwant %v", code, output, got, want)
	}
}

func TestServerConfig_ErrorsNameTheLine(t *testing.T) {
	for _, line := range []string{
		"gatway: :80", "listen: :80", "config: other.yaml", "pprof: false", "drain: soon", "drain:", "log-level: loud",
		"isolate: maybe", "ops: [a, b]", "zones: [[a]]", "zones: {a: b}", "volume: [a]", "trusted-proxy: [nonsense]",
		"port-range: 9-1", "a: b: c", "---\ndrain: 1s", "\tdrain: 1s", "max-upgrades: 010", "max-artifacts: 10GB", "region: caf\xe9",
	} {
		o, code, output := runUpWithConfig(t, "pprof: true\n"+line+"\n", "--drain", "1s")
		if code != ExitInvalid || o.Data != "" || !strings.Contains(output, fmt.Sprintf("role.yaml:%d: ", 2+strings.Count(line, "\n"))) {
			t.Errorf("%q: exit code %d, want %d and the line: %s", line, code, ExitInvalid, output)
		}
	}
}

func TestServerConfig_PackagedFilesAreValid(t *testing.T) {
	example := regexp.MustCompile(`(?m)^#(\w)`)
	for _, role := range []string{"up", "control", "gateway", "host", "prober", "relay", "agent"} {
		content, err := os.ReadFile("../../deploy/packages/etc/" + role + ".yaml")
		if err != nil {
			t.Fatal(err)
		}
		for _, text := range []string{string(content), example.ReplaceAllString(string(content), "$1")} {
			args := []string{role, "--config", writeServerConfig(t, text)}
			if _, err := parse(kong.Must(&commands{}, onlyNamedCommand(args)), args); err != nil {
				t.Errorf("%s: %v", role, err)
			}
		}
	}
}

func TestClientOnlyBuild_RefusesServerCommands(t *testing.T) {
	for _, line := range []string{"up", "control", "gateway", "host", "prober", "relay", "agent", "cluster restore FILE"} {
		var out strings.Builder
		code := Run(t.Context(), Env{Args: strings.Fields(line), Stdout: &out, Stderr: &out, Getenv: func(string) string { return "" }})
		if code != ExitInvalid || !strings.Contains(out.String(), "only on Linux") {
			t.Errorf("%s: exit code %d: %s", line, code, &out)
		}
	}
}
