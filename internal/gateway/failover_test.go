package gateway_test

import (
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/netip"
	"net/url"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/coder/websocket"
	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"

	"github.com/fairlead-platform/fairlead/internal/base/credential"
	"github.com/fairlead-platform/fairlead/internal/gateway"
	"github.com/fairlead-platform/fairlead/internal/gateway/crossregion"
	"github.com/fairlead-platform/fairlead/internal/schema/federation"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/view"
)

// regionCA issues certificates for any SPIFFE ID, as a compromised CA would.
type regionCA struct {
	key  credential.Key
	root *x509.Certificate
}

func newRegionCA() *regionCA {
	ca := &regionCA{}
	ca.key, ca.root = ca.sign(&x509.Certificate{IsCA: true, BasicConstraintsValid: true, KeyUsage: x509.KeyUsageCertSign})
	return ca
}

func (ca *regionCA) sign(c *x509.Certificate) (credential.Key, *x509.Certificate) {
	key, _ := credential.NewKey()
	c.Subject.CommonName, c.NotBefore, c.NotAfter = rand.Text(), time.Now().Add(-time.Hour), time.Now().Add(time.Hour)
	parent, signer := ca.root, ca.key
	if parent == nil {
		parent, signer = c, key
	}
	der, err := x509.CreateCertificate(rand.Reader, c, parent, key.Private.Public(), signer.Private)
	if err == nil {
		c, err = x509.ParseCertificate(der)
	}
	if err != nil {
		panic(err)
	}
	return key, c
}

func (ca *regionCA) issue(domain, role string) *credential.Credential {
	key, leaf := ca.sign(&x509.Certificate{URIs: []*url.URL{{Scheme: "spiffe", Host: domain, Path: "/" + role + "/g1"}}})
	return &credential.Credential{Leaf: leaf, TLS: tls.Certificate{Certificate: [][]byte{leaf.Raw}, PrivateKey: key.Private}}
}

// region is a gateway with a peer listener.
type region struct {
	*fixture
	name  string
	ca    *regionCA
	state *federation.Holder
	views *fakeViews
	keys  atomic.Pointer[credential.Credential]
}

func (r *region) Current() (*credential.Credential, error) { return r.keys.Load(), nil }

func startRegion(t *testing.T, name string, ca *regionCA, state *federation.Holder, change ...func(*gateway.Config)) *region {
	r := &region{name: name, ca: ca, state: state, views: &fakeViews{}}
	r.keys.Store(ca.issue(name, "gateway"))
	r.fixture = startPreparedFixture(t, (*gateway.Gateway).SkipStartup, func(c *gateway.Config) {
		c.Views, c.Listeners.Peer = r.views, "127.0.0.1:0"
		c.TrustedProxies = []netip.Prefix{netip.MustParsePrefix("127.0.0.1/32")}
		c.Regions = crossregion.Config{State: state, Credential: r}
		for _, f := range change {
			f(c)
		}
	})
	return r
}

func (r *region) peerAddress() string { return r.g.Addr(gateway.PeerListener).String() }

func (r *region) asPeer(gateways ...string) federation.Peer {
	return federation.Peer{TrustDomain: r.name, Bundle: credential.EncodeCerts(r.ca.root), Gateways: gateways}
}

// peerWith makes other the region's only peer.
func (r *region) peerWith(other *region, gateways ...string) {
	r.state.Update(func(s *federation.State) { s.Peers = map[string]federation.Peer{other.name: other.asPeer(gateways...)} })
}

func (r *region) export(e federation.Export) {
	r.state.Update(func(s *federation.State) { s.Exports = map[string]federation.Export{"hello": e} })
}

// failOver publishes a view of hello that lists a healthy peer.
func (r *region) failOver(to string, admitPercent int) {
	r.views.publish(&view.Service{Name: "hello", Attributes: view.Attributes{Failover: view.Failover{MaxSpillPercent: 100, Regions: []view.RegionStatus{
		{Name: r.name, HealthyPercent: 100, AdmitPercent: admitPercent}, {Name: to, HealthyPercent: 100, AdmitPercent: 100},
	}}}})
}

// routeWithoutInstances gives hello the route of a service that Fairlead does not deploy.
func (r *region) routeWithoutInstances() {
	r.tables.publish(1, routing.Route{Service: "hello", ViewConcurrency: 1, Splits: []routing.Split{
		{Percent: 100, Group: "hello", Allowed: []string{routing.AnyRevision}},
	}})
}

// awaitServedBy waits for a response from the named peer, or from the region itself if peer is empty.
func (r *region) awaitServedBy(peer string) {
	r.t.Helper()
	until(r.t, "a response from region "+peer, func() bool {
		resp, _ := r.get("hello.localhost", "/")
		return resp.StatusCode == http.StatusOK && resp.Header.Get("Fairlead-Region") == peer
	})
}

// twoRegions starts peers of which us exports hello to eu. eu has no policy yet.
func twoRegions(t *testing.T, change ...func(*gateway.Config)) (eu, us *region) {
	us = startRegion(t, "us", newRegionCA(), &federation.Holder{}, change...)
	eu = startRegion(t, "eu", newRegionCA(), &federation.Holder{}, change...)
	us.peerWith(eu, eu.peerAddress())
	eu.peerWith(us, us.peerAddress())
	for _, pair := range [][2]*region{{eu, us}, {us, eu}} {
		until(t, "the peer is trusted", func() bool {
			refusal, _ := pair[0].callAsPeer(pair[1].ca.issue(pair[1].name, "gateway"))
			return refusal == crossregion.RefusedNotExported
		})
	}
	us.tables.publish(1)
	us.export(federation.Export{To: []string{"eu"}})
	until(t, "hello is exported", func() bool {
		refusal, _ := us.callAsPeer(eu.ca.issue("eu", "gateway"))
		return refusal == crossregion.RefusedNotExposed
	})
	return eu, us
}

// callAsPeer requests hello at the peer listener, and returns the reason for any refusal.
func (r *region) callAsPeer(c *credential.Credential) (crossregion.Refusal, error) {
	transport := &http.Transport{DisableKeepAlives: true, TLSClientConfig: &tls.Config{InsecureSkipVerify: true, Certificates: []tls.Certificate{c.TLS}}}
	req, _ := http.NewRequest(http.MethodGet, "https://"+r.peerAddress(), nil)
	req.Header = crossregion.RequestHeader(http.Header{}, "hello", crossregion.Client{})
	resp, err := transport.RoundTrip(req)
	if err != nil {
		return "", err
	}
	return crossregion.RefusalOf(resp), resp.Body.Close()
}

func TestFailover_InstanceSeesTheOriginalRequest(t *testing.T) {
	t.Parallel()
	eu, us := twoRegions(t)
	us.serve("hello", 1, http.HandlerFunc(func(w http.ResponseWriter, q *http.Request) {
		n, _ := io.Copy(io.Discard, q.Body)
		w.Header().Set("Fairlead-Peer-Refused", "no-instances")
		w.Header().Set("Trailer", "Sum")
		fmt.Fprintln(w, q.Host, q.RequestURI, q.Header["X-Forwarded-For"], q.Header["X-Forwarded-Proto"], q.Header["Fairlead-Peer-Service"], q.Header["Expect"], n, q.Trailer.Get("Sum"))
		w.Header().Set("Sum", "2")
	}))
	eu.routeWithoutInstances()
	eu.failOver("us", 100)
	eu.awaitServedBy("us")

	q := eu.request("POST", "hello", "/a%2Fb?c", io.MultiReader(strings.NewReader(strings.Repeat("x", 1<<20))))
	q.Header.Set("Fairlead-Peer-Service", "other")
	q.Header.Set("X-Forwarded-Proto", "https")
	q.Trailer = http.Header{"Sum": {"1"}}
	resp, body := eu.do(q)
	wantResponse(t, resp, body, 200, "", "hello /a%2Fb?c [127.0.0.1] [https] [] [] 1048576 1\n")
	if resp.Trailer.Get("Sum") != "2" || resp.Header.Get("Fairlead-Peer-Refused") != "" {
		t.Errorf("header = %v, trailer = %v", resp.Header, resp.Trailer)
	}
	until(t, "the requests are counted", func() bool {
		return eu.metric("fairlead_gateway_region_requests_total", "region", "us", "code", "2xx") == 2
	})
}

func TestFailover_CarriesStreams(t *testing.T) {
	t.Parallel()
	t.Run("gRPC", func(t *testing.T) {
		eu, us := twoRegions(t)
		us.serveGRPC(func(s grpc.ServerStream) error {
			s.SetTrailer(metadata.Pairs("sum", "1"))
			return echoMessages(s)
		})
		eu.routeWithoutInstances()
		eu.failOver("us", 100)
		s := eu.call(t.Context(), "hello.fairlead.internal", bidirectional)
		if err := ping(s); err != nil {
			t.Fatal(err)
		}
		s.CloseSend()
		if _, err := receiveAll(s); err != io.EOF || len(s.Trailer()["sum"]) != 1 {
			t.Errorf("the call ended with %v and trailers %v", err, s.Trailer())
		}
	})
	t.Run("WebSocket", func(t *testing.T) {
		eu, us := twoRegions(t)
		us.serve("hello", 1, http.HandlerFunc(webSocketEcho))
		eu.routeWithoutInstances()
		eu.failOver("us", 100)
		c := dialSocket(t, eu.fixture)
		defer c.CloseNow()
		c.Write(t.Context(), websocket.MessageText, []byte("ping"))
		if _, got, err := c.Read(t.Context()); !strings.Contains(string(got), "ping") {
			t.Errorf("read %q, %v", got, err)
		}
	})
}

func TestPeerListener_AcceptsOnlyGatewaysOfThePeer(t *testing.T) {
	t.Parallel()
	eu, us := twoRegions(t)
	us.serve("hello", 1, named("us"))
	ap := &region{name: "ap", ca: newRegionCA()}
	us.state.Update(func(s *federation.State) { s.Peers = map[string]federation.Peer{"eu": eu.asPeer(), "ap": ap.asPeer()} })
	until(t, "ap is a peer without an export", func() bool {
		refusal, _ := us.callAsPeer(ap.ca.issue("ap", "gateway"))
		return refusal == crossregion.RefusedNotExported
	})
	for name, c := range map[string]*credential.Credential{
		"another peer's trust domain": ap.ca.issue("eu", "gateway"),
		"the local trust domain":      ap.ca.issue("us", "gateway"),
		"another role":                eu.ca.issue("eu", "service"),
		"a local gateway":             us.ca.issue("us", "gateway"),
	} {
		if _, err := us.callAsPeer(c); err == nil {
			t.Errorf("%s: the handshake succeeded", name)
		}
	}
	hidden := route("hello", 1)
	hidden.Visibility = routing.Hidden
	us.tables.publish(2, hidden)
	if refusal, err := us.callAsPeer(eu.ca.issue("eu", "gateway")); refusal != crossregion.RefusedDenied || err != nil {
		t.Errorf("an unknown client of a service that is hidden from local listeners: refusal = %q, %v", refusal, err)
	}
	revoked := eu.asPeer()
	revoked.Revoked = []string{"gateway/g1"}
	us.state.Update(func(s *federation.State) { s.Peers = map[string]federation.Peer{"eu": revoked} })
	until(t, "a revoked gateway is rejected", func() bool {
		_, err := us.callAsPeer(eu.ca.issue("eu", "gateway"))
		return err != nil
	})
}

func TestFailover_SendsNothingToAnImpostor(t *testing.T) {
	t.Parallel()
	eu, us := twoRegions(t)
	impostor := startRegion(t, "us", newRegionCA(), us.state)
	impostor.serve("hello", 1, http.HandlerFunc(func(http.ResponseWriter, *http.Request) { t.Error("the impostor got a request") }))
	eu.serve("hello", 1, named("eu"))
	eu.peerWith(us, impostor.peerAddress())
	eu.failOver("us", 0)
	until(t, "the impostor is rejected", func() bool { return strings.Contains(eu.logs.String(), credential.ErrUntrusted.Error()) })
	eu.awaitServedBy("")
}

func TestFailover_RefusedRequestsAreServedLocally(t *testing.T) {
	t.Parallel()
	eu, us := twoRegions(t)
	entered, release := make(chan struct{}), make(chan struct{})
	us.serve("hello", 2, http.HandlerFunc(func(_ http.ResponseWriter, q *http.Request) {
		if q.URL.Path == "/slow" {
			close(entered)
			<-release
		}
	}))
	eu.serve("hello", 1, http.HandlerFunc(func(w http.ResponseWriter, q *http.Request) {
		n, _ := io.Copy(io.Discard, q.Body)
		fmt.Fprint(w, n)
	}))
	eu.failOver("us", 0)
	eu.awaitServedBy("us")
	wantLocal := func(reason crossregion.Refusal) {
		t.Helper()
		until(t, string(reason), func() bool {
			resp, body := eu.do(eu.request("POST", "hello.localhost", "/", strings.NewReader(strings.Repeat("x", 1<<17))))
			wantResponse(t, resp, body, 200, "")
			return body == "131072"
		})
		if eu.metric("fairlead_gateway_forward_failures_total", "reason", string(reason)) == 0 {
			t.Errorf("no request was refused as %s", reason)
		}
		until(t, "the refusal is reported", func() bool {
			eu.get("hello.localhost", "/")
			return eu.reportsFailures("hello", "us")
		})
	}

	us.export(federation.Export{To: []string{"eu"}, MaxRequests: 1})
	until(t, "the first request has ended", func() bool { return us.metric("fairlead_gateway_peer_requests_total", "result", "accepted") == 1 })
	slow := make(chan struct{})
	go func() {
		defer close(slow)
		eu.get("hello.localhost", "/slow")
	}()
	<-entered
	wantLocal(crossregion.RefusedOverLimit)
	close(release)
	<-slow

	us.export(federation.Export{})
	until(t, "the export is removed", func() bool {
		refusal, _ := us.callAsPeer(eu.ca.issue("eu", "gateway"))
		return refusal == crossregion.RefusedNotExported
	})
	wantLocal(crossregion.RefusedNotExported)

	us.export(federation.Export{To: []string{"eu"}})
	eu.awaitServedBy("us")
	us.state.Update(func(s *federation.State) { s.Peers = nil })
	eu.awaitServedBy("")
	until(t, "the peer is reported as unreachable", func() bool { return eu.reportsFailures("", "us") })
}

func (r *region) reportsFailures(service, peer string) bool {
	for _, x := range r.g.RegionTraffic() {
		if x.Service == service && x.Region == peer {
			return x.Failures > 0
		}
	}
	return false
}

func TestFailover_RequestOverTheSpillCapIsNotHeld(t *testing.T) {
	t.Parallel()
	eu, us := twoRegions(t)
	us.serve("hello", 1, named("us"))
	eu.tables.publish(1, route("hello", 1))
	v := weightedView(1, map[string]int{"crashed": 1000}) // a view keeps a service's last endpoints
	v.Failover = view.Failover{MaxSpillPercent: 1, Regions: []view.RegionStatus{
		{Name: "eu", AdmitPercent: 100}, {Name: "us", HealthyPercent: 100, AdmitPercent: 100},
	}}
	eu.views.publish(v)
	resp, body := eu.get("hello.localhost", "/")
	for resp.StatusCode == http.StatusOK { // within the cap
		resp, body = eu.get("hello.localhost", "/")
	}
	wantResponse(t, resp, body, 503, "spill-limit")
}

func TestFailover_RequestOverTheExportLimitGetsItsOwnCode(t *testing.T) {
	t.Parallel()
	eu, us := twoRegions(t)
	us.export(federation.Export{To: []string{"eu"}, MaxRequests: 1})
	release := make(chan struct{})
	us.serve("hello", 2, http.HandlerFunc(func(_ http.ResponseWriter, q *http.Request) {
		if q.URL.Path == "/slow" {
			<-release
		}
	}))
	eu.routeWithoutInstances()
	eu.failOver("us", 100)
	slow := make(chan struct{})
	go func() {
		defer close(slow)
		eu.get("hello.localhost", "/slow")
	}()
	defer func() { close(release); <-slow }()
	us.awaitPermits(1)
	until(t, "the limit applies", func() bool {
		refusal, _ := us.callAsPeer(eu.keys.Load())
		return refusal == crossregion.RefusedOverLimit
	})
	resp, body := eu.get("hello.localhost", "/")
	wantResponse(t, resp, body, 503, "over-limit")
	if got := resp.Header.Get("Retry-After"); got != "1" {
		t.Errorf("Retry-After = %q", got)
	}
}

func TestFailover_ReplacedCertificateFailsNoRequest(t *testing.T) {
	t.Parallel()
	eu, us := twoRegions(t)
	var connections atomic.Int64
	link := us.rawBackend(func(c net.Conn) {
		connections.Add(1)
		to, err := net.Dial("tcp", us.peerAddress())
		if err != nil {
			return
		}
		defer to.Close()
		go io.Copy(c, to)
		io.Copy(to, c)
	})
	us.serve("hello", 1, named("us"))
	eu.routeWithoutInstances()
	eu.peerWith(us, link)
	eu.failOver("us", 100)
	eu.awaitServedBy("us")

	before := connections.Load()
	eu.keys.Store(eu.ca.issue("eu", "gateway"))
	until(t, "a renewal opens a new connection", func() bool { return connections.Load() > before })
	eu.awaitServedBy("us")

	// The old root is retired before the next check notices the new certificate.
	old, next := eu.keys.Load(), newRegionCA()
	trust := func(roots ...*x509.Certificate) {
		us.state.Update(func(s *federation.State) {
			s.Peers = map[string]federation.Peer{"eu": {TrustDomain: "eu", Bundle: credential.EncodeCerts(roots...)}}
		})
	}
	trust(eu.ca.root, next.root)
	rotated := next.issue("eu", "gateway")
	until(t, "the new root is trusted", func() bool { _, err := us.callAsPeer(rotated); return err == nil })
	eu.keys.Store(rotated)
	trust(next.root)
	until(t, "the old root is retired", func() bool { _, err := us.callAsPeer(old); return err != nil })
	resp, body := eu.do(eu.request("POST", "hello.localhost", "/", strings.NewReader("x")))
	wantResponse(t, resp, body, 200, "", "us")
}

func TestFailover_RestartedPeerGatewayGetsAllTrafficBack(t *testing.T) {
	t.Parallel()
	eu, us := twoRegions(t)
	us.serve("hello", 1, named("us"))
	eu.serve("hello", 1, named("eu"))
	eu.failOver("us", 0)
	eu.awaitServedBy("us")
	us.stop()
	until(t, "the gateway is unreachable", func() bool {
		eu.awaitServedBy("")
		return eu.metric("fairlead_gateway_peer_gateways") == 0
	})
	restarted := startRegion(t, "us", us.ca, us.state)
	restarted.serve("hello", 1, named("us"))
	eu.peerWith(us, restarted.peerAddress())
	eu.awaitServedBy("us")
	for range 20 {
		resp, body := eu.get("hello.localhost", "/")
		wantResponse(t, resp, body, 200, "", "us")
	}
}

func TestFailover_DownInBothRegionsTakesOneHop(t *testing.T) {
	t.Parallel()
	eu, us := twoRegions(t)
	eu.export(federation.Export{To: []string{"us"}})
	eu.routeWithoutInstances()
	us.routeWithoutInstances()
	eu.failOver("us", 100)
	us.failOver("eu", 100)
	resp, body := eu.get("hello.localhost", "/")
	wantResponse(t, resp, body, 503, "no-instances")
	us.awaitMetric(1, "fairlead_gateway_peer_requests_total", "result", "no-instances")
	if n := us.metric("fairlead_gateway_forward_failures_total"); n != 0 {
		t.Errorf("us forwarded %v requests", n)
	}
}

func TestFailover_QueuedRequestLeavesWhenTheLastInstanceExits(t *testing.T) {
	t.Parallel()
	eu, us := twoRegions(t)
	us.serve("hello", 1, named("us"))
	host := eu.serve("hello", 0, named("eu"))
	eu.failOver("us", 100)
	served := make(chan string)
	go func() {
		_, body := eu.do(eu.request("POST", "hello.localhost", "/", strings.NewReader("x")))
		served <- body
	}()
	eu.awaitQueued(1)
	host.exited("hello-a")
	if got := <-served; got != "us" {
		t.Errorf("response = %q", got)
	}
}

func TestFailover_TaggedRequestsStayLocal(t *testing.T) {
	t.Parallel()
	eu, us := twoRegions(t)
	us.serve("hello", 1, named("us"))
	eu.serve("hello", 1, named("eu"))
	tagged := route("hello", 1)
	tagged.Splits[0].Tag = "next"
	eu.tables.publish(2, tagged)
	eu.failOver("us", 0)
	eu.awaitServedBy("us")
	if _, body := eu.get("next---hello.localhost", "/"); body != "eu" {
		t.Errorf("response = %q", body)
	}
}

// dropWriter discards what is written once dropping is set.
type dropWriter struct {
	io.Writer
	dropping *atomic.Bool
}

func (w dropWriter) Write(p []byte) (int, error) {
	if w.dropping.Load() {
		return len(p), nil
	}
	return w.Writer.Write(p)
}

func TestFailover_OneWayPartitionFailsNoRequest(t *testing.T) {
	t.Parallel()
	eu, us := twoRegions(t)
	var dropping atomic.Bool
	link := us.rawBackend(func(c net.Conn) {
		to, err := net.Dial("tcp", us.peerAddress())
		if err != nil {
			return
		}
		defer to.Close()
		go io.Copy(dropWriter{c, &dropping}, to)
		io.Copy(to, c)
	})
	us.serve("hello", 1, named("us"))
	eu.serve("hello", 1, named("eu"))
	eu.peerWith(us, link)
	eu.failOver("us", 0)
	eu.awaitServedBy("us")

	dropping.Store(true)
	for _, method := range []string{"GET", "POST"} { // the first is in flight when the partition is detected
		resp, body := eu.do(eu.request(method, "hello.localhost", "/", nil))
		wantResponse(t, resp, body, 200, "", "eu")
	}
}

func TestFailover_GracefulStopOfAPeerGatewayFailsNoRequest(t *testing.T) {
	t.Parallel()
	eu, us := twoRegions(t)
	second := startRegion(t, "us", us.ca, us.state)
	us.serve("hello", 4, named("first"))
	second.serve("hello", 4, named("second"))
	eu.routeWithoutInstances()
	eu.peerWith(us, us.peerAddress(), second.peerAddress())
	eu.failOver("us", 100)
	post := func() string {
		resp, body := eu.do(eu.request("POST", "hello.localhost", "/", strings.NewReader("x")))
		wantResponse(t, resp, body, 200, "")
		return body
	}
	until(t, "the second gateway is used", func() bool { return post() == "second" })
	var stopped atomic.Bool
	go func() {
		us.stop()
		stopped.Store(true)
	}()
	until(t, "the first gateway has stopped", func() bool { return post() == "second" && stopped.Load() })
}

func TestSignal_MovesTrafficAndWakesClients(t *testing.T) {
	t.Parallel()
	eu, us := twoRegions(t)
	us.serve("hello", 1, named("us"))
	eu.serve("hello", 1, named("eu"))
	eu.failOver("us", 100)
	eu.awaitServedBy("")
	polled := make(chan string)
	go func() {
		_, body := eu.get("signal.fairlead.invalid", "/.well-known/fairlead/signal?after=0")
		polled <- body
	}()
	eu.state.Update(func(s *federation.State) {
		s.Signal = federation.Signal{Sequence: 3, Regions: map[string]federation.RegionSignal{
			"eu": {Off: true, OffSequence: 3, Reason: "flood", Actor: "ann"},
		}}
	})
	if got, want := <-polled, `{"sequence":3,"regions":{"eu":{"off":true,"offSequence":3}}}`; got != want {
		t.Errorf("signal = %s, want %s", got, want)
	}
	eu.awaitServedBy("us")
}
