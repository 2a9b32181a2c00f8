//go:build slow

package e2e

import (
	"encoding/xml"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/testutil/porttest"
	"github.com/fairlead-platform/fairlead/internal/testutil/tlstest"
)

// Go's HTTP/2 server deviates from h2spec in a few cases, so the gateway is compared with Caddy, which
// uses the same server.
func TestH2spec(t *testing.T) {
	w, secure, caddyPlain, caddySecure := newFixture(t), porttest.Free(t), porttest.Free(t), porttest.Free(t)
	cert, key := tlstest.Files(t, time.Hour, "localhost")
	w.up("--https", secure, "--no-https-redirect", "--tls-cert", cert, "--tls-key", key, "--min-ready", "100ms")
	w.must("deploy", "localhost", "--", testapp) // gateways route a service's bare name

	backend := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		io.WriteString(w, "a response of several bytes")
	}))
	defer backend.Close()
	routes := fmt.Sprintf(`"automatic_https": {"disable": true},
		"routes": [{"handle": [{"handler": "reverse_proxy", "upstreams": [{"dial": %q}]}]}]`, backend.Listener.Addr())
	caddy := exec.Command("caddy", "run", "--config", "-")
	caddy.Env = []string{"XDG_DATA_HOME=" + t.TempDir(), "XDG_CONFIG_HOME=" + t.TempDir()}
	caddy.Stdin = strings.NewReader(fmt.Sprintf(`{"admin": {"disabled": true}, "apps": {
		"tls": {"certificates": {"load_files": [{"certificate": %q, "key": %q}]}},
		"http": {"servers": {
			"plain": {"listen": [%q], "protocols": ["h1", "h2c"], %s},
			"secure": {"listen": [%q], "protocols": ["h1", "h2"], "tls_connection_policies": [{}], %s}}}}}`,
		cert, key, caddyPlain, routes, caddySecure, routes))
	w.startCommand(caddy).waitFor("serving initial configuration")

	for _, tt := range []struct {
		name, gateway, caddy string
		flags                []string
	}{
		{"h2c", w.gateway, caddyPlain, nil},
		{"TLS", secure, caddySecure, []string{"--tls", "--insecure"}},
	} {
		failed, total := h2spec(t, tt.gateway, tt.flags)
		baseline, _ := h2spec(t, tt.caddy, tt.flags)
		t.Logf("%s: of %d cases, the gateway fails %d and Caddy %d", tt.name, total, len(failed), len(baseline))
		for name, section := range failed {
			// Some cases race with the response, so only a repeatable failure counts.
			regressed := baseline[name] == ""
			for i := 0; regressed && i < 5; i++ {
				again, _ := h2spec(t, tt.gateway, append(tt.flags, section))
				regressed = again[name] != ""
			}
			if regressed {
				t.Errorf("%s: only the gateway fails %s", tt.name, name)
			}
		}
	}
}

// h2spec returns the section of each case that the server at addr fails, and the number of cases.
func h2spec(t *testing.T, addr string, args []string) (failed map[string]string, total int) {
	_, port, _ := net.SplitHostPort(addr)
	file := filepath.Join(t.TempDir(), "report.xml")
	args = append([]string{"--host", "localhost", "--port", port, "--junit-report", file}, args...)
	out, runErr := exec.CommandContext(t.Context(), "h2spec", args...).CombinedOutput()
	var report struct {
		Cases []struct {
			Section string  `xml:"package,attr"`
			Name    string  `xml:"classname,attr"`
			Failure *string `xml:"failure"`
			Error   *string `xml:"error"`
		} `xml:"testsuite>testcase"`
	}
	data, _ := os.ReadFile(file)
	if err := xml.Unmarshal(data, &report); err != nil || len(report.Cases) == 0 {
		t.Fatalf("h2spec wrote no report: %v\n%s", errors.Join(runErr, err), out)
	}
	failed = map[string]string{}
	for _, c := range report.Cases {
		if c.Failure != nil || c.Error != nil {
			failed[c.Section+": "+c.Name] = c.Section
		}
	}
	return failed, len(report.Cases)
}
