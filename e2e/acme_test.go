//go:build slow

package e2e

import (
	"strings"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/testutil/acmetest"
	"github.com/fairlead-platform/fairlead/internal/testutil/porttest"
	"github.com/fairlead-platform/fairlead/internal/testutil/tlstest"
)

// Only the second gateway trusts the CA, and the CA reaches only the first. Every certificate
// therefore needs a challenge to be shared in one direction and the result in the other.
func TestACME_GatewaysShareCertificates(t *testing.T) {
	t.Parallel()
	for _, challenge := range []string{"http-01", "tls-alpn-01"} {
		t.Run(challenge, func(t *testing.T) {
			t.Parallel()
			const host = "shop.example.com"
			w, first, second := newFixture(t), porttest.Free(t), porttest.Free(t)
			options := acmetest.Options{HTTP: w.gateway}
			if challenge != "http-01" {
				options = acmetest.Options{HTTPS: first}
			}
			ca, root := acmetest.Start(t, options)
			flags := []string{"--acme-email", "ops@example.com", "--acme-ca", ca, "--https-redirect"}
			up := w.up(append(flags, "--https", first, "--min-ready", "100ms")...)
			w.must("deploy", "private", "--visibility", "cluster-local", "--host-name", "private.example.com", "--", testapp)
			w.must("deploy", "shop", "--host-name", host, "--", testapp)
			w.awaitReason("explain", "shop", "CertificateIssuanceFailed")

			args := append([]string{
				"gateway", "--name", "second", "--data", t.TempDir(), "--control", w.api, "--token", w.token("gateway"),
				"--listen", "127.0.0.1:0", "--host-listen", "127.0.0.1:0", "--ops", "127.0.0.1:0",
				"--https", second, "--acme-ca-root", root,
			}, flags...)
			gateway := w.start(args...)
			eventually(t, "the URL uses HTTPS", func() bool { return strings.HasPrefix(w.status("shop").URL, "https://"+host) })
			w.wantHTTP2(first, host)
			serial := tlstest.Serial(first, host)
			for _, name := range []string{"private.example.com", "other.example.com", "shop.localhost"} {
				if tlstest.Serial(second, name) != "" {
					t.Errorf("obtained a certificate for %s", name)
				}
			}

			up.kill()
			gateway.kill()
			w.start(args...).waitFor("gateway is up")
			if got := tlstest.Serial(second, host); got == "" || got != serial {
				t.Errorf("serial after a restart during an outage = %q, want %q", got, serial)
			}
		})
	}
}

func TestACME_Renewal(t *testing.T) {
	t.Parallel()
	w, addr := newFixture(t), porttest.Free(t)
	ca, root := acmetest.Start(t, acmetest.Options{HTTP: w.gateway, Lifetime: 15 * time.Second})
	w.up("--https", addr, "--https-redirect", "--acme-email", "ops@example.com", "--acme-ca", ca, "--acme-ca-root", root)
	w.must("deploy", "shop", "--host-name", "shop.example.com", "--host-name", "no-dns.example.org", "--", testapp)
	serials := map[string]bool{}
	eventually(t, "the certificate is renewed", func() bool {
		if serial := tlstest.Serial(addr, "shop.example.com"); serial != "" {
			serials[serial] = true
		} else if len(serials) > 0 {
			t.Fatal("a handshake failed during renewal")
		}
		return len(serials) > 1
	})
	w.awaitReason("status", "shop", "CertificateIssuanceFailed")
	t.Log(w.must("status", "shop").stdout)
}

func TestACME_Wildcards(t *testing.T) {
	t.Parallel()
	w, addr := newFixture(t), porttest.Free(t)
	nameServer, key := acmetest.StartKnot(t)
	ca, root := acmetest.Start(t, acmetest.Options{DNS: nameServer, Lifetime: 15 * time.Second})
	w.up("--https", addr, "--acme-email", "ops@example.com", "--acme-ca", ca, "--acme-ca-root", root,
		"--acme-dns-server", nameServer, "--acme-dns-key", key, "--acme-dns-domain", "example.com,example.org", "--acme-dns-delay", "0s")
	w.must("deploy", "shop", "--host-name", "*.example.com", "--host-name", "*.example.org", "--host-name", "*.example.net", "--", testapp)
	serials := map[string]bool{}
	eventually(t, "the certificate is renewed", func() bool {
		if serial := tlstest.Serial(addr, "any.example.com"); serial != "" {
			serials[serial] = true
		}
		return len(serials) > 1
	})
	w.wantHTTP2(addr, "any.example.com")
	w.awaitReason("explain", "shop", "CertificateIssuanceFailed")
	t.Log(w.must("explain", "shop").stdout)
}
