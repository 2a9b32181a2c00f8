package proxy

import (
	"context"
	"io"
	"net"
	"net/http"
	"net/netip"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/agent/downstream"
	"github.com/fairlead-platform/fairlead/internal/base/authz"
	"github.com/fairlead-platform/fairlead/internal/base/credential"
	"github.com/fairlead-platform/fairlead/internal/base/identity"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/view"
)

// portsTestbed has the service shop-db, whose one instance is in the application shop.
type portsTestbed struct {
	*testbed
	ca *identity.CA
}

func newPortsTestbed(t *testing.T) *portsTestbed {
	ca := orPanic(identity.OpenCA(filepath.Join(t.TempDir(), "ca"), identity.CAOptions{}))
	t.Cleanup(func() { ca.Close() })
	return &portsTestbed{newTestbed(t), ca}
}

// issue returns a certificate. A service belongs to the application with which its name begins.
func (b *portsTestbed) issue(role identity.Role, name string) *credential.Dir {
	key, dir := orPanic(credential.NewKey()), b.t.TempDir()
	application, _, _ := strings.Cut(name, "-")
	id := identity.ID{TrustDomain: b.ca.TrustDomain(), Role: role, Name: name}
	cert := orPanic(b.ca.Sign(orPanic(key.NewCSR()), id, identity.InApplication(application)))
	b.check(credential.Files{Key: key.PEM, Cert: cert, Bundle: b.ca.Bundle()}.Write(dir))
	return orPanic(credential.Open(dir))
}

// deploy publishes shop-db. On its main port, 5432, it greets with "main", and on 3000 and 4000 with their numbers.
// Port 3000 refuses its first connections, as while a program starts.
func (b *portsTestbed) deploy(further furtherPorts, refusals int, callers ...string) {
	inside := map[int]string{3000: tcpInstance(b.t, "3000").Address, 4000: tcpInstance(b.t, "4000").Address}
	further.application = "shop"
	in := &inbound{
		p: b.Proxy, service: "shop-db", credential: b.issue(identity.Service, "shop-db"), open: inboundConns{}, further: further,
		dial: func(ctx context.Context, port int) (net.Conn, error) {
			if port == 3000 && refusals > 0 {
				refusals--
				return nil, syscall.ECONNREFUSED
			}
			if inside[port] == "" {
				return nil, syscall.ECONNREFUSED
			}
			return new(net.Dialer).DialContext(ctx, "tcp", inside[port])
		},
	}
	l := orPanic(net.ListenTCP("tcp", &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1)}))
	b.t.Cleanup(func() { l.Close() })
	go func() {
		for conn, err := l.AcceptTCP(); err == nil; conn, err = l.AcceptTCP() {
			in.serve(conn)
		}
	}()
	e := tcpInstance(b.t, "main")
	e.Metadata = view.Metadata{Tunnel: int(netip.MustParseAddrPort(l.Addr().String()).Port())}.Encode()
	b.publish(service("shop-db", view.Attributes{
		Deployed: true, Protocol: view.TCP, ServicePort: 5432, FurtherPorts: further.Ports, AllPorts: further.All, Callers: callers,
	}, e))
}

// workload returns a caller of a service identity, whose connections present the certificate of role.
func (b *portsTestbed) workload(role identity.Role, name string) *testCaller {
	c := &testCaller{b: b.testbed}
	c.Caller = b.NewCaller(CallerConfig{
		Identity: downstream.Identity{Caller: authz.Caller{Role: authz.RoleService, Name: name}},
		MTLS:     identity.ServiceClient{Credential: b.issue(role, name)},
		Report:   func(*pb.ReportOutcomesRequest) {},
	})
	b.background(c.Run)
	return c
}

func TestFurtherPorts_WhoReachesWhich(t *testing.T) {
	declared, all := fleet.Tunnel{Ports: []uint32{3000}}, fleet.Tunnel{All: true}
	forWeb := fleet.Tunnel{All: true, Callers: []string{"shop-web"}}
	for name, c := range map[string]struct {
		tunnel fleet.Tunnel
		policy string
		role   identity.Role
		caller string
		want   string // the greetings on 3000, 5000, 4000 and 5432
	}{
		"a declared port":                {declared, "", identity.Service, "blog-web", "3000 error error main"},
		"the application":                {all, "", identity.Service, "shop-web", "3000 error 4000 main"},
		"another application":            {all, "", identity.Service, "blog-web", "error error error main"},
		"a caller that the policy lists": {all, "service/blog-web", identity.Service, "blog-web", "3000 error 4000 main"},
		"a caller that it omits":         {all, "service/blog-web", identity.Service, "shop-web", "error error error error"},
		"the same network":               {forWeb, "", identity.Service, "shop-web", "3000 error 4000 main"},
		"another network":                {forWeb, "", identity.Service, "shop-mail", "error error error main"},
		"a gateway's certificate":        {declared, "", identity.Gateway, "shop-gw", "error error error main"},
	} {
		t.Run(name, func(t *testing.T) {
			b := newPortsTestbed(t)
			b.deploy(furtherPorts{Tunnel: c.tunnel}, 0, strings.Fields(c.policy)...)
			caller := b.workload(c.role, c.caller)
			var got []string
			for _, port := range []string{"3000", "5000", "4000", "5432"} {
				word, _ := caller.greeting("shop-db:" + port)
				got = append(got, word)
			}
			if got := strings.Join(got, " "); got != c.want {
				t.Errorf("got %s, want %s", got, c.want)
			}
		})
	}
}

func TestFurtherPorts_CallWaitsWhileTheInstanceStarts(t *testing.T) {
	b := newPortsTestbed(t)
	b.deploy(furtherPorts{Tunnel: fleet.Tunnel{All: true}, attached: time.Now().Add(hangTimeout)}, 3)
	if word, conn := b.workload(identity.Service, "shop-web").greeting("shop-db:3000"); word != "3000" || !echoes(conn) {
		t.Errorf("got %s", word)
	}
}

// Nothing in a Compose file says what a published port carries.
func TestGuessedHTTPPort_CarriesAnyProtocol(t *testing.T) {
	guessed := view.Attributes{Deployed: true, AllPorts: true, ServicePort: 7233}
	c := newTestbed(t, service("api", guessed, httpInstance(t, "v1.0")), service("mail", guessed, tcpInstance(t, "m1.0"))).caller("web")
	if word, conn := c.greeting("mail:7233"); word != "m1.0" || !echoes(conn) {
		t.Errorf("a server that speaks first said %s", word)
	}
	for _, major := range []int{1, 2} {
		transport := c.transport()
		transport.Protocols = new(http.Protocols)
		transport.Protocols.SetHTTP1(major == 1)
		transport.Protocols.SetUnencryptedHTTP2(major == 2)
		resp, err := (&http.Client{Transport: transport}).Get("http://api:7233")
		c.b.check(err)
		body, _ := io.ReadAll(resp.Body)
		if resp.Body.Close(); string(body) != "v1.0" || resp.ProtoMajor != major {
			t.Errorf("HTTP/%d got %s %q", major, resp.Proto, body)
		}
	}
}

// A database waits for its pooled connections before it shuts down.
func TestHandover_EndsOpenConnections(t *testing.T) {
	t.Parallel()
	attributes, old := view.Attributes{Deployed: true, Protocol: view.TCP, DrainSeconds: 3600}, tcpInstance(t, "d1.0")
	b := newTestbed(t, service("db", attributes, old))
	c := b.caller("web")
	_, pooled := c.greeting("db:5432")
	old.Stopped, old.Verdict = true, view.Unknown
	b.publish(service("db", attributes, old))
	c.awaitAck("db")
	b.publish(service("db", attributes, tcpInstance(t, "d2.0")))
	word, next := c.greeting("db:5432")
	b.await("the pooled connection ends", func() bool { return !echoes(pooled) })
	if word != "d2.0" || !echoes(next) {
		t.Errorf("a new connection reached %s, or has ended too", word)
	}
}
