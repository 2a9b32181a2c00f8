package xds_test

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"net"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	clusterv3 "github.com/envoyproxy/go-control-plane/envoy/config/cluster/v3"
	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
	endpointv3 "github.com/envoyproxy/go-control-plane/envoy/config/endpoint/v3"
	listenerv3 "github.com/envoyproxy/go-control-plane/envoy/config/listener/v3"
	routev3 "github.com/envoyproxy/go-control-plane/envoy/config/route/v3"
	discoveryv3 "github.com/envoyproxy/go-control-plane/envoy/service/discovery/v3"
	"github.com/prometheus/client_golang/prometheus"
	rpcstatus "google.golang.org/genproto/googleapis/rpc/status"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/peer"
	"google.golang.org/grpc/test/bufconn"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/anypb"
	"google.golang.org/protobuf/types/known/structpb"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/agent"
	"github.com/fairlead-platform/fairlead/internal/agent/downstream"
	"github.com/fairlead-platform/fairlead/internal/agent/xds"
	"github.com/fairlead-platform/fairlead/internal/base/authz"
	"github.com/fairlead-platform/fairlead/internal/relay"
	"github.com/fairlead-platform/fairlead/internal/schema/viewdiff"
	"github.com/fairlead-platform/fairlead/internal/stream/ingest"
	"github.com/fairlead-platform/fairlead/internal/stream/viewclient"
	"github.com/fairlead-platform/fairlead/internal/stream/viewstream"
	"github.com/fairlead-platform/fairlead/view"
)

// cluster is a control plane, with agents and relays, on an in-memory network in virtual time.
type cluster struct {
	tokensFile string // for startAgent; may be empty

	t        *testing.T
	leader   *viewstream.Server
	metrics  *prometheus.Registry // of the xDS server that was started last
	counter  uint64
	unlisted authz.UseSet // recorded by the leader

	mu        sync.Mutex
	listeners map[string]*bufconn.Listener
	stops     map[string]func()
	reports   []*pb.ReportOutcomesRequest
}

var epoch = view.Epoch{Incarnation: "01JDXH3W8PZ6QK2M4N5R7S9TVW", Number: 1, Nonce: "n"}

// eachVariant runs test for the delta and the state-of-the-world protocol.
func eachVariant(t *testing.T, test func(t *testing.T, c *cluster, delta bool)) {
	for name, delta := range map[string]bool{"delta": true, "sotw": false} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) { test(t, newCluster(t), delta) })
		})
	}
}

func newCluster(t *testing.T) *cluster {
	c := &cluster{t: t, listeners: map[string]*bufconn.Listener{}, stops: map[string]func(){}}
	c.leader = viewstream.New(viewstream.Config{Peer: peerFromMetadata, OnUnlisted: func(u authz.Use) { c.unlisted.Add(u) }})
	c.leader.Views.BeginTerm(epoch)
	c.startLeader()
	return c
}

func (c *cluster) startLeader() {
	c.serve("leader", func(g grpc.ServiceRegistrar) {
		c.leader.Register(g)
		ingest.New(ingest.Config{NewClientHandler: func(context.Context) (func(*pb.ReportOutcomesRequest) bool, error) {
			return func(m *pb.ReportOutcomesRequest) bool {
				c.mu.Lock()
				defer c.mu.Unlock()
				c.reports = append(c.reports, m)
				return true
			}, nil
		}}).Register(g)
	}, func() {})
}

// serve runs a gRPC server until c.stop(name), which first calls onStop.
func (c *cluster) serve(name string, register func(grpc.ServiceRegistrar), onStop func()) {
	l, g := bufconn.Listen(1<<16), grpc.NewServer()
	register(g)
	go g.Serve(l)
	stop := sync.OnceFunc(func() { onStop(); g.Stop() })
	c.t.Cleanup(stop)
	c.mu.Lock()
	defer c.mu.Unlock()
	c.listeners[name], c.stops[name] = l, stop
}

func (c *cluster) stop(name string) { c.stops[name](); settle() }

// settle lets the background work finish, including a relay's periodic report.
func settle() {
	time.Sleep(450 * time.Millisecond)
	synctest.Wait()
}

func peerFromMetadata(ctx context.Context) (role, name string, err error) {
	role, name, _ = strings.Cut(metadata.ValueFromIncomingContext(ctx, "identity")[0], "/")
	return role, name, nil
}

// testIdentity sends ROLE/NAME as metadata, in place of a certificate.
type testIdentity string

func (id testIdentity) GetRequestMetadata(context.Context, ...string) (map[string]string, error) {
	return map[string]string{"identity": string(id)}, nil
}
func (testIdentity) RequireTransportSecurity() bool { return false }

func (c *cluster) dialOptions(identity string) []grpc.DialOption {
	return []grpc.DialOption{
		grpc.WithTransportCredentials(insecure.NewCredentials()), grpc.WithPerRPCCredentials(testIdentity(identity)),
		grpc.WithContextDialer(func(ctx context.Context, address string) (net.Conn, error) {
			c.mu.Lock()
			l := c.listeners[strings.TrimSuffix(address, ":1")]
			c.mu.Unlock()
			return l.DialContext(ctx)
		}),
	}
}

// run runs f until the returned function is called.
func run(f func(context.Context) error) (stop func()) {
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan struct{})
	go func() { defer close(done); f(ctx) }()
	return func() { cancel(); <-done }
}

// startAgent starts the server "agent". The token of workload NAME is "NAME-token".
func (c *cluster) startAgent(dir, upstream string) {
	a, err := agent.New(agent.Config{
		Views: viewclient.Config{Name: "m1", Dir: filepath.Join(dir, "views"), Servers: []string{upstream + ":1"}, Dial: c.dialOptions("agent/m1")},
		Role:  "agent", Name: "m1", Tokens: map[string]string{"web-token": "web", "job-token": "job"},
		GeneratedTokensFile: c.tokensFile,
	})
	if err != nil {
		c.t.Fatal(err)
	}
	hub := a.NewHub()
	stopHub := run(hub.Run)
	c.metrics = prometheus.NewRegistry()
	s := xds.New(xds.Config{
		Hub: hub, Authenticate: a.Authenticate, Metrics: c.metrics, MaxStreamsPerIdentity: 10, UpstreamsFile: filepath.Join(dir, "upstreams"),
	})
	if err := s.LoadUpstreams(); err != nil {
		c.t.Fatal(err)
	}
	stopServer := run(s.Run)
	c.serve("agent", s.Register, func() { a.Close(); stopHub(); stopServer() })
	settle()
}

// startRelay starts the server "relay". It takes an xDS client's token as its caller name.
func (c *cluster) startRelay() *relay.Relay {
	r, err := relay.Open(relay.Config{
		Name: "r1", Address: "relay:1", Dir: c.t.TempDir(), Servers: []string{"leader:1"}, Dial: c.dialOptions("relay/r1"),
		Peer: peerFromMetadata, Authenticated: func(*peer.Peer) bool { return true },
	})
	if err != nil {
		c.t.Fatal(err)
	}
	hub := r.NewHub()
	stopHub, stopRelay := run(hub.Run), run(r.Run)
	s := xds.New(xds.Config{
		Hub: hub, Remote: true,
		Authenticate: func(_ context.Context, token string) (downstream.Identity, error) {
			return downstream.Identity{Caller: authz.Caller{Role: "caller", Name: strings.TrimSuffix(token, "-token")}}, nil
		},
		Admit: func(id downstream.Identity, cacheEmpty bool) error {
			return r.Server().Admission.Admit(id.Role, cacheEmpty)
		},
	})
	c.serve("relay", func(g grpc.ServiceRegistrar) { r.Register(g); s.Register(g) }, func() { stopHub(); stopRelay() })
	settle()
	return r
}

// endpoint returns the healthy instance "iN" at 127.0.0.N:80.
func endpoint(n int) view.Endpoint {
	return view.Endpoint{ID: fmt.Sprint("i", n), Revision: "r1", Address: fmt.Sprintf("127.0.0.%d:80", n), Weight: view.FullWeight, Verdict: view.Eligible}
}

func (c *cluster) publish(name string, a view.Attributes, endpoints ...view.Endpoint) {
	c.publishNow(name, a, endpoints...)
	settle()
}

func (c *cluster) publishNow(name string, a view.Attributes, endpoints ...view.Endpoint) {
	c.counter++
	c.leader.Views.Publish(&view.Service{
		Name: name, Epoch: epoch, Version: view.Version{Incarnation: epoch.Incarnation, Epoch: epoch.Number, Counter: c.counter},
		Attributes: a, Endpoints: endpoints, Empty: name == view.DirectoryName,
	}, viewdiff.Removes)
}

// counterValue sums the samples of a metric that have the given label value.
func (c *cluster) counterValue(name, label string) (total float64) {
	families, _ := c.metrics.Gather()
	for _, f := range families {
		for _, m := range f.GetMetric() {
			if f.GetName() == name && m.GetLabel()[0].GetValue() == label {
				total += m.GetCounter().GetValue()
			}
		}
	}
	return total
}

var typeURLs = map[string]string{
	"CDS": "type.googleapis.com/envoy.config.cluster.v3.Cluster",
	"EDS": "type.googleapis.com/envoy.config.endpoint.v3.ClusterLoadAssignment",
	"LDS": "type.googleapis.com/envoy.config.listener.v3.Listener",
	"RDS": "type.googleapis.com/envoy.config.route.v3.RouteConfiguration",
}

// update is a response of either protocol variant.
type update struct {
	kind, nonce string
	resources   map[string]proto.Message
	versions    map[string]string
	removed     []string
}

// client is an xDS client that the test drives.
type client struct {
	c     *cluster
	node  *corev3.Node
	delta bool

	names     map[string][]string                 // subscriptions by type; nil is a wildcard
	resources map[string]map[string]proto.Message // accepted, by type and name
	versions  map[string]map[string]string

	stream  grpc.ClientStream
	nonces  map[string]string
	updates chan *update
	err     error // set before updates is closed
	close   func()
}

// newNode returns the node of a gRPC client, or of an Envoy with one listener if services are given.
func newNode(token string, services ...any) *corev3.Node {
	n, settings := &corev3.Node{Id: "node-" + token, UserAgentName: "gRPC Go"}, map[string]any{"token": token}
	if len(services) > 0 {
		n.UserAgentName, settings["listeners"] = "envoy", []any{map[string]any{"address": "127.0.0.1:10000", "services": services}}
	}
	n.Metadata, _ = structpb.NewStruct(map[string]any{"fairlead": settings})
	return n
}

const listenerName = "listener/127.0.0.1:10000"

func (c *cluster) connect(server string, delta bool, node *corev3.Node) *client {
	x := &client{
		c: c, node: node, delta: delta, names: map[string][]string{},
		resources: map[string]map[string]proto.Message{}, versions: map[string]map[string]string{},
	}
	if node.GetUserAgentName() == "envoy" {
		x.names["CDS"], x.names["LDS"] = nil, nil
	}
	x.reconnect(server)
	return x
}

func (c *cluster) dial(server string) *grpc.ClientConn {
	conn, err := grpc.NewClient("passthrough:///"+server, c.dialOptions("")...)
	if err != nil {
		c.t.Fatal(err)
	}
	c.t.Cleanup(func() { conn.Close() })
	return conn
}

// reconnect opens a stream and repeats the client's subscriptions.
func (x *client) reconnect(server string) {
	conn := x.c.dial(server)
	ads, ctx := discoveryv3.NewAggregatedDiscoveryServiceClient(conn), x.c.t.Context()
	var err error
	if x.delta {
		x.stream, err = ads.DeltaAggregatedResources(ctx)
	} else {
		x.stream, err = ads.StreamAggregatedResources(ctx)
	}
	if err != nil {
		x.c.t.Fatal(err)
	}
	x.nonces, x.updates, x.close = map[string]string{}, make(chan *update, 1000), func() { conn.Close(); settle() }
	go x.receive(x.stream, x.updates)
	for _, kind := range slices.Sorted(maps.Keys(x.names)) {
		x.send(kind, &discoveryv3.DeltaDiscoveryRequest{ResourceNamesSubscribe: x.names[kind], InitialResourceVersions: x.versions[kind]})
	}
}

func (x *client) receive(stream grpc.ClientStream, updates chan<- *update) {
	defer close(updates)
	for {
		delta, sotw := &discoveryv3.DeltaDiscoveryResponse{}, &discoveryv3.DiscoveryResponse{}
		m := map[bool]proto.Message{true: delta, false: sotw}[x.delta]
		if x.err = stream.RecvMsg(m); x.err != nil {
			return
		}
		u := &update{nonce: delta.GetNonce() + sotw.GetNonce(), removed: delta.GetRemovedResources(), resources: map[string]proto.Message{}, versions: map[string]string{}}
		for kind, url := range typeURLs {
			if url == delta.GetTypeUrl()+sotw.GetTypeUrl() {
				u.kind = kind
			}
		}
		for _, r := range delta.GetResources() {
			u.add(x.c.t, r.GetResource(), r.GetVersion())
		}
		for _, r := range sotw.GetResources() {
			u.add(x.c.t, r, sotw.GetVersionInfo())
		}
		updates <- u
	}
}

// add decodes a resource and checks it with Envoy's validation rules.
func (u *update) add(t *testing.T, body *anypb.Any, version string) {
	m, err := body.UnmarshalNew()
	if err == nil {
		err = m.(interface{ ValidateAll() error }).ValidateAll()
	}
	if err != nil {
		t.Errorf("invalid %s resource: %v", u.kind, err)
		return
	}
	name := m.ProtoReflect().Get(m.ProtoReflect().Descriptor().Fields().ByNumber(1)).String()
	if u.kind != "CDS" || !strings.HasPrefix(name, "listener/") { // the loop cluster is tested with a real Envoy
		u.resources[name], u.versions[name] = m, version
	}
}

// send sends m, or its state-of-the-world equivalent.
func (x *client) send(kind string, m *discoveryv3.DeltaDiscoveryRequest) {
	m.Node, m.TypeUrl = x.node, cmp.Or(typeURLs[kind], kind)
	if x.delta {
		x.stream.SendMsg(m) // receive reports errors
		return
	}
	sotw := &discoveryv3.DiscoveryRequest{Node: x.node, TypeUrl: m.TypeUrl, ResourceNames: x.names[kind], ResponseNonce: x.nonces[kind], ErrorDetail: m.ErrorDetail}
	if len(x.resources[kind]) > 0 {
		sotw.VersionInfo = "cached"
	}
	x.stream.SendMsg(sotw)
}

// subscribe replaces the subscriptions of one type.
func (x *client) subscribe(kind string, names ...string) {
	old := x.names[kind]
	without := func(a, b []string) []string {
		return slices.DeleteFunc(slices.Clone(a), func(s string) bool { return slices.Contains(b, s) })
	}
	m := &discoveryv3.DeltaDiscoveryRequest{ResourceNamesSubscribe: without(names, old), ResourceNamesUnsubscribe: without(old, names)}
	for _, name := range m.ResourceNamesUnsubscribe {
		delete(x.resources[kind], name)
		delete(x.versions[kind], name)
	}
	if len(m.ResourceNamesSubscribe)+len(m.ResourceNamesUnsubscribe) > 0 {
		x.names[kind] = names
		x.send(kind, m)
	}
}

// next returns the next update, or nil if there is none.
func (x *client) next() *update {
	settle()
	select {
	case u := <-x.updates:
		return u
	default:
		return nil
	}
}

// accept applies and acknowledges u, and describes it, as in "CDS a b -c". Like Envoy, it subscribes to
// the endpoints of wildcard clusters and to the routes of wildcard listeners.
func (x *client) accept(u *update) string {
	if !x.delta && (u.kind == "CDS" || u.kind == "LDS") {
		for name := range x.resources[u.kind] {
			if u.resources[name] == nil {
				u.removed = append(u.removed, name)
			}
		}
	}
	if x.resources[u.kind] == nil {
		x.resources[u.kind], x.versions[u.kind] = map[string]proto.Message{}, map[string]string{}
	}
	text := u.kind
	for _, name := range slices.Sorted(maps.Keys(u.resources)) {
		if u.kind == "EDS" || !proto.Equal(x.resources[u.kind][name], u.resources[name]) {
			text += " " + name
		}
		x.resources[u.kind][name], x.versions[u.kind][name] = u.resources[name], u.versions[name]
	}
	for _, name := range u.removed {
		text += " -" + name
		delete(x.resources[u.kind], name)
		delete(x.versions[u.kind], name)
	}
	if child := map[string]string{"CDS": "EDS", "LDS": "RDS"}[u.kind]; child != "" && x.names[u.kind] == nil {
		var names []string
		for name, m := range x.resources[u.kind] {
			if c, ok := m.(*clusterv3.Cluster); !ok || c.GetEdsClusterConfig() != nil {
				names = append(names, cmp.Or(c.GetEdsClusterConfig().GetServiceName(), name))
			}
		}
		slices.Sort(names)
		x.subscribe(child, names...)
		synctest.Wait()
	}
	x.nonces[u.kind] = u.nonce
	x.send(u.kind, &discoveryv3.DeltaDiscoveryRequest{ResponseNonce: u.nonce})
	return text
}

func (x *client) reject(u *update, reason string) {
	x.nonces[u.kind] = u.nonce
	x.send(u.kind, &discoveryv3.DeltaDiscoveryRequest{ResponseNonce: u.nonce, ErrorDetail: &rpcstatus.Status{Message: reason}})
	settle()
}

// acceptAll accepts updates until there are no more, and describes them.
func (x *client) acceptAll() (log []string) {
	for u := x.next(); u != nil; u = x.next() {
		log = append(log, x.accept(u))
	}
	return log
}

func (x *client) expect(want ...string) {
	x.c.t.Helper()
	if got := x.acceptAll(); !slices.Equal(got, want) {
		x.c.t.Fatalf("got updates %q, want %q", got, want)
	}
}

// healthy returns the IP addresses of a cluster's healthy endpoints.
func (x *client) healthy(cluster string) (addresses []string) {
	assignment, _ := x.resources["EDS"][cluster].(*endpointv3.ClusterLoadAssignment)
	for _, l := range assignment.GetEndpoints() {
		for _, e := range l.GetLbEndpoints() {
			if e.GetHealthStatus() == corev3.HealthStatus_HEALTHY {
				addresses = append(addresses, e.GetEndpoint().GetAddress().GetSocketAddress().GetAddress())
			}
		}
	}
	return addresses
}

// route returns the first route of the virtual host that has the given domain.
func (x *client) route(domain string) *routev3.Route {
	for _, h := range x.resources["RDS"][listenerName].(*routev3.RouteConfiguration).GetVirtualHosts() {
		if slices.Contains(h.GetDomains(), domain) {
			return h.GetRoutes()[len(h.GetRoutes())-1] // for all methods
		}
	}
	return nil
}

// clusterOf returns the names of a route's clusters, without repetitions.
func clusterOf(r *routev3.Route) string {
	var names []string
	for _, c := range r.GetRoute().GetWeightedClusters().GetClusters() {
		names = append(names, c.GetName())
	}
	return strings.Join(slices.Compact(names), ",")
}

func (x *client) cluster(name string) *clusterv3.Cluster {
	c, _ := x.resources["CDS"][name].(*clusterv3.Cluster)
	return c
}

func (x *client) networkFilter() string {
	return x.resources["LDS"][listenerName].(*listenerv3.Listener).GetFilterChains()[0].GetFilters()[0].GetName()
}
