package e2e

import (
	"context"
	"crypto/tls"
	"net"
	"net/http"
	"os"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/testutil/porttest"
	"github.com/fairlead-platform/fairlead/internal/testutil/tlstest"
)

func TestHTTPS_CertificateFiles(t *testing.T) {
	t.Parallel()
	w, addr := newFixture(t), porttest.Free(t)
	cert, key := tlstest.Files(t, time.Hour, "shop.localhost")
	for flags, want := range map[string]string{
		"--https " + addr:                          "--tls-cert",
		"--proxy-protocol":                         "--trusted-proxy",
		"--https " + addr + " --acme-email nobody": "nobody",
		"--https " + addr + " --tls-cert " + key + " --tls-key " + cert: key,
	} {
		r := w.run(strings.Fields("up " + flags)...)
		if files, _ := os.ReadDir(w.data); r.code == 0 || !strings.Contains(r.stderr, want) || len(files) > 0 {
			t.Errorf("up %s: exit %d, created %v; want an error about %s:\n%s", flags, r.code, files, want, r.all())
		}
	}

	w.up("--min-ready", "100ms", "--https", addr, "--tls-cert", cert, "--tls-key", key)
	url := "https://" + strings.Replace(addr, "127.0.0.1", "shop.localhost", 1) + "/"
	if out := w.must("deploy", "shop", "--", testapp).stdout; !strings.Contains(out, url) {
		t.Errorf("deploy did not print %s:\n%s", url, out)
	}
	if err := os.Truncate(cert, 100); err != nil {
		t.Fatal(err)
	}
	w.awaitReason("status", "shop", "CertificateReloadFailed")
	w.awaitReason("explain", "shop", "CertificateExpiring")
	w.wantHTTP2(addr, "shop.localhost")
}

func TestHTTPS_RedirectsToThePortOfALoadBalancer(t *testing.T) {
	t.Parallel()
	w := newFixture(t)
	cert, key := tlstest.Files(t, time.Hour, "shop.example.test")
	w.up("--min-ready", "100ms", "--https", porttest.Free(t), "--https-port", "443", "--https-redirect=true", "--tls-cert", cert, "--tls-key", key)
	const url = "https://shop.example.test/"
	if out := w.must("deploy", "shop", "--host-name", "shop.example.test", "--", testapp).stdout; !strings.Contains(out, url) {
		t.Errorf("deploy did not print %s:\n%s", url, out)
	}

	request, _ := http.NewRequest(http.MethodGet, "http://"+w.gateway, nil)
	request.Host = "shop.example.test"
	response, err := http.DefaultTransport.RoundTrip(request)
	if err != nil {
		t.Fatal(err)
	}
	defer response.Body.Close()
	if got := response.Header.Get("Location"); got != url {
		t.Errorf("plain HTTP got %s with the location %q, want %s", response.Status, got, url)
	}
}

func TestHTTPS_TagWithoutACertificateAsksForNoPassword(t *testing.T) {
	t.Parallel()
	w := newFixture(t)
	cert, key := tlstest.Files(t, time.Hour, "shop.example.test")
	w.up("--min-ready", "100ms", "--https", porttest.Free(t), "--tls-cert", cert, "--tls-key", key)
	w.must("deploy", "shop", "--host-name", "shop.example.test", "--tag", "pr1", "--", testapp)
	w.must("apply", "-f", writeProgram(t, "route.yaml", `apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: admin}
spec:
  hostnames: [shop.example.test]
  protection: {basicAuth: [{user: ann, password: plumtree}]}
  rules: [{matches: [{path: {value: /admin}}], backendRefs: [{name: shop}]}]
`))
	for path, want := range map[string]int{"/": http.StatusOK, "/admin": http.StatusForbidden} {
		request, _ := http.NewRequest(http.MethodGet, "http://"+w.gateway+path, nil)
		request.Host = "pr1---shop.example.test"
		response, err := http.DefaultTransport.RoundTrip(request)
		if err != nil {
			t.Fatal(err)
		}
		response.Body.Close()
		if response.StatusCode != want {
			t.Errorf("%s got %s, want %d", path, response.Status, want)
		}
	}
}

// awaitReason waits until a command's JSON output about a service contains a reason code.
func (w *fixture) awaitReason(command, service, reason string) {
	w.t.Helper()
	eventually(w.t, command+" reports "+reason, func() bool {
		return strings.Contains(w.run(command, service, "-o", "json").stdout, strconv.Quote(reason))
	})
}

// wantHTTP2 checks that a request for host succeeds at the HTTPS listener addr, using HTTP/2.
func (w *fixture) wantHTTP2(addr, host string) {
	w.t.Helper()
	transport := &http.Transport{
		DialContext:     func(context.Context, string, string) (net.Conn, error) { return net.Dial("tcp", addr) },
		TLSClientConfig: &tls.Config{InsecureSkipVerify: true}, ForceAttemptHTTP2: true,
	}
	defer transport.CloseIdleConnections()
	resp, err := (&http.Client{Transport: transport}).Get("https://" + host)
	if err != nil {
		w.t.Fatal(err)
	}
	resp.Body.Close()
	if resp.StatusCode != http.StatusOK || resp.ProtoMajor != 2 {
		w.t.Errorf("GET %s: %s %s, want HTTP/2.0 200", host, resp.Proto, resp.Status)
	}
}
