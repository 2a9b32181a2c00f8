package mtls_test

import (
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/credential"
	"github.com/fairlead-platform/fairlead/internal/base/identity"
	"github.com/fairlead-platform/fairlead/internal/testutil/mtlstest"
	"github.com/fairlead-platform/fairlead/mtls"
)

// serve starts a server that responds with its client's identity.
func serve(t *testing.T, dir string, allowed ...string) string {
	t.Setenv("FAIRLEAD_IDENTITY", dir)
	cfg, err := mtls.ServerConfig(allowed...)
	if err != nil {
		t.Fatal(err)
	}
	return mtlstest.Serve(t, cfg, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { fmt.Fprint(w, mtls.Client(r.TLS)) }))
}

func get(address string, cfg *tls.Config) (string, error) {
	client := &http.Client{Transport: &http.Transport{TLSClientConfig: cfg, DisableKeepAlives: true}}
	resp, err := client.Get("https://" + address)
	if err != nil {
		return "", err
	}
	defer resp.Body.Close()
	body, err := io.ReadAll(resp.Body)
	return string(body), err
}

// presenting returns a configuration that presents c to any server.
func presenting(c *credential.Credential) *tls.Config {
	return &tls.Config{InsecureSkipVerify: true, Certificates: []tls.Certificate{c.TLS}}
}

func TestServerConfig_AcceptsOnlyAllowedClients(t *testing.T) {
	now := time.Now().Add(-2 * identity.DefaultLifetime)
	ca := mtlstest.NewCA(t, identity.CAOptions{Now: func() time.Time { return now }})
	expired := ca.Issue("gateway/old")
	now = time.Now()
	dir := ca.Dir("service/web")
	address := serve(t, dir, "gateway/*", "service/front")
	for name, tc := range map[string]struct {
		client *tls.Config
		want   string
	}{
		"role":           {presenting(ca.Issue("gateway/g1")), "gateway/g1"},
		"name":           {presenting(ca.Issue("service/front")), "service/front"},
		"other name":     {presenting(ca.Issue("service/other")), ""},
		"other role":     {presenting(ca.Issue("caller/front")), ""},
		"expired":        {presenting(expired), ""},
		"other CA":       {presenting(mtlstest.NewCA(t, identity.CAOptions{}).Issue("gateway/g1")), ""},
		"no certificate": {&tls.Config{InsecureSkipVerify: true}, ""},
	} {
		if got, err := get(address, tc.client); got != tc.want || (err == nil) != (tc.want != "") {
			t.Errorf("%s: got %q, %v, want %q", name, got, err, tc.want)
		}
	}
	for _, pattern := range []string{"web", "*/web", "service/web-*", "spiffe://fairlead/service/web"} {
		if _, err := mtls.ServerConfig(pattern); err == nil {
			t.Errorf("pattern %q was accepted", pattern)
		}
	}
}

func TestServerConfig_ReloadsCertificateAndBundle(t *testing.T) {
	dir := t.TempDir()
	address := serve(t, dir) // before the first certificate is written
	for range 2 {
		ca := mtlstest.NewCA(t, identity.CAOptions{})
		if err := ca.Files("service/web").Write(dir); err != nil {
			t.Fatal(err)
		}
		if _, err := get(address, credential.ServiceTLS(ca.Issue("caller/batch"), "web", nil)); err != nil {
			t.Error(err)
		}
	}
}

func TestServiceCertificate_CannotImpersonate(t *testing.T) {
	ca := mtlstest.NewCA(t, identity.CAOptions{})
	client := ca.Issue("gateway/g1")
	address := serve(t, ca.Dir("service/control"))
	for name, cfg := range map[string]*tls.Config{
		"another role":    credential.ClientTLS(client, time.Now, "control", "relay", "gateway", "host"),
		"another service": credential.ServiceTLS(client, "web", nil),
	} {
		if _, err := get(address, cfg); !errors.Is(err, credential.ErrWrongRole) {
			t.Errorf("%s: error = %v", name, err)
		}
	}
	// Clients such as curl verify the control plane by its host name.
	if leaf := ca.Issue("service/localhost").Leaf; leaf.VerifyHostname("localhost") == nil || leaf.IsCA {
		t.Error("a service's certificate is valid for a host name, or can sign others")
	}

	foreign := mtlstest.NewCA(t, identity.CAOptions{TrustDomain: "foreign"})
	both := *client
	both.Bundle = slices.Concat(client.Bundle, foreign.Issue("caller/c").Bundle)
	address = mtlstest.Serve(t, mtlstest.ServerTLS(foreign.Issue("service/web")), http.NotFoundHandler())
	if _, err := get(address, credential.ServiceTLS(&both, "web", nil)); !errors.Is(err, credential.ErrUntrusted) {
		t.Errorf("another trust domain: error = %v", err)
	}
}

// A host gives a container access to a renewed key just after writing it, which changes no timestamp
// that the reload compares.
func TestServerConfig_ReloadsOnceKeyIsUsable(t *testing.T) {
	ca, dir := mtlstest.NewCA(t, identity.CAOptions{}), t.TempDir()
	address := serve(t, dir)
	if err := ca.Files("service/web").Write(dir); err != nil {
		t.Fatal(err)
	}
	for _, mode := range []os.FileMode{0o644, 0o600} {
		if err := os.Chmod(filepath.Join(dir, credential.FileKey), mode); err != nil {
			t.Fatal(err)
		}
		if _, err := get(address, presenting(ca.Issue("caller/batch"))); (err == nil) != (mode == 0o600) {
			t.Errorf("mode %o: error = %v", mode, err)
		}
	}
}
