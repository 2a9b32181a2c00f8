// Package acmetest runs pebble, the ACME test server, and a name server, from PATH.
package acmetest

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"testing"
	"time"

	"github.com/miekg/dns"

	"github.com/fairlead-platform/fairlead/internal/base/retry"
	"github.com/fairlead-platform/fairlead/internal/testutil/porttest"
	"github.com/fairlead-platform/fairlead/internal/testutil/tlstest"
)

// Options configures the CA.
type Options struct {
	// HTTP and HTTPS are the loopback addresses at which the CA validates HTTP-01 and TLS-ALPN-01
	// challenges. If one is empty, that kind of challenge fails.
	HTTP, HTTPS string
	Lifetime    time.Duration // of certificates; zero means years
	// Management is an optional address at which the CA serves the root of the certificates that it
	// issues, as /roots/0 over HTTPS.
	Management string
	// DNS is an optional name server for the CA, such as that of [StartKnot].
	DNS string
}

// Start runs a CA until the test ends. Names under example.com resolve to 127.0.0.1, and others do not
// resolve. It returns the directory URL and the file with which to verify its server.
func Start(t *testing.T, o Options) (directory, rootFile string) {
	t.Helper()
	port := func(addr string) uint16 {
		return netip.MustParseAddrPort(cmp.Or(addr, porttest.Refusing(t).Address())).Port()
	}
	addr, file := porttest.Free(t), filepath.Join(t.TempDir(), "pebble.json")
	cert, key := tlstest.Files(t, time.Hour, "localhost")
	config := fmt.Appendf(nil, `{"pebble": {"listenAddress": %q, "certificate": %q, "privateKey": %q,
		"httpPort": %d, "tlsPort": %d, "certificateValidityPeriod": %d, "managementListenAddress": %q}}`,
		addr, cert, key, port(o.HTTP), port(o.HTTPS), o.Lifetime/time.Second, o.Management)
	cmd := exec.CommandContext(t.Context(), "pebble", "-config", file, "-dnsserver", cmp.Or(o.DNS, serveDNS(t)))
	cmd.Env = []string{"PEBBLE_VA_NOSLEEP=1", "PEBBLE_WFE_NONCEREJECT=0", "PEBBLE_AUTHZREUSE=0"}
	cmd.Stderr = t.Output()
	if err := errors.Join(os.WriteFile(file, config, 0o600), cmd.Start()); err != nil {
		t.Fatal(err)
	}
	running, exited := context.WithCancelCause(context.Background())
	go func() { exited(cmd.Wait()) }()
	t.Cleanup(func() { <-running.Done() })
	for tlstest.Serial(addr, "localhost") == "" {
		if !retry.Sleep(running, 20*time.Millisecond) {
			t.Fatalf("pebble exited: %v", context.Cause(running))
		}
	}
	return "https://" + addr + "/dir", cert
}

func serveDNS(t *testing.T) (addr string) {
	conn, err := net.ListenPacket("udp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { conn.Close() })
	go dns.ActivateAndServe(nil, conn, dns.HandlerFunc(func(w dns.ResponseWriter, req *dns.Msg) {
		resp := new(dns.Msg).SetReply(req)
		if q := req.Question[0]; q.Qtype == dns.TypeA && dns.IsSubDomain("example.com.", q.Name) {
			header := dns.RR_Header{Name: q.Name, Rrtype: dns.TypeA, Class: dns.ClassINET}
			resp.Answer = []dns.RR{&dns.A{Hdr: header, A: net.IPv4(127, 0, 0, 1)}}
		}
		w.WriteMsg(resp)
	}))
	return conn.LocalAddr().String()
}
