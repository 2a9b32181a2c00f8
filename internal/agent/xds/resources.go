package xds

import (
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"net/http"
	"net/netip"
	"runtime"
	"slices"
	"strings"
	"time"

	clusterv3 "github.com/envoyproxy/go-control-plane/envoy/config/cluster/v3"
	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
	listenerv3 "github.com/envoyproxy/go-control-plane/envoy/config/listener/v3"
	routev3 "github.com/envoyproxy/go-control-plane/envoy/config/route/v3"
	faultv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/fault/v3"
	routerv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/router/v3"
	hcmv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/network/http_connection_manager/v3"
	tcpproxyv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/network/tcp_proxy/v3"
	upstreamv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/upstreams/http/v3"
	typev3 "github.com/envoyproxy/go-control-plane/envoy/type/v3"
	"google.golang.org/grpc/codes"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/anypb"
	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"github.com/fairlead-platform/fairlead/internal/base/remote"
	"github.com/fairlead-platform/fairlead/internal/schema/naming"
	"github.com/fairlead-platform/fairlead/view"
)

// resource is an encoded listener, route configuration, cluster or endpoint list. It is immutable.
type resource struct {
	version  string     // a hash of body, so it is the same on every server
	body     *anypb.Any // nil if the client received it on an earlier stream
	services []string   // the services that it describes
	warning  string     // how it differs from the view, if it does
}

func newResource(m proto.Message, services ...string) *resource {
	body := pack(m)
	sum := sha256.Sum256(body.GetValue())
	return &resource{version: hex.EncodeToString(sum[:8]), body: body, services: services}
}

func pack(m proto.Message) *anypb.Any {
	out := new(anypb.Any)
	if err := anypb.MarshalFrom(out, m, proto.MarshalOptions{Deterministic: true}); err != nil {
		panic(fmt.Sprintf("cannot encode %T: %v", m, err)) // all strings came from valid protobuf messages
	}
	return out
}

// target is a service, or one of its tags. Each target is one cluster, so deploys and traffic changes
// alter only endpoint lists.
type target struct{ service, tag string }

// parseTarget parses SERVICE or TAG---SERVICE.
func parseTarget(name string) (t target, ok bool) {
	t.tag, t.service, ok = naming.CutTag(name)
	return t, naming.CheckServiceName(t.service) == nil && (!ok || naming.CheckTag(t.service, t.tag) == nil)
}

// parseAuthority parses the name in a gRPC target, which may have a port and Fairlead's DNS domain.
func parseAuthority(name string) (target, bool) {
	name, _, _ = strings.Cut(name, ":")
	return parseTarget(strings.TrimSuffix(name, "."+naming.InternalDomain))
}

func (t target) String() string {
	if t.tag == "" {
		return t.service
	}
	return t.tag + naming.TagSeparator + t.service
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
		RetryBudget: &clusterv3.CircuitBreakers_Thresholds_RetryBudget{MinRetryConcurrency: wrapperspb.UInt32(100)},
	}}}
}

// upstreamIdleTimeout is how long Envoy keeps a connection without requests. It does not close those to
// an unhealthy endpoint by itself, and a host waits for them before it stops a surplus instance. The
// value is below the common server timeout of 5 s, so that the two ends do not close at once.
const upstreamIdleTimeout = 4 * time.Second

// cluster returns a target's cluster. It keeps the default policy, weighted round robin: least-request
// would send more requests to an instance that fails quickly, and would distort traffic splits.
func cluster(t target, protocol view.Protocol, failures view.FailureCodes) *clusterv3.Cluster {
	c := &clusterv3.Cluster{
		Name:                 t.String(),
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
	if protocol == view.TCP {
		return c
	}
	c.LbSubsetConfig = subsetConfig()
	version := &upstreamv3.HttpProtocolOptions_ExplicitHttpConfig{
		ProtocolConfig: &upstreamv3.HttpProtocolOptions_ExplicitHttpConfig_HttpProtocolOptions{HttpProtocolOptions: &corev3.Http1ProtocolOptions{}},
	}
	if protocol == view.HTTP2 || protocol == view.GRPC {
		version.ProtocolConfig = &upstreamv3.HttpProtocolOptions_ExplicitHttpConfig_Http2ProtocolOptions{Http2ProtocolOptions: &corev3.Http2ProtocolOptions{}}
		c.UpstreamBindConfig = userTimeout()
	}
	options := &upstreamv3.HttpProtocolOptions{
		CommonHttpProtocolOptions: &corev3.HttpProtocolOptions{IdleTimeout: durationpb.New(upstreamIdleTimeout)},
		UpstreamProtocolOptions:   &upstreamv3.HttpProtocolOptions_ExplicitHttpConfig_{ExplicitHttpConfig: version},
		OutlierDetection:          &upstreamv3.HttpProtocolOptions_OutlierDetection{ErrorMatcher: failureMatcher(&failures)},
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
	var filters []*hcmv3.HttpFilter
	if denied {
		filters = append(filters, httpFilter("envoy.filters.http.fault", &faultv3.HTTPFault{Abort: &faultv3.FaultAbort{
			ErrorType:  &faultv3.FaultAbort_GrpcStatus{GrpcStatus: uint32(codes.PermissionDenied)},
			Percentage: &typev3.FractionalPercent{Numerator: 100},
		}}))
	}
	return &listenerv3.Listener{Name: name, ApiListener: &listenerv3.ApiListener{ApiListener: pack(connectionManager(t.String(), &routerv3.Router{}, filters...))}}
}

// proxyListener is a port on which Envoy accepts requests for some targets.
type proxyListener struct {
	address netip.AddrPort
	targets []target
}

// name returns the name of the listener, of its route configuration and of its loop cluster.
func (l proxyListener) name() string { return "listener/" + l.address.String() }

func (l proxyListener) services() (names []string) {
	for _, t := range l.targets {
		names = append(names, t.service)
	}
	return names
}

func (l proxyListener) withFilter(name string, config proto.Message) *listenerv3.Listener {
	return &listenerv3.Listener{
		Name: l.name(), Address: addressProto(l.address),
		// With port reuse, a second Envoy on the same port would silently take half of the connections.
		EnableReusePort: wrapperspb.Bool(false),
		FilterChains: []*listenerv3.FilterChain{{Filters: []*listenerv3.Filter{
			{Name: name, ConfigType: &listenerv3.Filter_TypedConfig{TypedConfig: pack(config)}},
		}}},
	}
}

func (l proxyListener) http() *listenerv3.Listener {
	m := connectionManager(l.name(), loggingRouter())
	m.StripPortMode = &hcmv3.HttpConnectionManager_StripAnyHostPort{StripAnyHostPort: true}
	m.StripTrailingHostDot = true
	m.LocalReplyConfig = markDrops()
	m.HttpProtocolOptions = &corev3.Http1ProtocolOptions{AcceptHttp_10: true, DefaultHostForHttp_10: "localhost"} // nginx's default
	m.StreamIdleTimeout = durationpb.New(0)                                                                       // streams may be idle indefinitely, as at the gateway
	m.UpgradeConfigs = []*hcmv3.HttpConnectionManager_UpgradeConfig{{UpgradeType: "websocket"}}
	return l.withFilter("envoy.filters.network.http_connection_manager", m)
}

// maxAttempts limits how often Envoy tries one request or connection.
const maxAttempts = 3

func (l proxyListener) tcp() *listenerv3.Listener {
	return l.withFilter("envoy.filters.network.tcp_proxy", &tcpproxyv3.TcpProxy{
		StatPrefix: "fairlead", ClusterSpecifier: &tcpproxyv3.TcpProxy_Cluster{Cluster: l.targets[0].String()},
		MaxConnectAttempts: wrapperspb.UInt32(maxAttempts),
	})
}

// virtualHost routes the host names of a target, and any aliases.
func virtualHost(t target, routes []*routev3.Route, aliases ...string) *routev3.VirtualHost {
	name := t.String()
	domains := append([]string{name, naming.LocalHost(name), name + "." + naming.InternalDomain}, aliases...)
	slices.Sort(domains)
	return &routev3.VirtualHost{Name: name, Domains: slices.Compact(domains), Routes: routes}
}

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

// reject returns routes with which Envoy answers all requests itself.
func reject(status int, format string, args ...any) []*routev3.Route {
	text := fmt.Sprintf("%s: %s\n", http.StatusText(status), fmt.Sprintf(format, args...))
	return []*routev3.Route{{Match: matchAll(), Action: &routev3.Route_DirectResponse{DirectResponse: &routev3.DirectResponseAction{
		Status: uint32(status), Body: &corev3.DataSource{Specifier: &corev3.DataSource_InlineString{InlineString: text}},
	}}}}
}
