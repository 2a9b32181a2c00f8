//go:build cloud

package e2e

import (
	"crypto/x509"
	"encoding/pem"
	"html"
	"io"
	"net/http"
	"net/http/cookiejar"
	"net/http/httptest"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/testutil/porttest"
)

// oidcProvider is npm's oidc-provider, served over TLS.
type oidcProvider struct {
	*process
	issuer, caFile string
	transport      http.RoundTripper
}

func startOIDCProvider(w *fixture) *oidcProvider {
	server := httptest.NewTLSServer(nil) // for its certificate
	server.Close()
	key, err := x509.MarshalPKCS8PrivateKey(server.TLS.Certificates[0].PrivateKey)
	if err != nil {
		w.t.Fatal(err)
	}
	dir, address := w.t.TempDir(), porttest.Free(w.t)
	for name, block := range map[string]*pem.Block{"cert": {Type: "CERTIFICATE", Bytes: server.Certificate().Raw}, "key": {Type: "PRIVATE KEY", Bytes: key}} {
		if err := os.WriteFile(filepath.Join(dir, name), pem.EncodeToMemory(block), 0o600); err != nil {
			w.t.Fatal(err)
		}
	}
	p := &oidcProvider{issuer: "https://" + address, caFile: filepath.Join(dir, "cert"), transport: server.Client().Transport}
	_, port, _ := strings.Cut(address, ":")
	p.process = w.startCommand(exec.Command("oidc-node", "testdata/oidc/provider.cjs", port, p.caFile, filepath.Join(dir, "key")))
	p.waitFor("provider is up")
	return p
}

var (
	formPattern   = regexp.MustCompile(`(?s)<form[^>]*action="([^"]+)".*?</form>`)
	hiddenPattern = regexp.MustCompile(`<input type="hidden" name="([^"]+)" value="([^"]*)"`)
)

// browse opens the URL that a login command prints, and submits every form as the named user.
func (p *oidcProvider) browse(login *process, user string) {
	t := login.t
	t.Helper()
	jar, _ := cookiejar.New(nil)
	browser := &http.Client{Transport: p.transport, Jar: jar}
	defer browser.CloseIdleConnections()
	resp, err := browser.Get(strings.TrimSpace(login.waitFor(p.issuer)))
	for range 10 {
		if err != nil {
			t.Fatal(err)
		}
		page, _ := io.ReadAll(resp.Body)
		resp.Body.Close()
		if resp.StatusCode != http.StatusOK {
			t.Fatalf("%s: %s\n%s", resp.Request.URL, resp.Status, page)
		}
		form := formPattern.FindStringSubmatch(string(page))
		if form == nil {
			return
		}
		values := url.Values{"login": {user}, "password": {"any"}}
		for _, field := range hiddenPattern.FindAllStringSubmatch(form[0], -1) {
			values.Set(field[1], html.UnescapeString(field[2]))
		}
		action, _ := resp.Request.URL.Parse(html.UnescapeString(form[1]))
		resp, err = browser.PostForm(action.String(), values)
	}
	t.Fatal("the provider keeps showing forms")
}

func TestOIDC_LoginWithRealProvider(t *testing.T) {
	t.Parallel()
	w := newFixture(t)
	w.up()
	provider := startOIDCProvider(w)
	set := w.must("set", "oidc-provider", "issuer="+provider.issuer, "clientId=fairlead", "caPem=@"+provider.caFile)
	_, printed, _ := strings.Cut(set.stdout, ": fairlead ")
	printed, _, _ = strings.Cut(printed, "\n")
	loginArgs := strings.Fields(printed)
	w.must("set", "group/dev", "grants={role: deployer, services: [pay-*]}")
	w.must("set", "group/unverified", "grants={role: admin}")
	login := func(s workstation, user string, args ...string) *process {
		p := s.start("", args...)
		provider.browse(p, user)
		return p
	}

	laptop, server := newWorkstation(w), newWorkstation(w)
	laptop.expect(3, "--ca-fingerprint", "auth", "login", "https://"+w.api)
	expectExit(login(laptop, "sales", loginArgs...), 2, "has no role")
	expectExit(login(laptop, "unverified", loginArgs...), 2, "has not verified")
	expectExit(login(laptop, "dev", loginArgs...), 0, "as oidc:dev@example.com (deployer for pay-*)")
	expectExit(login(server, "dev", "auth", "login", w.api, "--device", "--ca-file", filepath.Join(w.data, "ca.crt")), 0, "as oidc:dev@example.com")

	laptop.expect(0, "Logged out", "auth", "logout")
	if list := w.must("auth", "token", "list").stdout; strings.Count(list, " revoked ") != 1 || strings.Count(list, " active ") != 1 {
		t.Errorf("want one revoked and one active session:\n%s", list)
	}
	expectExit(login(laptop, "dev", "auth", "login"), 0, "Logged in") // the context has the address and the CA

	provider.kill()
	laptop.expect(0, "pay-api", "deploy", "pay-api", "--", testapp)
	logs := server.start("", "logs", "-f", "pay-api")
	logs.waitFor("==>")
	w.must("set", "group/dev", "grants={role: viewer}")
	expectExit(logs, 2, "have changed")
	laptop.expect(2, "services.deploy", "restart", "pay-api")

	records := w.must("cluster", "audit", "list").stdout
	for _, want := range []string{`oidc:dev@example.com .* Login .*ok`, `oidc:sales@example.com .* Login .*NoGrants`, `Login .*EmailUnverified`, `oidc:dev@example.com .* Logout`} {
		if !regexp.MustCompile(want).MatchString(records) {
			t.Errorf("no audit record matches %q:\n%s", want, records)
		}
	}
}
