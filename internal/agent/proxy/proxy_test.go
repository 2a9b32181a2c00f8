package proxy

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net"
	"net/http"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/miekg/dns"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/authz"
	"github.com/fairlead-platform/fairlead/internal/base/credential"
	"github.com/fairlead-platform/fairlead/internal/base/identity"
	"github.com/fairlead-platform/fairlead/internal/gateway/upstream"
	"github.com/fairlead-platform/fairlead/internal/testutil/porttest"
	"github.com/fairlead-platform/fairlead/view"
)

func TestLookups(t *testing.T) {
	b := newTestbed(t,
		service("api", view.Attributes{Tags: []view.Tag{{Name: "next"}}, Aliases: []string{"api.corp.test", "example.com"}}),
		service("localhost", view.Attributes{}), service("com", view.Attributes{}), service("example", view.Attributes{}),
		service("listed", view.Attributes{Callers: []string{"service/other"}}),
		service("hidden", view.Attributes{Callers: authz.Deny.Publish(nil)}))
	c := b.caller("web")
	api := c.lookUp("api", dns.TypeA)
	if !strings.HasPrefix(api, "198.19.") {
		t.Fatalf("api has the address %s", api)
	}
	for _, q := range []struct {
		name string
		kind uint16
		want string
	}{
		{"API.fairlead.internal", dns.TypeA, api},
		{"api.corp.test", dns.TypeA, api},
		{"api", dns.TypeAAAA, "NOERROR"}, // musl would take NXDOMAIN to mean that the name does not exist
		{"api.fairlead.internal", dns.TypeMX, "NOERROR"},
		{"next---api", dns.TypeA, b.addresses.assign("next---api").String()},
		{"old---api", dns.TypeA, "NXDOMAIN"},
		{"missing", dns.TypeA, "NXDOMAIN"},
		{"missing.fairlead.internal", dns.TypeA, "NXDOMAIN"},
		{"localhost", dns.TypeA, "NXDOMAIN"},
		{"hidden", dns.TypeA, "NXDOMAIN"},
		{"listed", dns.TypeA, b.addresses.assign("listed").String()}, // so that the refusal can be explained
		{"printer", dns.TypeA, outsideAddress},
		// Neither a service nor an alias shadows an outside domain, even after a search domain is appended.
		{"example.com", dns.TypeA, outsideAddress},
		{"example.com.fairlead.internal", dns.TypeA, "NXDOMAIN"},
	} {
		if got := c.lookUp(q.name, q.kind); got != q.want {
			t.Errorf("%s %s = %s, want %s", q.name, dns.TypeToString[q.kind], got, q.want)
		}
	}
}

func TestAddressTable_KeepsAddressesDespiteCollisions(t *testing.T) {
	path, network, log := filepath.Join(t.TempDir(), "addresses"), netip.MustParsePrefix("198.19.0.0/25"), slog.New(slog.DiscardHandler)
	table, names := loadAddresses(path, network, log), map[netip.Addr]string{}
	for i := range 60 {
		name := fmt.Sprint("service-", i)
		names[table.assign(name)] = name
	}
	if len(names) != 60 {
		t.Fatalf("60 names have %d addresses", len(names))
	}
	restarted := loadAddresses(path, network, log)
	for address, name := range names {
		if got := restarted.name(address); got != name || restarted.assign(name) != address {
			t.Errorf("after a restart, %s belongs to %q instead of %s", address, got, name)
		}
	}
}

func TestSelectPort(t *testing.T) {
	named := []view.Port{{Name: "web", Number: 8080, Protocol: view.HTTP}, {Name: "admin", Number: 9000, Protocol: view.TCP}}
	for _, c := range []struct {
		attributes view.Attributes
		number     int
		want       string
	}{
		{view.Attributes{Protocol: view.TCP}, 5432, " tcp"},
		{view.Attributes{Protocol: view.TCP, ServicePort: 6379}, 6379, " tcp"},
		{view.Attributes{Protocol: view.TCP, ServicePort: 6379}, 80, "none"},
		{view.Attributes{Protocol: view.HTTP, ServicePort: 8080}, 80, " http"},
		{view.Attributes{Protocol: view.HTTP, Ports: named}, 8080, " http"},
		{view.Attributes{Protocol: view.HTTP, Ports: named}, 9000, "admin tcp"},
		{view.Attributes{Protocol: view.HTTP, Ports: named}, 9001, "none"},
	} {
		name, protocol, ok := SelectPort(&view.Service{Attributes: c.attributes}, c.number)
		if got := fmt.Sprint(name, " ", protocol); ok != (c.want != "none") || ok && got != c.want {
			t.Errorf("port %d of %+v = %q, %t; want %q", c.number, c.attributes, got, ok, c.want)
		}
	}
}

// responders returns the distinct results of many requests.
func responders(transport http.RoundTripper, url string) string {
	seen := map[string]bool{}
	for range 100 {
		seen[get(transport, url)] = true
	}
	return strings.Join(slices.Sorted(maps.Keys(seen)), " ")
}

func TestHTTP_FollowsTheViewOnOpenConnections(t *testing.T) {
	for _, protocol := range []view.Protocol{view.HTTP, view.HTTP2} {
		t.Run(string(protocol), func(t *testing.T) {
			t.Parallel()
			old, sibling, next := httpInstance(t, "v1.0"), httpInstance(t, "v1.1"), httpInstance(t, "v2.0")
			attributes := func(revision string) view.Attributes {
				return view.Attributes{
					Protocol: protocol, Shares: []view.Share{{Percent: 100, Revisions: []string{revision}}},
					Tags: []view.Tag{{Name: "next", Revisions: []string{"v2"}}},
				}
			}
			b := newTestbed(t, service("api", attributes("v1"), old, sibling, endpoint("v1.2", porttest.Free(t)), next))
			c := b.caller("web")
			transport := c.transport()
			if protocol == view.HTTP2 {
				transport.Protocols = new(http.Protocols)
				transport.Protocols.SetUnencryptedHTTP2(true)
			}
			expect := func(url, want string) {
				t.Helper()
				if got := responders(transport, url); got != want {
					t.Errorf("%s is served by %q, want %q", url, got, want)
				}
			}
			expect("http://api", "v1.0 v1.1") // refused connections are retried
			expect("http://next---api", "v2.0")
			b.publish(service("api", attributes("v2"), old, next))
			c.awaitAck("api")
			expect("http://api", "v2.0")
			c.awaitReports("successes", 300, func(m *pb.ReportOutcomesRequest) (n uint32) {
				for _, row := range m.GetRows() {
					n += row.GetOk()
				}
				return n
			})
		})
	}
}

func TestPolicy_AppliesToOpenConnections(t *testing.T) {
	t.Parallel()
	publish := func(callers ...string) []view.Service {
		return []view.Service{
			service("api", view.Attributes{Callers: callers}, httpInstance(t, "v1.0")),
			service("db", view.Attributes{Callers: callers, Protocol: view.TCP}, tcpInstance(t, "d1.0")),
		}
	}
	b := newTestbed(t, publish("service/web")...)
	web, other := b.caller("web"), b.caller("other")
	transport := web.transport()
	id, conn := web.greeting("db:5432")
	if got := get(transport, "http://api"); got != "v1.0" || id != "d1.0" {
		t.Fatalf("the allowed caller gets %q and %q", got, id)
	}
	if id, _ := other.greeting("db:5432"); id != "error" || get(other.transport(), "http://api") != "403 denied" {
		t.Errorf("another caller is not refused")
	}
	other.awaitReports("denials", 2, func(m *pb.ReportOutcomesRequest) (n uint32) {
		for _, row := range m.GetUnsent() {
			n += row.GetDenied()
		}
		return n
	})
	b.publish(publish("service/other")...)
	b.await("the first caller is refused", func() bool { return get(transport, "http://api") == "403 denied" && !echoes(conn) })
	b.await("the second is allowed", func() bool { return get(other.transport(), "http://api") == "v1.0" })
}

func TestTCP_RetriesAndDrains(t *testing.T) {
	t.Parallel()
	attributes := view.Attributes{Protocol: view.TCP, ServicePort: 3306, DrainSeconds: 1}
	b := newTestbed(t, service("db", attributes, tcpInstance(t, "v1.0"), endpoint("v1.1", porttest.Free(t))))
	c := b.caller("web")
	for range 20 {
		id, conn := c.greeting("db:3306") // the server speaks first
		if id != "v1.0" {
			t.Fatalf("the greeting is %q", id)
		}
		conn.Close()
		b.await("the connection ends", func() bool { return c.open.Load() == 0 })
	}
	if id, _ := c.greeting("db:3307"); id != "error" {
		t.Errorf("an undeclared port reaches %s", id)
	}
	_, old := c.greeting("db:3306")
	b.publish(service("db", attributes, tcpInstance(t, "v2.0")))
	c.awaitAck("db")
	id, current := c.greeting("db:3306")
	b.await("the drain time ends the old connection", func() bool { return !echoes(old) })
	if id != "v2.0" || !echoes(current) {
		t.Errorf("the new connection, to %s, does not work", id)
	}
}

func TestFlood_AffectsOnlyItsWorkload(t *testing.T) {
	b := newTestbed(t, service("db", view.Attributes{Protocol: view.TCP}, tcpInstance(t, "v1.0")))
	flooder := b.caller("flooder")
	for i := range b.cfg.MaxConnections + 1 {
		if id, _ := flooder.greeting("db:1"); (id == "error") != (i == b.cfg.MaxConnections) {
			t.Errorf("connection %d gets %q", i, id)
		}
	}
	if id, _ := b.caller("web").greeting("db:1"); id != "v1.0" {
		t.Errorf("another workload gets %q", id)
	}
}

func TestDrain_LetsOpenConnectionsFinish(t *testing.T) {
	b := newTestbed(t, service("api", view.Attributes{}, httpInstance(t, "v1.0")), service("db", view.Attributes{Protocol: view.TCP}, tcpInstance(t, "d1.0")))
	c := b.caller("web")
	transport := c.transport()
	get(transport, "http://api")
	_, conn := c.greeting("db:1")
	drained := make(chan struct{})
	b.background(func(ctx context.Context) {
		b.Drain(ctx)
		close(drained)
	})
	transport.DialContext = nil // a new connection would go to the successor
	b.await("the HTTP client is told to reconnect", func() bool {
		resp, err := (&http.Client{Transport: transport}).Head("http://api")
		b.check(err)
		return resp.Close
	})
	select {
	case <-drained:
		t.Error("the drain ended while a TCP connection was open")
	default:
	}
	if !echoes(conn) {
		t.Error("the TCP connection broke")
	}
	conn.Close()
	<-drained
}

func TestLookups_IgnoreOtherUsers(t *testing.T) {
	c := newTestbed(t, service("api", view.Attributes{})).caller("web")
	ask := func(user uint32, timeout time.Duration) error {
		conn, err := net.ListenPacket("udp4", "127.0.0.1:0")
		c.b.check(err)
		c.ServeLookups(t.Context(), conn, user)
		_, _, err = (&dns.Client{Timeout: timeout}).Exchange(new(dns.Msg).SetQuestion("api.", dns.TypeA), conn.LocalAddr().String())
		return err
	}
	if err := ask(uint32(os.Getuid()), hangTimeout); err != nil {
		t.Errorf("the instance's own user gets no answer: %v", err)
	}
	if ask(uint32(os.Getuid())+1, 300*time.Millisecond) == nil {
		t.Error("another user gets an answer")
	}
}

func TestConnect_ConcealedServiceLooksLikeAnUnusedAddress(t *testing.T) {
	b := newTestbed(t, service("hidden", view.Attributes{Callers: authz.Deny.Publish(nil)}, httpInstance(t, "v1.0")))
	c, hidden := b.caller("web"), b.addresses.assign("hidden")
	for _, address := range []netip.Addr{hidden, hidden.Next()} {
		transport := &http.Transport{DialContext: func(context.Context, string, string) (net.Conn, error) {
			return c.dialAddress(netip.AddrPortFrom(address, 80))
		}}
		if got := get(transport, "http://scan"); got != "error" {
			t.Errorf("%s responds with %q", address, got)
		}
	}
}

func TestRevokedWorkload_CallsNothing(t *testing.T) {
	t.Parallel()
	b := newTestbed(t, service("db", view.Attributes{Protocol: view.TCP}, tcpInstance(t, "d1.0")))
	c := b.caller("web")
	id, open := c.greeting("db:1")
	c.revoked.Store(true)
	b.await("the open connection ends", func() bool { return !echoes(open) })
	conn, err := c.dialAddress(netip.AddrPortFrom(b.addresses.assign("db"), 1))
	b.check(err)
	if id != "d1.0" || readWord(conn) != "error" || c.lookUp("db", dns.TypeA) != "NXDOMAIN" {
		t.Errorf("the workload reached %s, and can still resolve or call it", id)
	}
}

// While a program restarts, callers must be refused before they send anything, even if another user has its port.
func TestInbound_RefusesUnlessTheInstanceHasItsPort(t *testing.T) {
	b, own := newTestbed(t), uint32(os.Geteuid())
	listening := tcpInstance(t, "v1.0").Address
	for name, c := range map[string]struct {
		backend string
		owner   uint32
		refused bool
	}{"listening": {listening, own, false}, "restarting": {porttest.Free(t), own, true}, "taken": {listening, own + 1, true}} {
		in := &inbound{p: b.Proxy, service: "db", backend: c.backend, owner: &c.owner}
		in.credential, _ = credential.Open(t.TempDir()) // without one, a handshake fails with an alert
		l, err := net.ListenTCP("tcp", &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1)})
		b.check(err)
		defer l.Close()
		go func() {
			if conn, err := l.AcceptTCP(); err == nil {
				in.serve(conn)
			}
		}()
		pool := upstream.NewPool(l.Addr().String())
		pool.SetMTLS(&upstream.MTLS{Service: "db", Handshaker: identity.ServiceClient{Credential: in.credential}})
		if _, _, err := pool.DialTCP(t.Context(), "", ""); errors.Is(err, syscall.ECONNREFUSED) != c.refused {
			t.Errorf("%s: the client gets %v", name, err)
		}
	}
}
