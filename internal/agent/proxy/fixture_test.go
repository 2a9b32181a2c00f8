package proxy

import (
	"context"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/miekg/dns"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/agent/downstream"
	"github.com/fairlead-platform/fairlead/internal/base/authz"
	"github.com/fairlead-platform/fairlead/internal/schema/viewdiff"
	"github.com/fairlead-platform/fairlead/internal/stream/viewclient"
	"github.com/fairlead-platform/fairlead/internal/stream/viewwatch"
	"github.com/fairlead-platform/fairlead/view"
)

// hangTimeout ends a wait that would otherwise never return.
const hangTimeout = 3 * time.Minute

// testbed is a Proxy on a real hub. It plays the parts of the agent and of the machine's name server.
type testbed struct {
	*Proxy
	t        *testing.T
	views    viewwatch.Watch
	counter  uint64
	services map[string]view.Service
	applied  map[string]uint64 // by caller and service
	names    map[uint64]string // of the hub's clients
}

func (*testbed) Retain(string) error                                      { return nil }
func (*testbed) Release(string)                                           {}
func (*testbed) ClientsChanged()                                          {}
func (*testbed) NewReporter(authz.Caller) func(*pb.ReportOutcomesRequest) { return nil }

func (b *testbed) background(f func(context.Context)) {
	var wg sync.WaitGroup
	wg.Go(func() { f(b.t.Context()) })
	b.t.Cleanup(wg.Wait)
}

func (b *testbed) check(err error) {
	b.t.Helper()
	if err != nil {
		b.t.Fatal(err)
	}
}

func (b *testbed) await(description string, done func() bool) {
	b.t.Helper()
	for deadline := time.Now().Add(hangTimeout); !done(); time.Sleep(2 * time.Millisecond) {
		if time.Now().After(deadline) {
			b.t.Fatalf("timed out waiting until %s", description)
		}
	}
}

// outsideAddress is the address of example.com, and of the machine "printer".
const outsideAddress = "192.0.2.1"

func newTestbed(t *testing.T, services ...view.Service) *testbed {
	b := &testbed{t: t, services: map[string]view.Service{}, applied: map[string]uint64{}, names: map[uint64]string{}}
	hub := downstream.New(downstream.Config{
		Views: &b.views, Upstream: b,
		Status: func(string) (viewclient.ViewStatus, time.Duration, bool) { return viewclient.ViewStatus{}, 0, true },
	})
	outside, err := net.ListenPacket("udp", "127.0.0.1:0")
	b.check(err)
	t.Cleanup(func() { outside.Close() })
	go dns.ActivateAndServe(nil, outside, dns.HandlerFunc(func(w dns.ResponseWriter, q *dns.Msg) {
		r, name := new(dns.Msg).SetRcode(q, dns.RcodeNameError), q.Question[0].Name
		if name == "example.com." || name == "printer." || name == "redis.shop.svc.cluster.local." {
			r.Rcode, r.Answer = dns.RcodeSuccess, []dns.RR{&dns.A{Hdr: dns.RR_Header{Name: name, Rrtype: dns.TypeA, Class: dns.ClassINET}, A: net.ParseIP(outsideAddress)}}
		}
		w.WriteMsg(r)
	}))
	b.Proxy, err = New(Config{
		Hub: hub, Self: downstream.Identity{Caller: authz.Caller{Role: authz.RoleHost, Name: "h"}}, Network: netip.MustParsePrefix("198.19.0.0/17"),
		AddressFile: filepath.Join(t.TempDir(), "addresses"), NameServers: func() []string { return []string{outside.LocalAddr().String()} },
		OnRefused: func(string, string) {}, MaxConnections: 8, Totals: new(Totals), Log: slog.New(slog.DiscardHandler),
	})
	b.check(err)
	b.background(func(ctx context.Context) { hub.Run(ctx) })
	b.background(func(ctx context.Context) { b.Run(ctx) })
	b.publish(services...)
	return b
}

// publish delivers views and the directory, and waits until the proxy has the latter.
func (b *testbed) publish(services ...view.Service) {
	b.counter++
	directory := view.Service{Name: view.DirectoryName, Version: view.Version{Incarnation: "i", Epoch: 1, Counter: b.counter}}
	for _, v := range services {
		v.Version = directory.Version
		b.services[v.Name] = v
		b.views.Deliver(&v, viewdiff.Adds, nil)
	}
	for _, v := range b.services {
		e := view.DirectoryEntry{Name: v.Name, Aliases: v.Aliases, Callers: v.Callers, CallerPaths: v.CallerPaths, Application: v.Application, Claimant: v.Claimant}
		for _, tag := range v.Tags {
			e.Tags = append(e.Tags, tag.Name)
		}
		if !v.Deleted {
			directory.Directory = append(directory.Directory, e)
		}
	}
	slices.SortFunc(directory.Directory, func(x, y view.DirectoryEntry) int { return strings.Compare(x.Name, y.Name) })
	b.views.Deliver(&directory, viewdiff.Adds, nil)
	b.await("the proxy has the directory", func() bool { return b.directory.Load() == &directory })
}

// testCaller is a workload.
type testCaller struct {
	*Caller
	b       *testbed
	mu      sync.Mutex
	revoked atomic.Bool
	reports []*pb.ReportOutcomesRequest
}

func (b *testbed) caller(name string) *testCaller {
	c := &testCaller{b: b}
	c.Caller = b.NewCaller(CallerConfig{
		Identity: downstream.Identity{Caller: authz.Caller{Role: authz.RoleService, Name: name}},
		Revoked:  c.revoked.Load,
		Report: func(m *pb.ReportOutcomesRequest) {
			c.mu.Lock()
			defer c.mu.Unlock()
			c.reports = append(c.reports, m)
		},
	})
	b.background(c.Run)
	return c
}

// awaitAck waits until the caller has acknowledged the latest view of a service.
func (c *testCaller) awaitAck(service string) {
	c.b.t.Helper()
	c.b.await("the view is acknowledged", func() bool {
		for _, client := range c.b.cfg.Hub.TakeUpdates(false, "i") {
			if client.GetName() != "" {
				c.b.names[client.GetId()] = client.GetName()
			}
			for _, row := range client.GetViews() {
				c.b.applied[c.b.names[client.GetId()]+" "+row.GetService()] = row.GetCounter()
			}
		}
		return c.b.applied[c.cfg.Identity.String()+" "+service] == c.b.services[service].Version.Counter
	})
}

// awaitReports waits until the sum of count over the caller's reports is want.
func (c *testCaller) awaitReports(description string, want uint32, count func(*pb.ReportOutcomesRequest) uint32) {
	c.b.t.Helper()
	c.b.await(fmt.Sprint("the reports have ", want, " ", description), func() bool {
		c.mu.Lock()
		defer c.mu.Unlock()
		var sum uint32
		for _, m := range c.reports {
			sum += count(m)
		}
		return sum == want
	})
}

// lookUp returns the response code, followed by any address.
func (c *testCaller) lookUp(name string, kind uint16) string {
	r := c.respond(new(dns.Msg).SetQuestion(name+".", kind), "udp")
	if len(r.Answer) > 0 {
		return r.Answer[0].(*dns.A).A.String()
	}
	return dns.RcodeToString[r.Rcode]
}

// dial connects as a program would, to NAME:PORT.
func (c *testCaller) dial(address string) (*net.TCPConn, error) {
	name, port, _ := strings.Cut(address, ":")
	to, err := netip.ParseAddrPort(c.lookUp(name, dns.TypeA) + ":" + port)
	if err != nil {
		return nil, err
	}
	return c.dialAddress(to)
}

func (c *testCaller) dialAddress(to netip.AddrPort) (*net.TCPConn, error) {
	l, err := net.ListenTCP("tcp", &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1)})
	if err != nil {
		return nil, err
	}
	defer l.Close()
	conn, err := net.DialTCP("tcp", nil, l.Addr().(*net.TCPAddr))
	if err != nil {
		return nil, err
	}
	c.b.t.Cleanup(func() { conn.Close() })
	accepted, err := l.AcceptTCP()
	if err == nil {
		c.Connect(accepted, to)
	}
	return conn, conn.SetDeadline(time.Now().Add(hangTimeout))
}

func (c *testCaller) transport() *http.Transport {
	return &http.Transport{DialContext: func(_ context.Context, _, address string) (net.Conn, error) { return c.dial(address) }}
}

// get returns the body of a successful response, or else the proxy's error code, or "error".
func get(transport http.RoundTripper, url string) string {
	resp, err := (&http.Client{Transport: transport}).Get(url)
	if err != nil {
		return "error"
	}
	defer resp.Body.Close()
	body, _ := io.ReadAll(resp.Body)
	if resp.StatusCode != http.StatusOK {
		return fmt.Sprint(resp.StatusCode, " ", resp.Header.Get("Fairlead-Error"))
	}
	return string(body)
}

func endpoint(id, address string) view.Endpoint {
	revision, _, _ := strings.Cut(id, ".")
	return view.Endpoint{ID: id, Revision: revision, Address: address, Weight: view.FullWeight, Verdict: view.Eligible}
}

// httpInstance starts a server that responds with its ID, which is REVISION.N.
func httpInstance(t *testing.T, id string) view.Endpoint {
	s := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { io.WriteString(w, id) }))
	s.Config.Protocols = new(http.Protocols)
	s.Config.Protocols.SetHTTP1(true)
	s.Config.Protocols.SetUnencryptedHTTP2(true)
	s.Start()
	t.Cleanup(s.Close)
	return endpoint(id, s.Listener.Addr().String())
}

// tcpInstance starts a server that greets each client with its ID, and then echoes.
func tcpInstance(t *testing.T, id string) view.Endpoint {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { l.Close() })
	go func() {
		for conn, err := l.Accept(); err == nil; conn, err = l.Accept() {
			go func() {
				defer conn.Close()
				fmt.Fprintln(conn, id)
				io.Copy(conn, conn)
			}()
		}
	}()
	return endpoint(id, l.Addr().String())
}

// greeting connects to a tcpInstance, and returns its ID or "error".
func (c *testCaller) greeting(address string) (string, *net.TCPConn) {
	conn, err := c.dial(address)
	if err != nil {
		return "error", nil
	}
	return readWord(conn), conn
}

func readWord(r io.Reader) (word string) {
	if _, err := fmt.Fscanln(r, &word); err != nil {
		return "error"
	}
	return word
}

func echoes(conn net.Conn) bool {
	fmt.Fprintln(conn, "ping")
	return readWord(conn) == "ping"
}

func service(name string, attributes view.Attributes, endpoints ...view.Endpoint) view.Service {
	return view.Service{Name: name, Attributes: attributes, Endpoints: endpoints}
}
