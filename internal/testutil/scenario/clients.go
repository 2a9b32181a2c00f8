package scenario

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/http"
	"os"
	"os/exec"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/metadata"
	"google.golang.org/protobuf/types/known/emptypb"

	"github.com/fairlead-platform/fairlead/resolver"
	"github.com/fairlead-platform/fairlead/resolver/grpcresolver"
	"github.com/fairlead-platform/fairlead/resolver/httpresolver"
)

// client is one way to call services.
type client struct {
	name string
	// needs lists the roles without which its requests fail, and informedBy those that bring it changes.
	needs, informedBy []string
	// avoids is set if it avoids a sick instance without the control plane.
	avoids bool
	// queues is set for a gateway, which holds requests while there is no instance.
	queues bool
	// rescues is set for Fairlead's own proxies, which send the safe requests that a release fails to its baseline.
	rescues bool
	// dials is set if the application, and not Fairlead, opens or configures the connections to instances.
	dials    bool
	grpcOnly bool
	// appliesRules is set unless it only looks up addresses.
	appliesRules bool
	sessions     map[string]session // by service
	send         sender
}

type sender func(context.Context, request) (reply, error)

type request struct {
	service, path string
	host          string // at a gateway; empty for the service's built-in name
	header        http.Header
	safe          bool // it is a GET, and otherwise a POST
}

// reply is empty if no process answered.
type reply struct {
	process string
	version int // see [routing]
	cookies []*http.Cookie
}

func newReply(h http.Header) reply {
	version, _ := strconv.Atoi(h.Get("Routes"))
	return reply{h.Get("Process"), version, (&http.Response{Header: h}).Cookies()}
}

func speaksGRPC(service string) bool { return strings.HasPrefix(service, "rpc") }

func (c *client) calls(service string) bool { return !c.grpcOnly || speaksGRPC(service) }

// editsHeaders is false for gRPC's xDS client, which ignores a rule's header filters.
func (c *client) editsHeaders() bool { return !c.grpcOnly }

func (c *client) keepsSessions(service string) bool { return !c.dials && !speaksGRPC(service) }

// requestInterval is the mean time between one client's requests to one service.
const requestInterval = 300 * time.Millisecond

// XDSBootstrapFile is the file in [Config.Dir] that GRPC_XDS_BOOTSTRAP must name when the process starts.
const XDSBootstrapFile = "xds.json"

func (w *world) startClients() {
	relays := []string{"relay-1", "relay-2"}
	agentA, agentB := append([]string{"agent-a"}, relays...), append([]string{"agent-b"}, relays...)
	for _, name := range []string{"gateway", "gateway-2"} {
		w.clients = append(w.clients, &client{
			name: name, needs: []string{name}, informedBy: []string{name}, avoids: true, queues: true, rescues: true,
			send: proxyClient(w.roles[name].Addr),
		})
	}
	w.clients = append(w.clients,
		&client{name: "envoy", informedBy: agentA, avoids: true, send: w.startEnvoy()},
		&client{
			name: "node-proxy", needs: []string{nodeProxy}, informedBy: append([]string{callerHost}, relays...), avoids: true, rescues: true,
			send: nodeProxyClient(),
		},
		&client{name: "resolver", informedBy: relays, avoids: true, send: w.resolverClient()},
		&client{name: "dns", needs: agentB[:1], informedBy: agentB, dials: true, send: dnsClient()},
		&client{name: "grpc-xds", informedBy: agentB, grpcOnly: true, dials: true, send: grpcClient("xds:///")})
	for _, c := range w.clients {
		c.appliesRules, c.sessions = c.name != "dns", map[string]session{}
	}
	w.must("discovery", "bootstrap", "grpc", "--data", w.path("agent-b"), "--xds", xdsAddressB, "--workload", "grpc", "--out", w.path(XDSBootstrapFile))
}

// generateLoad sends requests at random times, whether or not earlier ones have been answered.
func (w *world) generateLoad(c *client, s *service) {
	for {
		time.Sleep(time.Duration(rand.Float64() * 2 * float64(requestInterval)))
		w.mu.Lock() // so that requests do not pile up while a round is judged
		if !s.idle && w.now() > s.quietUntil {
			w.background(new(sync.WaitGroup), func() { w.sendRequest(c, s) })
		}
		w.mu.Unlock()
	}
}

func (w *world) sendRequest(c *client, s *service) {
	r, timeout := response{service: s.name, called: s.name, client: c, path: "/app/home", canSleep: s.canSleep}, s.requestTimeout()
	if r.feature = rand.IntN(2) * s.newestFeature(); r.feature > 0 {
		r.path = fmt.Sprint("/app/feature-", r.feature)
	}
	r.safe = !speaksGRPC(s.name) && rand.IntN(2) == 0
	req := w.chooseRoute(&r)
	var got reply
	var err error
	w.unlocked(func() {
		lateness := w.lateness.Load()
		r.from = w.now() // before the timeout starts, because a busy machine can pause this goroutine for seconds
		ctx, cancel := context.WithTimeout(context.Background(), timeout)
		defer cancel()
		got, err = c.send(ctx, req)
		r.to = w.now()
		r.starved = r.to-r.from >= timeout-time.Second && time.Duration(w.lateness.Load()-lateness) > timeout/2
	})
	if err != nil && strings.HasSuffix(err.Error(), "idle connection timeout") {
		return // on a busy machine, the idle timer of this process's transport can discard a response
	}
	if i, errID := strconv.Atoi(got.process); errID == nil {
		r.by = w.processes[i]
	} else if err == nil {
		err = errors.New("a response that no process sent")
	}
	if err != nil {
		r.failure = err.Error()
	}
	if w.recordRoute(&r, got) {
		w.responses = append(w.responses, r)
	}
}

// transports holds a connection pool for HTTP/1.1 and one for gRPC.
type transports struct{ http, grpc *http.Transport }

func newTransports() transports {
	t := transports{&http.Transport{MaxIdleConnsPerHost: 32}, &http.Transport{Protocols: new(http.Protocols)}}
	t.http.IdleConnTimeout, t.grpc.IdleConnTimeout = 2*time.Second, 2*time.Second
	t.grpc.Protocols.SetUnencryptedHTTP2(true)
	return t
}

func (t transports) send(ctx context.Context, address, host string, r request) (reply, error) {
	if speaksGRPC(r.service) {
		return roundTrip(ctx, t.grpc, address, host, r)
	}
	return roundTrip(ctx, t.http, address, host, r)
}

// statusError is a response with an HTTP status other than 200, or a gRPC status other than 0.
type statusError struct {
	http, grpc int
	detail     string
}

func (e statusError) Error() string {
	if e.grpc != 0 {
		return strings.TrimSpace(fmt.Sprint("gRPC status ", e.grpc, " ", e.detail))
	}
	return strings.TrimSpace(fmt.Sprint("status ", e.http, " ", e.detail))
}

// roundTrip sends a gRPC call, a GET or a POST.
func roundTrip(ctx context.Context, transport http.RoundTripper, address, host string, r request) (reply, error) {
	method, body := http.MethodGet, io.Reader(nil)
	if !r.safe {
		method, body = http.MethodPost, bytes.NewReader(make([]byte, 5)) // an empty gRPC message
	}
	req, err := http.NewRequestWithContext(ctx, method, "http://"+address+r.path, body)
	if err != nil {
		return reply{}, err
	}
	if req.Host, req.Header = host, r.header; speaksGRPC(r.service) {
		req.Header["Content-Type"], req.Header["Te"] = []string{"application/grpc"}, []string{"trailers"}
	}
	resp, err := transport.RoundTrip(req)
	if err != nil {
		return reply{}, err
	}
	defer resp.Body.Close()
	text, err := io.ReadAll(resp.Body)
	code, _ := strconv.Atoi(cmp.Or(resp.Header.Get("Grpc-Status"), resp.Trailer.Get("Grpc-Status")))
	if err == nil && (resp.StatusCode != http.StatusOK || code != 0) {
		err = statusError{resp.StatusCode, code, cmp.Or(resp.Header.Get("Grpc-Message"), string(text))}
	}
	return newReply(resp.Header), err
}

func proxyClient(address string) sender {
	pool := newTransports()
	return func(ctx context.Context, r request) (reply, error) {
		return pool.send(ctx, address, cmp.Or(r.host, r.service+".localhost"), r)
	}
}

// nodeProxyClient calls services by name, from an instance.
func nodeProxyClient() sender {
	pool := newTransports()
	pool.http.DialContext = func(ctx context.Context, network, target string) (net.Conn, error) {
		conn, err := new(net.Dialer).DialContext(ctx, network, relayAddress)
		if err == nil {
			_, err = fmt.Fprintln(conn, target)
		}
		return conn, err
	}
	pool.grpc.DialContext = pool.http.DialContext
	return func(ctx context.Context, r request) (reply, error) { return pool.send(ctx, r.service, "", r) }
}

func (w *world) startEnvoy() sender {
	w.must("discovery", "bootstrap", "envoy", "--data", w.path("agent-a"), "--xds", xdsAddressA, "--workload", "envoy", "--listen", envoyAddress,
		"--service", strings.Join(w.Plan.services(), ","), "--out", w.path("envoy.yaml"))
	log, err := os.Create(w.path("envoy.log"))
	w.check(err)
	defer log.Close()
	cmd := exec.Command("envoy", "-c", w.path("envoy.yaml"), "--disable-hot-restart", "--concurrency", "1", "--log-level", "warn")
	cmd.Stderr, cmd.SysProcAttr = log, &syscall.SysProcAttr{Setsid: true} // for a share of the CPU, like each role
	w.check(cmd.Start())
	return proxyClient(envoyAddress)
}

func (w *world) resolverClient() sender {
	w.must("identity", "caller", "resolver", "--out", w.path("resolver-identity"))
	library, err := resolver.Open(context.Background(), resolver.Config{
		Servers: w.relayAddresses(), IdentityDir: w.path("resolver-identity"), StateDir: w.path("resolver"),
		Zone: "b", Services: w.Plan.services(),
	})
	w.check(err)
	transport, call := httpresolver.New(library), grpcClient("fairlead:///", grpcresolver.DialOptions(library)...)
	return func(ctx context.Context, r request) (reply, error) {
		if speaksGRPC(r.service) {
			return call(ctx, r)
		}
		return roundTrip(ctx, transport, r.service, "", r)
	}
}

func grpcClient(prefix string, options ...grpc.DialOption) sender {
	options = append(options, grpc.WithTransportCredentials(insecure.NewCredentials()))
	var channels sync.Map
	return func(ctx context.Context, r request) (reply, error) {
		open, _ := channels.LoadOrStore(r.service, sync.OnceValues(func() (*grpc.ClientConn, error) {
			return grpc.NewClient(prefix+r.service, options...)
		}))
		conn, err := open.(func() (*grpc.ClientConn, error))()
		if err != nil {
			return reply{}, err
		}
		var header, trailer metadata.MD
		err = conn.Invoke(ctx, r.path, &emptypb.Empty{}, &emptypb.Empty{}, grpc.Header(&header), grpc.Trailer(&trailer))
		all := http.Header{}
		for name, values := range metadata.Join(header, trailer) {
			all[http.CanonicalHeaderKey(name)] = values
		}
		return newReply(all), err
	}
}

// dnsClient looks up SRV records, keeps them for less than their TTL, and tries them in order until one
// accepts the connection.
func dnsClient() sender {
	type answer struct {
		records []*net.SRV
		expires time.Time
	}
	var cache sync.Map
	pool := newTransports()
	dns := &net.Resolver{PreferGo: true, Dial: func(ctx context.Context, network, _ string) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, network, dnsAddress)
	}}
	return func(ctx context.Context, r request) (got reply, err error) {
		name := r.service + ".fairlead.internal"
		cached, _ := cache.Load(name)
		a, _ := cached.(answer)
		if now := time.Now(); now.After(a.expires) {
			if _, a.records, err = dns.LookupSRV(ctx, "", "", name+"."); err != nil {
				return reply{}, err
			}
			a.expires = now.Add(2 * time.Second)
			cache.Store(name, a)
		}
		for _, record := range a.records {
			label, _, _ := strings.Cut(record.Target, ".")
			got, err = pool.send(ctx, fmt.Sprint(strings.ReplaceAll(label, "-", "."), ":", record.Port), name, r)
			if !errors.Is(err, syscall.ECONNREFUSED) {
				break
			}
		}
		return got, err
	}
}
