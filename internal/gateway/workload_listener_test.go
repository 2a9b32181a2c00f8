package gateway_test

import (
	"bufio"
	"crypto/tls"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/fairlead-platform/fairlead/internal/base/authz"
	"github.com/fairlead-platform/fairlead/internal/base/credential"
	"github.com/fairlead-platform/fairlead/internal/base/identity"
	"github.com/fairlead-platform/fairlead/internal/gateway"
	"github.com/fairlead-platform/fairlead/internal/gateway/crossregion"
	"github.com/fairlead-platform/fairlead/internal/schema/federation"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/internal/testutil/mtlstest"
	"github.com/fairlead-platform/fairlead/view"
)

// workloads has the identities for tests of a gateway's service to workloads.
type workloads struct {
	t       *testing.T
	ca      *mtlstest.CA
	own     atomic.Pointer[credential.Credential] // the gateway's
	revoked identity.RevocationList
}

func newWorkloads(t *testing.T) *workloads {
	w := &workloads{t: t, ca: mtlstest.NewCA(t, identity.CAOptions{})}
	w.own.Store(w.ca.Issue("gateway/g1"))
	return w
}

func (w *workloads) configure(c *gateway.Config) {
	c.Revoked, c.MTLS = &w.revoked, identity.ServiceClient{Credential: w.own.Load()}
	c.PeerAt = identity.PeerAt
	c.HostTLS = &tls.Config{
		ClientAuth: tls.RequestClientCert, NextProtos: []string{"h2", "http/1.1"},
		GetCertificate: func(*tls.ClientHelloInfo) (*tls.Certificate, error) { return &w.own.Load().TLS, nil },
		VerifyConnection: func(cs tls.ConnectionState) error {
			if len(cs.PeerCertificates) == 0 {
				return nil
			}
			return w.own.Load().Verifier(time.Now()).VerifyChain(cs.PeerCertificates)
		},
	}
}

// start returns a gateway on which hello is hidden, asleep and restricted, and the view of hello.
func (w *workloads) start(protocol view.Protocol) (*fixture, *fakeViews, view.Service) {
	views := &fakeViews{}
	r := newFixture(w.t, w.configure, func(c *gateway.Config) { c.Views, c.Drain = views, 100*time.Millisecond })
	hidden := route("hello", 1)
	hidden.Visibility = routing.Hidden
	hidden.Splits = append(hidden.Splits, route("hello", 2).Splits[0])
	hidden.Splits[1].Percent, hidden.Splits[1].Tag = 0, "canary"
	r.tables.publish(1, hidden, route("other", 1))
	v := view.Service{Name: "hello", Attributes: view.Attributes{
		Protocol: protocol, Callers: authz.Deny.Publish([]string{"service/web"}), Deployed: true, ScaledToZero: true, DrainSeconds: 1,
		Shares: []view.Share{{Percent: 100, Revisions: []string{"hello-00001"}}, {Revisions: []string{"hello-00002"}}},
		Tags:   []view.Tag{{Name: "canary", Revisions: []string{"hello-00002"}}},
	}}
	for _, name := range []string{"hello-00001", "hello-00002"} {
		v.Endpoints = append(v.Endpoints, view.Activator(view.MTLSScheme+r.g.HostAddr().String(), name, ""))
	}
	r.host("h0") // the gateway is running
	views.publish(new(v))
	return r, views, v
}

// dispatcher returns a node proxy's dispatcher for the workload web.
func (w *workloads) dispatcher(v view.Service) *gateway.Dispatcher {
	d := gateway.NewDispatcher(gateway.DispatcherConfig{
		MTLS: identity.ServiceClient{Credential: w.ca.Issue("service/web")}, OnRefused: func(string, string) {},
		Retries: prometheus.NewCounter(prometheus.CounterOpts{Name: "retries"}), Log: slog.New(slog.DiscardHandler),
	}, &v)
	w.t.Cleanup(d.Close)
	return d
}

func (w *workloads) dial(r *fixture, serverName string, c *credential.Credential) lineConn {
	cfg := &tls.Config{ServerName: serverName, InsecureSkipVerify: true}
	if c != nil {
		cfg.Certificates = []tls.Certificate{c.TLS}
	}
	conn, err := tls.Dial("tcp", r.g.HostAddr().String(), cfg)
	if err != nil {
		w.t.Fatal(err)
	}
	return newLineConn(w.t, conn)
}

type lineConn struct {
	net.Conn
	lines *bufio.Reader
}

func newLineConn(t *testing.T, c net.Conn) lineConn {
	c.SetDeadline(time.Now().Add(20 * time.Second))
	t.Cleanup(func() { c.Close() })
	return lineConn{c, bufio.NewReader(c)}
}

// exchange sends text, and returns the next line or "" if there is none.
func (c lineConn) exchange(text string) string {
	io.WriteString(c, text)
	line, _ := c.lines.ReadString('\n')
	return strings.TrimSpace(line)
}

// greeter speaks first, and then echoes.
func greeter(greeting string) func(net.Conn) {
	return func(c net.Conn) {
		fmt.Fprintln(c, greeting)
		io.Copy(c, c)
	}
}

func TestWorkloads_OnlyAllowedCallersAreServed(t *testing.T) {
	t.Parallel()
	w := newWorkloads(t)
	r, _, _ := w.start(view.HTTP)
	h := r.host("h1")
	h.offer(instance{ID: "a", Service: "hello", Revision: "hello-00001", Address: r.backend(named("hello"))}, 1)
	h.synced()
	w.revoked.Add([]string{"host/stolen"})
	const host = "hello.fairlead.internal"
	for name, c := range map[string]struct {
		serverName string
		client     *credential.Credential
		want       string
	}{
		"allowed":          {host, w.ca.Issue("service/web"), "HTTP/1.1 200 OK"},
		"not listed":       {host, w.ca.Issue("service/batch"), ""},
		"exempt from list": {host, w.ca.Issue("host/h1"), ""},
		"anonymous":        {host, nil, ""},
		"revoked host":     {host, w.ca.Issue("service/web", identity.ForHost("stolen")), ""},
		"other CA":         {host, mtlstest.NewCA(t, identity.CAOptions{}).Issue("service/web"), ""},
		"unknown policy":   {"other.fairlead.internal", w.ca.Issue("service/web"), ""},
		"region signal":    {crossregion.SignalHost, nil, "HTTP/1.1 404 Not Found"},
	} {
		// The Host header selects no service, or else "allowed" would wait for an instance of other.
		header := "other.fairlead.internal"
		if name != "allowed" {
			header = host
		}
		if got := w.dial(r, c.serverName, c.client).exchange("GET / HTTP/1.1\r\nHost: " + header + "\r\n\r\n"); got != c.want {
			t.Errorf("%s: response = %q, want %q", name, got, c.want)
		}
	}
	if resp, _ := r.get(host, "/"); resp.StatusCode != http.StatusNotFound {
		t.Errorf("the public listener responded with %d", resp.StatusCode)
	}
}

func TestWorkloads_RequestWaitsForAnInstance(t *testing.T) {
	t.Parallel()
	for _, protocol := range []view.Protocol{view.HTTP, view.HTTP2} {
		t.Run(string(protocol), func(t *testing.T) {
			w := newWorkloads(t)
			r, _, v := w.start(protocol)
			d, h := w.dispatcher(v), r.host("h1")
			for tag, name := range map[string]string{"": "hello-00001", "canary": "hello-00002"} {
				resp, done := httptest.NewRecorder(), make(chan struct{})
				go func() {
					defer close(done)
					d.ServeHTTP(resp, httptest.NewRequest(http.MethodGet, "http://hello/", nil), tag, nil)
				}()
				r.awaitQueued(1)
				address := mtlstest.Serve(t, mtlstest.ServerTLS(w.ca.Issue("service/hello")), http.HandlerFunc(func(w http.ResponseWriter, q *http.Request) {
					fmt.Fprint(w, name, " ", q.Header.Get("X-Forwarded-Proto"))
				}))
				h.offer(instance{ID: name + "-a", Service: "hello", Revision: name, Address: address, MTLS: true}, 1)
				if <-done; resp.Body.String() != name+" http" {
					t.Errorf("tag %q: response = %d %q", tag, resp.Code, resp.Body)
				}
			}
		})
	}
}

func TestWorkloads_ConnectionOutlivesTheWakeUp(t *testing.T) {
	t.Parallel()
	w := newWorkloads(t)
	r, _, v := w.start(view.TCP)
	d, h := w.dispatcher(v), r.host("h1")
	proxy := r.rawBackend(func(c net.Conn) {
		done := make(chan struct{})
		d.ServeTCP(c.(*net.TCPConn), "canary", func() { close(done) })
		<-done
	})
	socket, err := net.Dial("tcp", proxy)
	if err != nil {
		t.Fatal(err)
	}
	c := newLineConn(t, socket)
	r.awaitQueued(1)
	address := r.rawBackend(greeter("ready"))
	h.offer(instance{ID: "a", Service: "hello", Revision: "hello-00002", Address: address, Protocol: "tcp"}, 1)
	if got := c.exchange(""); got != "ready" {
		t.Fatalf("greeting = %q", got)
	}
	// The proxy's view drops the gateway. The gateway's stays as it is, as without a control plane.
	v.ScaledToZero, v.Endpoints = false, []view.Endpoint{{ID: "a", Revision: "hello-00002", Address: address, Weight: view.FullWeight}}
	d.Tick(false)
	d.SetView(&v)
	time.Sleep(v.Drain() + 1200*time.Millisecond)
	if loads := d.Tick(false).Loads; len(loads) > 0 {
		t.Errorf("the proxy reports %v, which the gateway does too", loads)
	}
	if got := c.exchange("ping\n"); got != "ping" {
		t.Errorf("after the drain time, the echo is %q", got)
	}
	r.stop() // it must not wait for the connection for ever
}

func TestWorkloads_OpenConnectionsAreCheckedAgain(t *testing.T) {
	t.Parallel()
	for _, change := range []string{"policy", "revocation", "retired root"} {
		t.Run(change, func(t *testing.T) {
			w := newWorkloads(t)
			r, views, v := w.start(view.TCP)
			r.host("h1").offer(instance{ID: "a", Service: "hello", Revision: "hello-00001", Address: r.rawBackend(greeter("ready"))}, 1)
			c := w.dial(r, "hello.fairlead.internal", w.ca.Issue("service/web"))
			if got := c.exchange(""); got != "ready" {
				t.Fatalf("greeting = %q", got)
			}
			switch change {
			case "policy":
				v.Callers = []string{"service/batch"}
				views.publish(&v)
			case "revocation":
				w.revoked.Add([]string{"service/web"})
			default:
				w.own.Store(mtlstest.NewCA(t, identity.CAOptions{}).Issue("gateway/g1"))
			}
			c.SetDeadline(time.Time{})
			until(t, "the connection ends", func() bool { return c.exchange("ping\n") == "" })
		})
	}
}

func TestDispatcher_GatewayIdentityIsOnlyForActivators(t *testing.T) {
	t.Parallel()
	w := newWorkloads(t)
	for id, c := range map[string]struct {
		server string
		want   int
	}{
		view.ActivatorPrefix + "a": {"gateway/g1", http.StatusOK},
		view.ActivatorPrefix + "b": {"service/hello", http.StatusBadGateway},
		"instance":                 {"gateway/hello", http.StatusBadGateway},
	} {
		address := mtlstest.Serve(t, mtlstest.ServerTLS(w.ca.Issue(c.server)), echoClient)
		d := w.dispatcher(view.Service{Name: "hello", Endpoints: []view.Endpoint{{ID: id, Address: address, MTLS: true, Weight: view.FullWeight}}})
		resp := httptest.NewRecorder()
		if d.ServeHTTP(resp, httptest.NewRequest(http.MethodGet, "/", nil), "", nil); resp.Code != c.want {
			t.Errorf("%s as %s: status = %d, want %d", c.server, id, resp.Code, c.want)
		}
	}
}

func TestFailover_CarriesTCP(t *testing.T) {
	t.Parallel()
	w := newWorkloads(t)
	eu, us := twoRegions(t, w.configure, func(c *gateway.Config) { c.Drain = 100 * time.Millisecond })
	publish := func(r *region, admitPercent int) {
		r.views.publish(&view.Service{Name: "hello", Attributes: view.Attributes{Protocol: view.TCP, DrainSeconds: 1, ScaledToZero: true, Failover: view.Failover{
			MaxSpillPercent: 100, Regions: []view.RegionStatus{
				{Name: r.name, HealthyPercent: 100, AdmitPercent: admitPercent}, {Name: map[*region]string{eu: "us", us: "eu"}[r], HealthyPercent: 100, AdmitPercent: 100},
			},
		}}})
	}
	hidden := route("hello", 1)
	hidden.Visibility = routing.Hidden
	for _, r := range []*region{eu, us} {
		h := r.host("h1")
		h.offer(instance{ID: "a", Service: "hello", Revision: "hello-00001", Address: r.rawBackend(greeter(r.name))}, 1)
		r.tables.publish(2, hidden)
		h.synced()
		publish(r, 0) // us must not send the connection back
	}
	connect := func(want string) (c lineConn) {
		t.Helper()
		until(t, want+" serves a connection", func() bool {
			c = w.dial(eu.fixture, "hello.fairlead.internal", w.ca.Issue("service/web"))
			return c.exchange("") == want && c.exchange("ping\n") == "ping"
		})
		c.SetDeadline(time.Time{})
		return c
	}
	c := connect("us")
	time.Sleep(2200 * time.Millisecond) // longer than the drain time and the timeout for connecting
	if got := c.exchange("ping\n"); got != "ping" {
		t.Errorf("during the failover, the echo is %q", got)
	}
	publish(eu, 100)
	until(t, "the connection ends with the failover", func() bool { return c.exchange("ping\n") == "" })
	connect("eu")

	publish(eu, 0)
	c = connect("us")
	us.export(federation.Export{})
	until(t, "the connection ends with the export", func() bool { return c.exchange("ping\n") == "" })
	connect("eu")
}
