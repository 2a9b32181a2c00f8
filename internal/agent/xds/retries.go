package xds

import (
	"net/netip"
	"time"

	accesslogv3 "github.com/envoyproxy/go-control-plane/envoy/config/accesslog/v3"
	clusterv3 "github.com/envoyproxy/go-control-plane/envoy/config/cluster/v3"
	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
	endpointv3 "github.com/envoyproxy/go-control-plane/envoy/config/endpoint/v3"
	routev3 "github.com/envoyproxy/go-control-plane/envoy/config/route/v3"
	hcmv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/network/http_connection_manager/v3"
	previoushostsv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/retry/host/previous_hosts/v3"
	previousprioritiesv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/retry/priority/previous_priorities/v3"
	upstreamv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/upstreams/http/v3"
	matcherv3 "github.com/envoyproxy/go-control-plane/envoy/type/matcher/v3"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/anypb"
	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"github.com/fairlead-platform/fairlead/internal/stream/balance"
	"github.com/fairlead-platform/fairlead/view"
)

const (
	// loopHeader marks a request that a listener has sent to itself.
	loopHeader = "x-fairlead-loop"
	// Envoy's reply to a request that an instance dropped has these headers. Their values are pauses in
	// seconds: until a dying instance has exited, and until it has been replaced.
	exitPauseHeader, replacementPauseHeader = "x-fairlead-exit-pause", "x-fairlead-replacement-pause"
)

// countForRetries counts a target's instances, as far as their number affects forwardWithRetries.
func countForRetries(v *view.Service, tag string) int {
	return max(balance.CountUsable(v, tag, maxAttempts+1), maxAttempts-1)
}

// forwardWithRetries returns Envoy's routes to a target with the given number of instances. A request is
// retried on another instance if it was never sent, or if it is safe to repeat and was dropped.
//
// A request may have crashed the instance that dropped it, so it must not reach them all. But a route has
// one limit for both kinds of retry. In a small service, a safe request therefore passes through the listener
// twice, by way of the cluster named loop. The second pass retries what was not sent, and the first repeats
// the second once after a drop. loop is empty if the listener is the user's own.
func forwardWithRetries(t target, instances int, loop string) []*routev3.Route {
	unsent := forwardAndRetry(t, "reset-before-request", maxAttempts-1)
	var safe *routev3.Route
	switch {
	case instances > maxAttempts:
		safe = forwardAndRetry(t, "reset", maxAttempts-1)
	case loop != "" && instances == maxAttempts:
		safe = loopRoute(loop, exitPauseHeader)
	case loop != "":
		safe = loopRoute(loop, replacementPauseHeader)
	case instances == maxAttempts:
		safe = forwardAndRetry(t, "reset", 1)
	default:
		return []*routev3.Route{unsent}
	}
	safe.Match.Headers = append(safe.Match.Headers, &routev3.HeaderMatcher{Name: ":method", HeaderMatchSpecifier: &routev3.HeaderMatcher_StringMatch{
		StringMatch: &matcherv3.StringMatcher{MatchPattern: &matcherv3.StringMatcher_SafeRegex{SafeRegex: &matcherv3.RegexMatcher{Regex: "GET|HEAD|OPTIONS"}}},
	}})
	return []*routev3.Route{safe, unsent}
}

// forwardAndRetry returns a route that retries failures to connect, and the condition retryOn.
func forwardAndRetry(t target, retryOn string, retries uint32) *routev3.Route {
	r := forward(t)
	r.GetRoute().ClusterSpecifier = eitherSchedule(t)
	r.RequestHeadersToRemove = []string{loopHeader}
	// This affects only activators, because no other endpoint has a host name.
	r.GetRoute().HostRewriteSpecifier = &routev3.RouteAction_AutoHostRewrite{AutoHostRewrite: wrapperspb.Bool(true)}
	r.GetRoute().RetryPolicy = &routev3.RetryPolicy{
		RetryOn: "connect-failure,refused-stream," + retryOn, NumRetries: wrapperspb.UInt32(retries),
		HostSelectionRetryMaxAttempts: 5,
		// The last attempt goes to another zone, in case all instances in the client's zone are down.
		RetryPriority: &routev3.RetryPolicy_RetryPriority{
			Name:       "envoy.retry_priorities.previous_priorities",
			ConfigType: &routev3.RetryPolicy_RetryPriority_TypedConfig{TypedConfig: pack(&previousprioritiesv3.PreviousPrioritiesConfig{UpdateFrequency: int32(retries)})},
		},
		RetryHostPredicate: []*routev3.RetryPolicy_RetryHostPredicate{{
			Name:       "envoy.retry_host_predicates.previous_hosts",
			ConfigType: &routev3.RetryPolicy_RetryHostPredicate_TypedConfig{TypedConfig: pack(&previoushostsv3.PreviousHostsPredicate{})},
		}},
	}
	return r
}

// loopRoute returns the route of a request's first pass. It repeats a dropped request after the pause that
// the given header states.
func loopRoute(cluster, pauseHeader string) *routev3.Route {
	r := &routev3.Route{
		Match: matchAll(), RequestHeadersToAdd: []*corev3.HeaderValueOption{headerValue(loopHeader, "1")},
		ResponseHeadersToRemove: []string{exitPauseHeader, replacementPauseHeader},
		Action: &routev3.Route_Route{Route: &routev3.RouteAction{
			ClusterSpecifier: &routev3.RouteAction_Cluster{Cluster: cluster}, Timeout: durationpb.New(0),
			RetryPolicy: &routev3.RetryPolicy{
				RetryOn: "retriable-headers,refused-stream,reset-before-request", NumRetries: wrapperspb.UInt32(1),
				RetriableHeaders: []*routev3.HeaderMatcher{hasHeader(pauseHeader, true)},
				RateLimitedRetryBackOff: &routev3.RetryPolicy_RateLimitedRetryBackOff{
					ResetHeaders: []*routev3.RetryPolicy_ResetHeader{{Name: pauseHeader}}, MaxInterval: durationpb.New(5 * time.Second),
				},
			},
		}},
	}
	r.Match.Headers = []*routev3.HeaderMatcher{hasHeader(loopHeader, false), hasHeader("upgrade", false)}
	return r
}

// markDrops adds the pause headers to Envoy's reply if an instance ended a request without answering it.
func markDrops() *hcmv3.LocalReplyConfig {
	return &hcmv3.LocalReplyConfig{Mappers: []*hcmv3.ResponseMapper{{
		Filter: &accesslogv3.AccessLogFilter{FilterSpecifier: &accesslogv3.AccessLogFilter_ResponseFlagFilter{
			ResponseFlagFilter: &accesslogv3.ResponseFlagFilter{Flags: []string{"UC", "UR", "UPE"}},
		}},
		HeadersToAdd: []*corev3.HeaderValueOption{headerValue(exitPauseHeader, "1"), headerValue(replacementPauseHeader, "3")},
	}}}
}

// loopCluster returns the cluster whose only endpoint is the listener.
func (l proxyListener) loopCluster() *clusterv3.Cluster {
	ip := l.address.Addr()
	if ip == netip.IPv4Unspecified() {
		ip = netip.AddrFrom4([4]byte{127, 0, 0, 1})
	} else if ip.IsUnspecified() {
		ip = netip.IPv6Loopback()
	}
	self := &endpointv3.LbEndpoint{HostIdentifier: &endpointv3.LbEndpoint_Endpoint{
		Endpoint: &endpointv3.Endpoint{Address: addressProto(netip.AddrPortFrom(ip, l.address.Port()))},
	}}
	http2 := &upstreamv3.HttpProtocolOptions{UpstreamProtocolOptions: &upstreamv3.HttpProtocolOptions_ExplicitHttpConfig_{
		ExplicitHttpConfig: &upstreamv3.HttpProtocolOptions_ExplicitHttpConfig{
			ProtocolConfig: &upstreamv3.HttpProtocolOptions_ExplicitHttpConfig_Http2ProtocolOptions{Http2ProtocolOptions: &corev3.Http2ProtocolOptions{}},
		},
	}}
	return &clusterv3.Cluster{
		Name: l.name(), CircuitBreakers: circuitBreakers(),
		LoadAssignment: &endpointv3.ClusterLoadAssignment{
			ClusterName: l.name(), Endpoints: []*endpointv3.LocalityLbEndpoints{{LbEndpoints: []*endpointv3.LbEndpoint{self}}},
		},
		TypedExtensionProtocolOptions: map[string]*anypb.Any{string(proto.MessageName(http2)): pack(http2)},
	}
}

func hasHeader(name string, present bool) *routev3.HeaderMatcher {
	return &routev3.HeaderMatcher{Name: name, HeaderMatchSpecifier: &routev3.HeaderMatcher_PresentMatch{PresentMatch: present}}
}

func headerValue(name, value string) *corev3.HeaderValueOption {
	return &corev3.HeaderValueOption{Header: &corev3.HeaderValue{Key: name, Value: value}}
}
