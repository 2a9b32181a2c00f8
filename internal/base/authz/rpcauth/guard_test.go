package rpcauth

import (
	"crypto/tls"
	"crypto/x509"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"connectrpc.com/connect"
	"google.golang.org/grpc/credentials"

	"github.com/fairlead-platform/fairlead/internal/base/identity"
)

func operatorConfig(t *testing.T, p *testServer) (dir string, cfg *tls.Config) {
	t.Helper()
	dir = t.TempDir()
	if err := identity.WriteOperatorCredential(p.ca, dir, "jane"); err != nil {
		t.Fatal(err)
	}
	return dir, must[*tls.Config](t)(identity.OperatorTLS(dir))
}

func TestGuard_RolesAndOperatorsShareOnePort(t *testing.T) {
	p := startServer(t, nil)
	const subject = "spiffe://fairlead/operator/jane"

	host := dialGRPC(t, p.addr, identity.ClientCredentials(newRole(t, p.ca, identity.Host, "h1", time.Now), identity.Control))
	for procedure, want := range map[string]string{
		"fairlead.v1.HostControlService/Session": "grpc-go spiffe://fairlead/host/h1",
		procRenew:                                "grpc-go unary spiffe://fairlead/host/h1",
	} {
		if got, err := callGRPC(t, host, procedure); err != nil || got != want {
			t.Errorf("host calling %s: %q, %v; want %q", procedure, got, err, want)
		}
	}

	_, cfg := operatorConfig(t, p)
	const api = "fairlead.v1.ServiceAPIService/GetStatus"
	h1, h2 := httpClient(t, cfg.Clone(), false), httpClient(t, cfg.Clone(), true)
	for name, call := range map[string]func() (string, error){
		"HTTP/1.1": func() (string, error) { return callConnect(t, h1, p.addr, api, connect.WithProtoJSON()) },
		"HTTP/2.0": func() (string, error) { return callConnect(t, h2, p.addr, api, connect.WithGRPC()) },
	} {
		if got, err := call(); err != nil || got != "connect "+name+" "+subject {
			t.Errorf("operator by %s: %q, %v", name, got, err)
		}
	}
	res := must[*http.Response](t)(h1.Post("https://"+p.addr+"/"+api, "application/json", strings.NewReader(`"x"`)))
	body := must[[]byte](t)(io.ReadAll(res.Body))
	if err := res.Body.Close(); err != nil || string(body) != `"connect HTTP/1.1 `+subject+`"` {
		t.Errorf("operator by plain JSON: %s, %v", body, err)
	}

	operator := dialGRPC(t, p.addr, credentials.NewTLS(cfg))
	if got, err := callGRPC(t, operator, api); err != nil || got != "connect HTTP/2.0 "+subject {
		t.Errorf("operator by grpc-go: %q, %v", got, err)
	}
}

func TestGuard_ExpiredIdentityCanOnlyRenew(t *testing.T) {
	p := startServer(t, nil)
	host := newRole(t, p.ca, identity.Host, "h", time.Now)
	p.serverNow.add(45 * 24 * time.Hour)
	conn := dialGRPC(t, p.addr, identity.ClientCredentials(host, identity.Control))
	const work = "fairlead.v1.HostControlService/Attach"
	if _, err := callGRPC(t, conn, work); err == nil {
		t.Error("an expired identity was authorized")
	}
	// Expired identities are routed to the HTTP server.
	if got, err := callGRPC(t, conn, procRenew); err != nil || !strings.HasPrefix(got, "connect ") {
		t.Errorf("Renew with an expired identity = %q, %v; want a Connect response", got, err)
	}
	p.serverNow.add(-45 * 24 * time.Hour)
	if err := p.ca.Issue(host, must[identity.ID](t)(host.ID())); err != nil {
		t.Fatal(err)
	}
	// Only a new connection presents the renewed certificate.
	again := dialGRPC(t, p.addr, identity.ClientCredentials(host, identity.Control))
	if _, err := callGRPC(t, again, work); err != nil {
		t.Error(err)
	}
}

const operatorAPI = "fairlead.v1.ServiceAPIService/GetStatus"

func TestServerCertificate_ValidForHostNamesAndIPs(t *testing.T) {
	p := startServer(t, func(p *testServer) {
		if err := p.ca.Issue(p.control, identity.ID{TrustDomain: identity.DefaultTrustDomain, Role: identity.Control, Name: "a"}, identity.WithAltNames("control.example", "10.1.2.3", "::1", "")); err != nil {
			t.Fatal(err)
		}
	})
	dir, _ := operatorConfig(t, p)
	cert := must[tls.Certificate](t)(tls.LoadX509KeyPair(filepath.Join(dir, identity.OperatorCert), filepath.Join(dir, identity.OperatorKey)))
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(must[[]byte](t)(os.ReadFile(filepath.Join(dir, identity.OperatorCA))))
	for name, ok := range map[string]bool{"localhost": true, "127.0.0.1": true, "::1": true, "control.example": true, "10.1.2.3": true, "other.example": false} {
		c := httpClient(t, &tls.Config{RootCAs: roots, Certificates: []tls.Certificate{cert}, ServerName: name}, true)
		res, err := c.Get("https://" + p.addr + "/" + operatorAPI)
		if (err == nil) != ok {
			t.Errorf("%s: %v", name, err)
		}
		if err != nil {
			continue
		}
		if err := res.Body.Close(); err != nil || res.StatusCode == http.StatusForbidden {
			t.Errorf("%s: %s, %v", name, res.Status, err)
		}
	}
}
