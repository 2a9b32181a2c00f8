//go:build slow && cloud

package e2e

import (
	"fmt"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/testutil/porttest"
	"github.com/fairlead-platform/fairlead/internal/testutil/tlstest"
)

func TestConsole_OIDCBehindAProxyInChromium(t *testing.T) {
	w, proxy := newFixture(t), porttest.Free(t)
	consoleURL := "https://" + strings.Replace(proxy, "127.0.0.1", "console.test", 1)
	w.up("--min-ready", "1s", "--console-url", consoleURL)

	cert, key := tlstest.Files(t, time.Hour, "console.test")
	caddy := exec.Command("caddy", "run", "--adapter", "caddyfile", "--config", "-")
	caddy.Env = []string{"XDG_DATA_HOME=" + t.TempDir(), "XDG_CONFIG_HOME=" + t.TempDir()}
	caddy.Stdin = strings.NewReader(fmt.Sprintf(`{
		admin off
		auto_https off
	}
	%s {
		bind 127.0.0.1
		tls %s %s
		reverse_proxy /console/* %s
	}`, consoleURL, cert, key, w.ops))
	w.startCommand(caddy).waitFor("serving initial configuration")

	provider := startOIDCProvider(w)
	w.must("set", "oidc-provider", "issuer="+provider.issuer, "clientId=fairlead", "caPem=@"+provider.caFile)
	w.must("set", "group/dev", "grants={role: deployer, services: [pay-*]}")
	w.browse("shared.js", map[string]any{
		"consoleURL": consoleURL, "issuer": provider.issuer, "laptopConfig": filepath.Join(t.TempDir(), "config.json"),
		"loginArgs": []string{"auth", "login", w.api, "--ca-file", filepath.Join(w.data, "ca.crt")},
	})
}
