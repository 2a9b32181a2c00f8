package xds

import (
	"fmt"
	"net/http"
	"net/netip"
	"net/url"
	"runtime"
	"slices"
	"strings"
	"time"

	"github.com/cespare/xxhash/v2"
	clusterv3 "github.com/envoyproxy/go-control-plane/envoy/config/cluster/v3"
	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
	listenerv3 "github.com/envoyproxy/go-control-plane/envoy/config/listener/v3"
	routev3 "github.com/envoyproxy/go-control-plane/envoy/config/route/v3"
	faultv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/fault/v3"
	routerv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/router/v3"
	hcmv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/network/http_connection_manager/v3"
	upstreamv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/upstreams/http/v3"
	typev3 "github.com/envoyproxy/go-control-plane/envoy/type/v3"
	"google.golang.org/grpc/codes"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/anypb"
	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"github.com/fairlead-platform/fairlead/internal/agent/xds/bootstrap"
	"github.com/fairlead-platform/fairlead/internal/base/remote"
	"github.com/fairlead-platform/fairlead/internal/schema/naming"
	"github.com/fairlead-platform/fairlead/internal/stream/retrypolicy"
	"github.com/fairlead-platform/fairlead/view"
)

// resource is an encoded listener, route configuration, cluster, endpoint list or secret. It is immutable.
type resource struct {
	version  string     // a hash of body, so it is the same on every server
	body     *anypb.Any // nil if the client received it on an earlier stream
	services []string   // the services that it describes
	list     string     // the name of a cluster's endpoint list
	warning  string     // how it differs from the view, if it does
}

func newResource(m proto.Message, services ...string) *resource {
	body := pack(m)
	return &resource{version: fmt.Sprintf("%016x", xxhash.Sum64(body.GetValue())), body: body, services: services}
}

func pack(m proto.Message) *anypb.Any {
	out := new(anypb.Any)
	if err := anypb.MarshalFrom(out, m, proto.MarshalOptions{Deterministic: true}); err != nil {
		panic(fmt.Sprintf("cannot encode %T: %v", m, err)) // all strings came from valid protobuf messages
	}
	return out
}

// target is a service or one of its tags, and the name or number of a port, or "" for the first. A target is
// normally one cluster, so deploys and traffic changes alter only endpoint lists; see layout.
type target struct {
	service, tag, port string
	// A rule's name gives its requests their own cluster, so that their failures eject no instance for others.
	rule   string
	traits traits
}

// traits distinguish the clusters of a rule's back end from those of a service that the client addresses.
type traits uint8

const (
	logged   traits = 1 << iota // Envoy logs the attempts, although no listener has the service
	direct                      // gRPC sends another authority than the target's, so it must not call gateways
	sticky                      // a rule's cookie or header can name an endpoint
	hashed                      // a rule's header selects an endpoint
	mirrored                    // it gets a mirror's copies, which must not pass through gateways
	rescuing                    // it has only the baseline of an unverified revision
)

var traitNames = []string{"logged", "direct", "sticky", "hashed", "mirrored", "rescuing"}

// parseTarget parses [TAG---]SERVICE[:PORT].
func parseTarget(name string) (t target, ok bool) {
	var err error
	t.service, t.tag, t.port, err = bootstrap.ParseService(name)
	return t, err == nil
}

// parseAuthority parses the name in a gRPC target, which may have Fairlead's DNS domain. For any other name
// with a domain, the result's service is that alias.
func parseAuthority(name string) (target, bool) {
	host, port, _ := strings.Cut(strings.ToLower(name), ":")
	host = strings.TrimSuffix(strings.TrimSuffix(host, "."), "."+naming.InternalDomain)
	if !strings.Contains(host, ".") {
		return parseTarget(strings.TrimSuffix(host+":"+port, ":"))
	}
	tag, alias, tagged := naming.CutTag(host)
	_, err := naming.NormalizeHostName("", alias)
	return target{service: alias, tag: tag, port: port}, err == nil && (!tagged || naming.CheckTag("", tag) == nil) && (port == "" || naming.IsDNSLabel(port))
}

func (t target) isAlias() bool { return strings.Contains(t.service, ".") }

// host returns the target's name without its port.
func (t target) host() string {
	if t.tag == "" {
		return t.service
	}
	return t.tag + naming.TagSeparator + t.service
}

// String returns [TAG---]SERVICE[:PORT][|RULE[|TRAIT]...].
func (t target) String() string {
	name := t.host()
	if t.port != "" {
		name += ":" + t.port
	}
	if t.rule != "" || t.traits != 0 {
		name += "|" + url.QueryEscape(t.rule)
	}
	for i, trait := range traitNames {
		if t.traits&(1<<i) != 0 {
			name += "|" + trait
		}
	}
	return name
}

// declaredIn reports whether v has the target's tag and port. v may be nil.
func (t target) declaredIn(v *view.Service) bool {
	if v == nil || t.tag != "" && v.TaggedRevisions(t.tag) == nil {
		return false
	}
	_, declared := v.Port(t.port)
	return declared || t.port == ""
}

func adsSource() *corev3.ConfigSource {
	return &corev3.ConfigSource{
		ConfigSourceSpecifier: &corev3.ConfigSource_Ads{Ads: &corev3.AggregatedConfigSource{}},
		ResourceApiVersion:    corev3.ApiVersion_V3,
	}
}

// noLimit replaces the clients' default limits of 1,024 connections and requests.
const noLimit = 1 << 30

func circuitBreakers() *clusterv3.CircuitBreakers {
	return &clusterv3.CircuitBreakers{Thresholds: []*clusterv3.CircuitBreakers_Thresholds{{
		MaxConnections: wrapperspb.UInt32(noLimit), MaxPendingRequests: wrapperspb.UInt32(noLimit), MaxRequests: wrapperspb.UInt32(noLimit),
		RetryBudget: &clusterv3.CircuitBreakers_Thresholds_RetryBudget{
			MinRetryConcurrency: wrapperspb.UInt32(retrypolicy.BudgetMinPerSecond * retrypolicy.BurstSeconds),
			BudgetPercent:       &typev3.Percent{Value: 100 * retrypolicy.BudgetRatio},
		},
	}}}
}

// upstreamIdleTimeout is how long Envoy keeps a connection without requests. It does not close those to
// an unhealthy endpoint by itself, and a host waits for them before it stops a surplus instance. The
// value is below the common server timeout of 5 s, so that the two ends do not close at once.
const upstreamIdleTimeout = 4 * time.Second

// cluster returns a part's cluster. It keeps the default policy, weighted round robin: least-request
// would send more requests to an instance that fails quickly, and would distort traffic splits.
func cluster(p part, service *view.Attributes, n *node) *clusterv3.Cluster {
	c := &clusterv3.Cluster{
		Name:                 p.clusterName(),
		ClusterDiscoveryType: &clusterv3.Cluster_Type{Type: clusterv3.Cluster_EDS},
		EdsClusterConfig:     &clusterv3.Cluster_EdsClusterConfig{EdsConfig: adsSource()},
		ConnectTimeout:       durationpb.New(2 * time.Second),
		CommonLbConfig: &clusterv3.Cluster_CommonLbConfig{
			// Envoy enters panic mode when the percentage of healthy endpoints falls below this threshold, and
			// then sends requests to all endpoints, including those that its outlier detection has ejected.
			// At 1% instead of the default 50%, that happens only if almost none is left. It must not be 0,
			// which disables panic mode: a new view can remove every endpoint except the ejected ones, and
			// Envoy would then fail all requests.
			HealthyPanicThreshold: &typev3.Percent{Value: 1},
			UpdateMergeWindow:     durationpb.New(0), // otherwise new weights apply up to a second after the ACK
		},
		OutlierDetection: outlierDetection(),
		CircuitBreakers:  circuitBreakers(),
		LrsServer:        &corev3.ConfigSource{ConfigSourceSpecifier: &corev3.ConfigSource_Self{Self: &corev3.SelfConfigSource{}}},
	}
	if p.listName() != c.Name {
		c.EdsClusterConfig.ServiceName = p.listName()
	}
	if p.draining {
		drainByChecks(c)
	}
	if p.draining || service.Protocol == view.TCP {
		c.TransportSocketMatches = mtlsMatches(p, n.trustDomain)
		return c
	}
	alpn := "http/1.1"
	if p.http2 {
		alpn = "h2"
	}
	c.LbSubsetConfig = subsetConfig()
	allowSessions(c, p.target, service)
	c.TransportSocketMatches = append(tlsMatches(p, n.caBundle, alpn), mtlsMatches(p, n.trustDomain, alpn)...)
	version := &upstreamv3.HttpProtocolOptions_ExplicitHttpConfig{
		ProtocolConfig: &upstreamv3.HttpProtocolOptions_ExplicitHttpConfig_HttpProtocolOptions{HttpProtocolOptions: &corev3.Http1ProtocolOptions{}},
	}
	if p.http2 {
		version.ProtocolConfig = &upstreamv3.HttpProtocolOptions_ExplicitHttpConfig_Http2ProtocolOptions{Http2ProtocolOptions: &corev3.Http2ProtocolOptions{}}
		c.UpstreamBindConfig = userTimeout()
	}
	options := &upstreamv3.HttpProtocolOptions{
		CommonHttpProtocolOptions: &corev3.HttpProtocolOptions{IdleTimeout: durationpb.New(upstreamIdleTimeout)},
		UpstreamProtocolOptions:   &upstreamv3.HttpProtocolOptions_ExplicitHttpConfig_{ExplicitHttpConfig: version},
		OutlierDetection:          &upstreamv3.HttpProtocolOptions_OutlierDetection{ErrorMatcher: failureMatcher(&service.FailureCodes)},
	}
	c.TypedExtensionProtocolOptions = map[string]*anypb.Any{string(proto.MessageName(options)): pack(options)}
	return c
}

// userTimeout returns the socket option for [remote.UserTimeout]. HTTP/2 pings would also find a stalled
// connection, but gRPC servers disconnect clients that send them often.
func userTimeout() *corev3.BindConfig {
	if runtime.GOOS != "linux" {
		return nil
	}
	const levelTCP, tcpUserTimeout = 6, 18
	return &corev3.BindConfig{SocketOptions: []*corev3.SocketOption{{
		Description: "TCP_USER_TIMEOUT", Level: levelTCP, Name: tcpUserTimeout,
		Value: &corev3.SocketOption_IntValue{IntValue: remote.UserTimeout.Milliseconds()},
	}}}
}

func connectionManager(routeName string, router *routerv3.Router, filters ...*hcmv3.HttpFilter) *hcmv3.HttpConnectionManager {
	return &hcmv3.HttpConnectionManager{
		StatPrefix:     "fairlead",
		RouteSpecifier: &hcmv3.HttpConnectionManager_Rds{Rds: &hcmv3.Rds{RouteConfigName: routeName, ConfigSource: adsSource()}},
		HttpFilters:    append(filters, httpFilter("envoy.filters.http.router", router)),
	}
}

func httpFilter(name string, config proto.Message) *hcmv3.HttpFilter {
	return &hcmv3.HttpFilter{Name: name, ConfigType: &hcmv3.HttpFilter_TypedConfig{TypedConfig: pack(config)}}
}

// apiListener returns the listener of a gRPC channel. If the client is denied, its calls fail at once.
// Withholding the listener would make them time out instead.
func apiListener(name string, t target, denied bool) *listenerv3.Listener {
	fault := &faultv3.HTTPFault{} // routes can configure it; see failCalls
	if denied {
		fault = abort(codes.PermissionDenied)
	}
	m := connectionManager(t.String(), &routerv3.Router{}, httpFilter(faultFilter, fault))
	return &listenerv3.Listener{Name: name, ApiListener: &listenerv3.ApiListener{ApiListener: pack(m)}}
}

// proxyListener is a port on which Envoy accepts requests for some targets.
type proxyListener struct {
	address netip.AddrPort
	targets []target
	// dedicated is set if the port belongs to the first target, so that its clients need not name it.
	dedicated bool
	all       bool // it also serves every service that the client may call
}

// listenersOf returns the listeners in m, which must be valid.
func listenersOf(m bootstrap.Metadata) (out []proxyListener) {
	for _, l := range m.Listeners {
		x := proxyListener{address: l.Address, all: slices.Contains(l.Services, bootstrap.AllServices)}
		for _, name := range l.Services {
			if t, ok := parseTarget(name); ok {
				x.targets = append(x.targets, t)
			}
		}
		x.dedicated = len(l.Services) == 1 && !x.all
		out = append(out, x)
	}
	return out
}

const listenerPrefix = "listener/"

// name returns the name of the listener, of its route configuration and of its loop cluster.
func (l proxyListener) name() string { return listenerPrefix + l.address.String() }

func (l proxyListener) services() (names []string) {
	for _, t := range l.targets {
		names = append(names, t.service)
	}
	return names
}

func newListener(name string, address *corev3.Address, filter string, config proto.Message) *listenerv3.Listener {
	return &listenerv3.Listener{
		Name: name, Address: address,
		// With port reuse, a second Envoy on the same port would silently take half of the connections.
		EnableReusePort: wrapperspb.Bool(false),
		FilterChains: []*listenerv3.FilterChain{{Filters: []*listenerv3.Filter{
			{Name: filter, ConfigType: &listenerv3.Filter_TypedConfig{TypedConfig: pack(config)}},
		}}},
	}
}

func (l proxyListener) http() *listenerv3.Listener {
	m := connectionManager(l.name(), loggingRouter(), idleSessionFilter())
	m.SchemeHeaderTransformation = &corev3.SchemeHeaderTransformation{MatchUpstream: true}
	m.StripTrailingHostDot = true
	m.LocalReplyConfig = markDrops()
	m.HttpProtocolOptions = &corev3.Http1ProtocolOptions{AcceptHttp_10: true, DefaultHostForHttp_10: "localhost"} // nginx's default
	// Streams may be idle indefinitely, as at the gateway.
	m.StreamIdleTimeout = durationpb.New(0)
	m.UpgradeConfigs = []*hcmv3.HttpConnectionManager_UpgradeConfig{{UpgradeType: "websocket"}}
	return newListener(l.name(), addressProto(l.address), "envoy.filters.network.http_connection_manager", m)
}

// maxAttempts limits how often Envoy tries one request.
const maxAttempts = retrypolicy.Attempts

func defaultHost(routes []*routev3.Route) *routev3.VirtualHost {
	return &routev3.VirtualHost{Name: "*", Domains: []string{"*"}, Routes: routes}
}

func matchAll() *routev3.RouteMatch {
	return &routev3.RouteMatch{PathSpecifier: &routev3.RouteMatch_Prefix{}}
}

// forward returns a route to a target's cluster, without a timeout.
func forward(t target) *routev3.Route {
	return &routev3.Route{Match: matchAll(), Action: &routev3.Route_Route{Route: &routev3.RouteAction{
		ClusterSpecifier: &routev3.RouteAction_Cluster{Cluster: t.String()}, Timeout: durationpb.New(0),
	}}}
}

// reject returns routes with which Envoy answers all requests with an error.
func reject(status int, format string, args ...any) []*routev3.Route {
	return respond(status, fmt.Sprintf("%s: %s\n", http.StatusText(status), fmt.Sprintf(format, args...)))
}

func respond(status int, body string) []*routev3.Route {
	action := &routev3.DirectResponseAction{Status: uint32(status)}
	if body != "" {
		action.Body = &corev3.DataSource{Specifier: &corev3.DataSource_InlineString{InlineString: body}}
	}
	return []*routev3.Route{{Match: matchAll(), Action: &routev3.Route_DirectResponse{DirectResponse: action}}}
}
