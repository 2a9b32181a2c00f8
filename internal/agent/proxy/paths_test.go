package proxy

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/health"
	"google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/status"

	"github.com/fairlead-platform/fairlead/internal/agent"
	"github.com/fairlead-platform/fairlead/internal/base/credential"
	"github.com/fairlead-platform/fairlead/internal/base/identity"
	"github.com/fairlead-platform/fairlead/internal/gateway/upstream"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/rules"
	"github.com/fairlead-platform/fairlead/internal/schema/tunnel"
	"github.com/fairlead-platform/fairlead/view"
)

// pathsTestbed has one instance of the service api behind its inbound proxy. All of its ports lead to one server.
type pathsTestbed struct {
	*portsTestbed
	in      *inbound
	address string
}

var adminForOps = rules.Path{Path: "/admin", Callers: []string{"service/ops", "namespace/ops"}}

func newPathsTestbed(t *testing.T, backend string, paths ...rules.Path) *pathsTestbed {
	b := &pathsTestbed{portsTestbed: newPortsTestbed(t)}
	b.in = &inbound{
		p: b.Proxy, service: "api", backend: backend, isPod: true, credential: b.issue(identity.Service, "api"), open: inboundConns{},
		further: furtherPorts{Tunnel: fleet.Tunnel{Ports: []uint32{3000}}},
	}
	b.in.dial = b.in.dialPod
	l := orPanic(net.ListenTCP("tcp", &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1)}))
	t.Cleanup(func() { l.Close() })
	go func() {
		for conn, err := l.AcceptTCP(); err == nil; conn, err = l.AcceptTCP() {
			b.in.serve(conn)
		}
	}()
	b.address = l.Addr().String()
	b.restrict(paths...)
	return b
}

func (b *pathsTestbed) restrict(paths ...rules.Path) {
	b.publish(service("api", view.Attributes{Deployed: true, CallerPaths: rules.Paths(paths).Encode()}))
	b.await("the proxy has the paths", func() bool {
		e, _ := b.describe("api")
		return e.CallerPaths == rules.Paths(paths).Encode()
	})
}

// echoServer answers with what it has received. It echoes a WebSocket's bytes, and closes the connection after /close.
func echoServer(t *testing.T) string {
	s := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch {
		case r.Header.Get("Upgrade") != "":
			conn, buffered, _ := http.NewResponseController(w).Hijack()
			defer conn.Close()
			fmt.Fprintf(conn, "HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: %s\r\n\r\n", r.Header.Get("Upgrade"))
			_, _ = io.Copy(conn, buffered)
			return
		case r.URL.Path == "/close":
			w.Header().Set("Connection", "close")
		}
		body, _ := io.ReadAll(r.Body)
		w.Header()["Content-Type"] = nil
		fmt.Fprintf(w, "%s %s%s %s%s", r.Method, r.Host, r.RequestURI, r.Header.Get("X-Forwarded-For"), body)
	}))
	t.Cleanup(s.Close)
	return s.Listener.Addr().String()
}

// httpConn is a client's connection, on which a test writes requests itself.
type httpConn struct {
	net.Conn
	*bufio.Reader
}

func (b *pathsTestbed) connect(client upstream.Handshaker, protocol string) httpConn {
	socket := orPanic(net.Dial("tcp", b.address))
	b.t.Cleanup(func() { socket.Close() })
	conn, _, err := client.Handshake(b.t.Context(), socket, "api", protocol)
	b.check(err)
	return httpConn{conn, bufio.NewReader(conn)}
}

func (b *pathsTestbed) as(role identity.Role, name string) identity.ServiceClient {
	return identity.ServiceClient{Credential: b.issue(role, name)}
}

// ask sends METHOD TARGET, followed by any further lines. It returns the status and, after a 200, the body.
func (c httpConn) ask(request string, more ...string) string {
	fmt.Fprintf(c.Conn, "%s HTTP/1.1\r\nHost: api\r\n%s\r\n", request, strings.Join(append(more, ""), "\r\n"))
	resp, err := http.ReadResponse(c.Reader, nil)
	if err != nil {
		return "closed"
	}
	if resp.StatusCode != http.StatusOK {
		return fmt.Sprint(resp.StatusCode)
	}
	body, _ := io.ReadAll(resp.Body)
	return strings.TrimSpace(fmt.Sprint("200 ", resp.Header.Get("Content-Type"), string(body)))
}

func TestPaths_AreEnforcedInFrontOfTheInstance(t *testing.T) {
	b := newPathsTestbed(t, echoServer(t), adminForOps, rules.Path{Path: "/orders", Methods: []string{"DELETE"}, Callers: []string{"service/ops"}})
	web, ops, gateway := b.as(identity.Service, "web"), b.as(identity.Service, "ops"), b.as(identity.Gateway, "g1")
	for _, tc := range []struct {
		client              identity.ServiceClient
		request, line, want string
	}{
		{web, "GET /a%2Fb?q=1;2", "X-Forwarded-For: 192.0.2.1", "200 GET api/a%2Fb?q=1;2 192.0.2.1"},
		{web, "GET /orders/1", "", "200 GET api/orders/1"},
		{web, "DELETE /orders/1", "", "403"},
		{web, "POST /orders/1", "X-HTTP-Method-Override: DELETE", "403"},
		{web, "GET /admin", "", "403"},
		{web, "GET /Admin/", "", "403"},
		{web, "GET http://api/admin", "", "403"},
		{web, "GET /x/../admin", "", "400"},
		{web, "GET //admin", "", "400"},
		{web, "GET /admin%2fusers", "", "400"},
		{web, "GET http:admin", "", "403"},
		{web, "CONNECT api:80", "", "403"},
		{web, "GET /", "Connection: Upgrade\r\nUpgrade: h2c", "403"},
		{ops, "GET /admin", "", "200 GET api/admin"},
		{ops, "DELETE /orders/1", "", "200 DELETE api/orders/1"},
		{gateway, "GET /admin", "", "200 GET api/admin"},
	} {
		c := b.connect(tc.client, "")
		if first := c.ask("GET /"); first != "200 GET api/" {
			t.Fatalf("the first request got %s", first)
		}
		if got := c.ask(tc.request, strings.FieldsFunc(tc.line, func(r rune) bool { return r == '\r' || r == '\n' })...); got != tc.want {
			t.Errorf("%s %s: got %q, want %q", tc.request, tc.line, got, tc.want)
		}
		c.Close()
	}
	b.await("the connections are closed", func() bool {
		b.in.mu.Lock()
		defer b.in.mu.Unlock()
		return len(b.in.open) == 0
	})
}

func TestPaths_LimitedCallerGetsNoFurtherPort(t *testing.T) {
	b := newPathsTestbed(t, echoServer(t), adminForOps)
	for name, want := range map[string]string{"web": "closed", "ops": "200 GET api/"} {
		if got := b.connect(b.as(identity.Service, name), tunnel.Protocol(3000)).ask("GET /"); got != want {
			t.Errorf("%s: got %q, want %q", name, got, want)
		}
	}
}

func TestPaths_ApplyToOpenConnections(t *testing.T) {
	b := newPathsTestbed(t, echoServer(t))
	web, ops := b.as(identity.Service, "web"), b.as(identity.Service, "ops")
	unread, unaffected := b.connect(web, ""), b.connect(ops, "")
	want := func(c httpConn, request, want string) {
		t.Helper()
		if got := c.ask(request); got != want {
			t.Errorf("%s: got %q, want %q", request, got, want)
		}
	}
	want(unread, "GET /admin", "200 GET api/admin")
	want(unaffected, "GET /admin", "200 GET api/admin")
	b.restrict(adminForOps)
	b.in.enforcePolicy()
	want(unread, "GET /admin", "closed")
	want(unaffected, "GET /admin", "200 GET api/admin")

	read := b.connect(web, "")
	want(read, "GET /keys", "200 GET api/keys")
	b.restrict(adminForOps, rules.Path{Path: "/keys", Callers: adminForOps.Callers})
	b.in.enforcePolicy()
	want(read, "GET /", "200 GET api/")
	want(read, "GET /keys", "403")
}

func TestPaths_LimitedConnectionBehavesLikeTheInstances(t *testing.T) {
	b := newPathsTestbed(t, echoServer(t), adminForOps)
	c := b.connect(b.as(identity.Service, "web"), "")
	fmt.Fprint(c.Conn, "GET /close HTTP/1.1\r\nHost: api\r\n\r\n")
	if resp := orPanic(http.ReadResponse(c.Reader, nil)); resp.StatusCode != http.StatusOK || !resp.Close {
		t.Errorf("the caller was not told that the connection ends: %+v", resp)
	}

	c = b.connect(b.as(identity.Service, "web"), "")
	if got := c.ask("GET /ws", "Connection: Upgrade", "Upgrade: websocket"); got != "101" {
		t.Fatalf("a WebSocket got %s", got)
	}
	fmt.Fprintln(c.Conn, "ping")
	if got, err := c.ReadString('\n'); got != "ping\n" {
		t.Errorf("the WebSocket echoed %q, %v", got, err)
	}
}

func TestPaths_GRPCMethods(t *testing.T) {
	server, checks, l := grpc.NewServer(), health.NewServer(), orPanic(net.Listen("tcp", "127.0.0.1:0"))
	grpc_health_v1.RegisterHealthServer(server, checks)
	go server.Serve(l)
	defer server.Stop()
	b := newPathsTestbed(t, l.Addr().String(), rules.Path{Path: grpc_health_v1.Health_List_FullMethodName, Callers: adminForOps.Callers})
	secure := credentials.NewTLS(credential.ServiceTLS(b.issue(identity.Service, "web"), "api", nil))
	conn := orPanic(grpc.NewClient(b.address, grpc.WithTransportCredentials(secure)))
	defer conn.Close()
	client := grpc_health_v1.NewHealthClient(conn)

	stream := orPanic(client.Watch(t.Context(), &grpc_health_v1.HealthCheckRequest{}))
	orPanic(stream.Recv())
	if _, err := client.Check(t.Context(), &grpc_health_v1.HealthCheckRequest{Service: "none"}); status.Code(err) != codes.NotFound {
		t.Errorf("an allowed call got %v, want the instance's own status", err)
	}
	if _, err := client.List(t.Context(), &grpc_health_v1.HealthListRequest{}); status.Code(err) != codes.PermissionDenied {
		t.Errorf("a restricted call got %v", err)
	}
	checks.SetServingStatus("", grpc_health_v1.HealthCheckResponse_NOT_SERVING)
	if _, err := stream.Recv(); err != nil {
		t.Errorf("the refusal ended an open stream: %v", err)
	}
}

func TestPaths_PodsCallWithACertificateThatNamesTheirNamespace(t *testing.T) {
	b := newPathsTestbed(t, echoServer(t), adminForOps)
	own := b.issue(identity.Agent, "node1")
	certificates := &agent.Certificates{Dir: t.TempDir(), Agent: own, Log: slog.New(slog.DiscardHandler), Sign: func(workload string) credential.SignFunc {
		return func(_ context.Context, csr []byte) (_, _ []byte, err error) {
			id := identity.ID{TrustDomain: b.ca.TrustDomain(), Role: identity.Agent, Name: "node1"}
			cert, err := b.ca.Sign(csr, id, identity.ForAgentWorkload(workload))
			return cert, b.ca.Bundle(), err
		}
	}}
	m := &Machine{p: b.Proxy, cfg: MachineConfig{Credential: own, Certificates: certificates}}
	if got := b.connect(m.newWorkloadClient("ops.default"), "").ask("GET /admin"); got != "403" {
		t.Errorf("without a certificate of its own, a pod got %s", got)
	}
	b.background(func(ctx context.Context) { _ = certificates.Run(ctx) })
	for workload, want := range map[string]string{"ops.default": "200 GET api/admin", "shop.default": "403"} {
		b.await("the certificate is issued", func() bool {
			_, files, _ := certificates.Get(workload)
			return len(files.Cert) > 0
		})
		if got := b.connect(m.newWorkloadClient(workload), "").ask("GET /admin"); got != want {
			t.Errorf("%s: got %q, want %q", workload, got, want)
		}
	}
}
