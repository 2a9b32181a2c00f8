package e2e

import (
	"bytes"
	"compress/gzip"
	"crypto/tls"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/base/credential"
	"github.com/fairlead-platform/fairlead/internal/testutil/porttest"
)

// callAPI posts JSON to the TLS API, and returns the status and the response.
func (w *fixture) callAPI(cfg *tls.Config, method string, body []byte, header ...string) (int, string) {
	w.t.Helper()
	req, err := http.NewRequestWithContext(w.t.Context(), http.MethodPost, "https://"+w.api+"/fairlead.v1."+method, bytes.NewReader(body))
	if err != nil {
		w.t.Fatal(err)
	}
	req.Header.Set("Content-Type", "application/json")
	for i := 0; i < len(header); i += 2 {
		req.Header.Set(header[i], header[i+1])
	}
	// After "Connection: close", a server that refuses a request resets the connection instead of
	// reading the body, and the reset can overtake the response.
	transport := &http.Transport{TLSClientConfig: cfg}
	defer transport.CloseIdleConnections()
	resp, err := transport.RoundTrip(req)
	if err != nil {
		w.t.Fatal(err)
	}
	defer resp.Body.Close()
	text, _ := io.ReadAll(resp.Body)
	return resp.StatusCode, string(text)
}

func TestAccess_ScopedDeployer(t *testing.T) {
	t.Parallel()
	w := newFixture(t)
	w.up("--min-ready", "100ms")
	w.must("auth", "add-user", "pay", "--role", "deployer", "--service", "pay-*", "--domain", "pay.example.com")
	token := strings.TrimSpace(w.must("auth", "add-user", "dev", "--role", "deployer", "--service", "dev-*", "--quiet").stdout)
	for want, args := range map[string][]string{
		"reserved for services":           {"--host-name", "payments", "--", testapp},
		"reserved for service payments":   {"--host-name", "payments.fairlead.internal", "--", testapp},
		"host name www.pay.example.com":   {"--host-name", "www.pay.example.com", "--", testapp},
		"loopback registry " + w.ops:      {"--image", w.ops + "/x"},
		"loopback registry localhost:1":   {"--image", "localhost:1/x@sha256:" + strings.Repeat("0", 64)},
		"0.0.0.0 is a loopback, link-loc": {"--image", strings.Replace(w.ops, "127.0.0.1", "0.0.0.0", 1) + "/x"},
	} {
		cmd := exec.Command(fairlead, append([]string{"deploy", "dev-x"}, args...)...)
		cmd.Env = append(w.env(), "FAIRLEAD_DATA=", "FAIRLEAD_API=https://"+w.api, "FAIRLEAD_TOKEN="+token)
		if out, _ := cmd.CombinedOutput(); cmd.ProcessState.ExitCode() != 2 || !strings.Contains(string(out), want) {
			t.Errorf("deploy %v: exit code %d, want 2 and %q:\n%s", args, cmd.ProcessState.ExitCode(), want, out)
		}
	}
	cmd := exec.Command(fairlead, "apply", "-f", "-", "--dry-run")
	cmd.Env = append(w.env(), "FAIRLEAD_DATA=", "FAIRLEAD_API=https://"+w.api, "FAIRLEAD_TOKEN="+token)
	cmd.Stdin = strings.NewReader(`{apiVersion: serving.knative.dev/v1, kind: Service, metadata: {name: dev-x}, fairlead: {hostNames: [www.pay.example.com]},
  spec: {template: {spec: {containers: [{image: registry.example.com/x}]}}}}`)
	if out, _ := cmd.CombinedOutput(); !strings.Contains(string(out), "do not have the permission to apply") {
		t.Errorf("a dry run that would be refused printed:\n%s", out)
	}

	var bomb bytes.Buffer
	zip := gzip.NewWriter(&bomb)
	_, _ = zip.Write(bytes.Repeat([]byte(" "), 8<<20))
	_ = zip.Close()
	code, text := w.callAPI(&tls.Config{InsecureSkipVerify: true}, "ServiceAPIService/Deploy", bomb.Bytes(),
		"Authorization", "Bearer "+token, "Content-Encoding", "gzip")
	if code != http.StatusBadRequest || !strings.Contains(text, "RequestCompressed") {
		t.Errorf("compressed request: %d %s", code, text)
	}

	address := porttest.Free(t)
	w.start("discovery", "register", "dev-y", "--address", strings.Replace(address, "127.0.0.1", "localhost", 1))
	eventually(t, "the instance has the address that answered the challenge", func() bool {
		return strings.Contains(w.run("resolve", "dev-y").stdout, address)
	})
}

func TestAccess_OwnershipEndsWithTheService(t *testing.T) {
	t.Parallel()
	w := newFixture(t)
	w.up("--min-ready", "100ms")
	token := strings.TrimSpace(w.must("auth", "add-user", "ann", "--role", "deployer", "--owner", "search", "--quiet").stdout)
	policy := filepath.Join(t.TempDir(), "policy.yaml")
	if err := os.WriteFile(policy, []byte("owner: search\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	mayUse := func(name string) bool {
		cmd := exec.Command(fairlead, "set", "queue/"+name)
		cmd.Env = append(w.env(), "FAIRLEAD_DATA=", "FAIRLEAD_API=https://"+w.api, "FAIRLEAD_TOKEN="+token)
		out, _ := cmd.CombinedOutput()
		return !strings.Contains(string(out), "does not have the permission")
	}
	for name, commands := range map[string][2][]string{
		"deployed": {{"deploy", "deployed", "--", "sh", "-c", "echo first-tenant; exec " + testapp}, {"delete", "deployed"}},
		"static":   {{"set", "static", "endpoints=127.0.0.1:1"}, {"delete", "static"}},
	} {
		w.must(commands[0]...)
		eventually(t, "the policy is set", func() bool { return w.run("set", name, "policy=@"+policy).code == 0 })
		before := mayUse(name)
		w.must(commands[1]...)
		if after := mayUse(name); !before || after {
			t.Errorf("%s: the owner has access before the deletion: %v, and after: %v", name, before, after)
		}
	}
	registration := w.start("discovery", "register", "registered", "--address", porttest.Free(t))
	eventually(t, "the policy is set", func() bool { return w.run("set", "registered", "policy=@"+policy).code == 0 })
	_ = registration.cmd.Process.Signal(os.Interrupt)
	eventually(t, "the service is deleted once it has no instances", func() bool {
		return w.must("get", "registered", "--settings").stdout != "" && w.run("delete", "registered").code == 0
	})
	if mayUse("registered") {
		t.Error("the owner of a deleted registered service has access")
	}

	w.must("set", "public", "endpoints=127.0.0.1:1")
	w.must("expose", "public")
	w.must("delete", "public")
	w.must("set", "public", "endpoints=127.0.0.1:2")
	if out := w.must("get", "public", "-o", "yaml").stdout; strings.Contains(out, "exposure") {
		t.Errorf("the exposure of the deleted service passed to its successor:\n%s", out)
	}

	w.must("deploy", "deployed", "--", testapp)
	if out := w.must("logs", "deployed").stdout; strings.Contains(out, "first-tenant") {
		t.Errorf("the logs of the deleted service passed to its successor:\n%s", out)
	}
}

func TestAccess_DeletedServiceKeyStopsWorking(t *testing.T) {
	t.Parallel()
	w := newFixture(t)
	w.up("--min-ready", "100ms")
	// copyKey deploys the service, and returns a client with a copy of its key.
	copyKey := func() *tls.Config {
		w.must("deploy", "web", "--", testapp)
		_, env, _ := w.get("web", "/env")
		_, dir, _ := strings.Cut(env, "FAIRLEAD_IDENTITY=")
		dir, _, _ = strings.Cut(dir, "\n")
		eventually(t, "the instance has a certificate", func() bool {
			_, err := os.Stat(filepath.Join(dir, credential.FileCert))
			return err == nil
		})
		cert, err := tls.LoadX509KeyPair(filepath.Join(dir, credential.FileCert), filepath.Join(dir, credential.FileKey))
		if err != nil {
			t.Fatal(err)
		}
		return &tls.Config{InsecureSkipVerify: true, Certificates: []tls.Certificate{cert}}
	}
	resolve := func(cfg *tls.Config) (int, string) {
		return w.callAPI(cfg, "ResolveService/Resolve", []byte(`{"service": "web"}`))
	}
	old := copyKey()
	if code, text := resolve(old); code != http.StatusOK {
		t.Fatalf("before the deletion: %d %s", code, text)
	}
	if code, text := w.callAPI(old, "IdentityService/Renew", []byte(`{}`)); code != http.StatusForbidden {
		t.Errorf("renewal by the service: %d %s", code, text)
	}
	w.must("delete", "web")
	successor := copyKey()
	eventually(t, "the old key is revoked", func() bool {
		_, text := resolve(old)
		return strings.Contains(text, "IdentityRevoked")
	})
	if code, text := resolve(successor); code != http.StatusOK {
		t.Errorf("the new service: %d %s", code, text)
	}
}
