//go:build integration

package https

import (
	"crypto"
	"crypto/tls"
	"crypto/x509"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/caddyserver/certmagic"
	"github.com/mholt/acmez/v3"
	"github.com/miekg/dns"

	"github.com/fairlead-platform/fairlead/internal/testutil/acmetest"
)

func TestClient_Pebble(t *testing.T) {
	for _, challenge := range []string{"http-01", "tls-alpn-01"} {
		t.Run(challenge, func(t *testing.T) {
			t.Parallel()
			host := challenge + ".example.com"
			server := httptest.NewUnstartedServer(nil)
			defer server.Close()
			addr := server.Listener.Addr().(*net.TCPAddr)
			options, serve := acmetest.Options{HTTP: addr.String()}, server.Start
			if challenge != "http-01" {
				options, serve = acmetest.Options{HTTPS: addr.String()}, server.StartTLS
			}
			ca, roots := acmetest.Start(t, options)
			control := newCluster(t)
			start := func(dir string) *ACMEClient {
				c, err := NewACMEClient(ACMEConfig{
					Email: "ops@example.com", CA: ca, RootsFile: roots,
					Dir: dir, Storage: NewACMEStorage(control), Log: slog.New(slog.NewTextHandler(t.Output(), nil)),
				})
				if err != nil {
					t.Fatal(err)
				}
				c.Start(addr)
				t.Cleanup(c.Stop)
				c.SetNames([]string{host, "*.example.com", "shop.localhost"})
				return c
			}
			a, b := start(t.TempDir()), start(t.TempDir())
			server.Config.Handler = http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { a.ServeChallenge(w, r) })
			server.TLS = &tls.Config{GetConfigForClient: a.ChallengeConfig}
			serve()

			cert := awaitCertificate(t, a, host)
			if !cert.Equal(awaitCertificate(t, b, host)) {
				t.Error("the gateways obtained different certificates")
			}
			control.down.Store(true)
			if s, _ := start(b.cfg.Dir).State(host); s.Certificate == nil {
				t.Error("no certificate after a restart during an outage")
			}
			a.SetNames([]string{"*.example.com", "shop.localhost"})
			if names := *a.names.Load(); len(names) != 0 {
				t.Errorf("managed names = %v, want none", names)
			}
		})
	}
}

func awaitCertificate(t *testing.T, c *ACMEClient, host string) *x509.Certificate {
	for ; ; time.Sleep(20 * time.Millisecond) { // an order ends with one or the other
		if s, _ := c.State(host); s.Err != nil {
			t.Fatal(s.Err)
		} else if s.Certificate != nil {
			return s.Certificate.Leaf
		}
	}
}

func TestWildcards_PebbleAndKnot(t *testing.T) {
	t.Parallel()
	const wildcard, readOnly = "*.example.com", "*.example.org"
	server := httptest.NewUnstartedServer(nil)
	defer server.Close()
	addr := server.Listener.Addr().(*net.TCPAddr)
	nameServer, keyFile := acmetest.StartKnot(t)
	ca, roots := acmetest.Start(t, acmetest.Options{HTTP: addr.String(), DNS: nameServer})
	control, log := newCluster(t), slog.New(slog.NewTextHandler(t.Output(), nil))
	start := func(dir string) *Manager {
		c, err := NewACMEClient(ACMEConfig{
			Email: "ops@example.com", CA: ca, RootsFile: roots, Dir: dir, Storage: NewACMEStorage(control), Log: log,
			DNS: &DNSConfig{Server: nameServer, KeyFile: keyFile, Domains: []string{"example.com", "example.org"}},
		})
		must(t, err)
		m, err := New(Config{ACME: c, Log: log, Hosts: func() map[string]string {
			return map[string]string{wildcard: "a", readOnly: "a", "*.example.net": "a", "shop.example.org": "a"}
		}})
		must(t, err)
		t.Cleanup(m.Start(addr))
		return m
	}
	a, b := start(t.TempDir()), start(t.TempDir())
	server.Config.Handler = http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { a.ServeChallenge(w, r) })
	server.Start()

	if !awaitCertificate(t, a.cfg.ACME, wildcard).Equal(awaitCertificate(t, b.cfg.ACME, wildcard)) {
		t.Error("the gateways obtained different certificates")
	}
	awaitCertificate(t, a.cfg.ACME, "shop.example.org") // by HTTP-01, because its zone refuses updates
	for host, want := range map[string]bool{"x.example.com": true, "v2---x.example.com": true, "example.com": false, "x.y.example.com": false} {
		if a.Covers(host) != want {
			t.Errorf("Covers(%s) = %t", host, !want)
		}
	}
	resp, err := dns.Exchange(new(dns.Msg).SetQuestion("_acme-challenge.example.com.", dns.TypeTXT), nameServer)
	if err != nil || len(resp.Answer) > 0 {
		t.Errorf("the challenge's record remains: %v, %v", resp, err)
	}
	if _, managed := a.cfg.ACME.State("*.example.net"); managed {
		t.Error("a wildcard outside the domains is ordered")
	}

	order := func(host string) error {
		key, _ := certmagic.DefaultKeyGenerator.GenerateKey()
		csr, err := acmez.NewCSR(key.(crypto.Signer), []string{host})
		must(t, err)
		issuer := a.cfg.ACME.issuerFor(host)
		must(t, issuer.PreCheck(t.Context(), []string{host}, false))
		_, err = issuer.Issue(t.Context(), csr)
		return err
	}
	if err := order(readOnly); err == nil || !strings.Contains(err.Error(), "NOTAUTH") {
		t.Errorf("order in a zone that refuses updates: %v", err)
	}
	must(t, os.WriteFile(keyFile, []byte("hmac-sha256:acme:d3Jvbmc="), 0o600))
	if err := order("*.new.example.com"); err == nil || !strings.Contains(err.Error(), "BADSIG") {
		t.Errorf("order with a wrong key: %v", err)
	}
	control.down.Store(true)
	if !start(b.cfg.ACME.cfg.Dir).Covers("x.example.com") {
		t.Error("no certificate after a restart during an outage")
	}
}
