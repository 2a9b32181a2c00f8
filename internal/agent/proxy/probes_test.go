package proxy

import (
	"context"
	"crypto/tls"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"net/http/httptrace"
	"net/textproto"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"golang.org/x/net/http2"
	"google.golang.org/grpc"
	"google.golang.org/grpc/health"
	"google.golang.org/grpc/health/grpc_health_v1"

	"github.com/fairlead-platform/fairlead/internal/base/credential"
	"github.com/fairlead-platform/fairlead/internal/base/identity"
	"github.com/fairlead-platform/fairlead/internal/prober/netprobe"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
)

func TestInbound_ProberCanOnlyProbe(t *testing.T) {
	b, ca := newTestbed(t), orPanic(identity.OpenCA(filepath.Join(t.TempDir(), "ca"), identity.CAOptions{}))
	defer ca.Close()
	issue := func(role identity.Role, name string) *credential.Dir {
		key, dir := orPanic(credential.NewKey()), t.TempDir()
		id := identity.ID{TrustDomain: ca.TrustDomain(), Role: role, Name: name}
		b.check(credential.Files{Key: key.PEM, Cert: orPanic(ca.Sign(orPanic(key.NewCSR()), id)), Bundle: ca.Bundle()}.Write(dir))
		return orPanic(credential.Open(dir))
	}
	rpc, writes := grpc.NewServer(), new(atomic.Int32)
	grpc_health_v1.RegisterHealthServer(rpc, health.NewServer())
	backend := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch {
		case r.URL.Path == grpc_health_v1.Health_Check_FullMethodName:
			rpc.ServeHTTP(w, r)
		case r.Method != http.MethodGet || r.Header.Get("X-HTTP-Method-Override") != "":
			writes.Add(1)
		case r.URL.Path == "/moved":
			http.Redirect(w, r, "/down", http.StatusFound)
		case r.URL.Path == "/down", r.Header.Get("X-Forwarded-Proto") == "" && r.URL.Path == "/up":
			w.WriteHeader(http.StatusServiceUnavailable)
		case r.URL.Path == "/crash":
			panic(http.ErrAbortHandler)
		default:
			w.Header().Set("Link", "secret")
			w.WriteHeader(http.StatusEarlyHints)
			w.Header().Set("Set-Cookie", "secret")
			_, _ = io.WriteString(w, "secret")
		}
	}))
	backend.Config.Protocols = new(http.Protocols)
	backend.Config.Protocols.SetHTTP1(true)
	backend.Config.Protocols.SetUnencryptedHTTP2(true)
	backend.Start()
	defer backend.Close()
	in := &inbound{
		p: b.Proxy, service: "web", backend: backend.Listener.Addr().String(), isPod: true, credential: issue(identity.Service, "web"),
		open: inboundConns{},
	}
	in.dial = in.dialPod
	l := orPanic(net.ListenTCP("tcp", &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1)}))
	defer l.Close()
	go func() {
		for conn, err := l.AcceptTCP(); err == nil; conn, err = l.AcceptTCP() {
			in.serve(conn)
		}
	}()
	target := &netprobe.Target{Address: l.Addr().String(), Credential: issue(identity.Prober, "p1")}
	for _, c := range []struct {
		check  fleet.NetworkCheck
		passes bool
	}{
		{fleet.NetworkCheck{Probe: fleet.Probe{Type: fleet.ProbeTCP}}, true},
		{fleet.NetworkCheck{Probe: fleet.Probe{Type: fleet.ProbeHTTP, Path: "/up"}}, true},
		{fleet.NetworkCheck{Probe: fleet.Probe{Type: fleet.ProbeHTTP, Path: "/up"}, HTTP2: true}, true},
		{fleet.NetworkCheck{Probe: fleet.Probe{Type: fleet.ProbeHTTP, Path: "/moved"}}, false},
		{fleet.NetworkCheck{Probe: fleet.Probe{Type: fleet.ProbeHTTP, Path: "/crash"}}, false},
		{fleet.NetworkCheck{Probe: fleet.Probe{Type: fleet.ProbeGRPC}}, true},
		{fleet.NetworkCheck{Probe: fleet.Probe{Type: fleet.ProbeGRPC, GRPCService: "unknown"}}, false},
	} {
		c.check.MTLSService = "web"
		if err := target.Check(t.Context(), netprobe.DefaultDial, c.check); (err == nil) != c.passes {
			t.Errorf("probe %+v: %v", c.check, err)
		}
	}
	client := &http.Transport{DisableKeepAlives: true, DialContext: func(context.Context, string, string) (net.Conn, error) {
		return tls.Dial("tcp", target.Address, credential.ServiceTLS(target.Credential, "web", nil))
	}}
	for method, want := range map[string]int{http.MethodGet: http.StatusOK, http.MethodDelete: http.StatusForbidden} {
		ctx := httptrace.WithClientTrace(t.Context(), &httptrace.ClientTrace{Got1xxResponse: func(_ int, h textproto.MIMEHeader) error {
			return fmt.Errorf("got the interim response %v", h)
		}})
		req := orPanic(http.NewRequestWithContext(ctx, method, "http://web/admin", nil))
		req.Header.Set("X-HTTP-Method-Override", http.MethodDelete)
		resp := orPanic(client.RoundTrip(req))
		body := string(orPanic(io.ReadAll(resp.Body)))
		if resp.Body.Close(); resp.StatusCode != want || strings.Contains(body+resp.Header.Get("Set-Cookie"), "secret") || writes.Load() > 0 {
			t.Errorf("%s: got %d, %v, %q, and %d writes", method, resp.StatusCode, resp.Header, body, writes.Load())
		}
	}
	b.await("the connections are closed", func() bool {
		in.mu.Lock()
		defer in.mu.Unlock()
		return len(in.open) == 0
	})
}

func TestServeProbes_SendsNoFramesToAnotherProtocol(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		prober, front := net.Pipe()
		back, instance := net.Pipe()
		go serveProbes(front, back)
		go func() {
			synctest.Wait() // an earlier answer could end the connection before the proxy has sent all that it is willing to
			_, _ = io.WriteString(instance, "ERR unknown command\r\n")
		}()
		received := make(chan []byte)
		go func() {
			all, _ := io.ReadAll(instance)
			received <- all
		}()
		dial := func(context.Context, string, string) (net.Conn, error) { return prober, nil }
		check := fleet.NetworkCheck{Probe: fleet.Probe{Type: fleet.ProbeGRPC, GRPCService: "\r\nDELETE all\r\n"}}
		if err := (&netprobe.Target{Address: "web:80"}).Check(t.Context(), dial, check); err == nil {
			t.Error("the probe passed")
		}
		if got := string(<-received); !strings.HasPrefix(got, http2.ClientPreface) || strings.Contains(got, "DELETE") {
			t.Errorf("the instance received %q", got)
		}
	})
}
