//go:build integration

package https

import (
	"crypto/tls"
	"crypto/x509"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"testing"
	"time"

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
	for ; ; time.Sleep(20 * time.Millisecond) { // an order ends within orderTimeout
		if s, _ := c.State(host); s.Err != nil {
			t.Fatal(s.Err)
		} else if s.Certificate != nil {
			return s.Certificate.Leaf
		}
	}
}
