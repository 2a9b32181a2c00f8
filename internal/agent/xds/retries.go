package xds

import (
	"net/http"
	"net/netip"
	"slices"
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
	typev3 "github.com/envoyproxy/go-control-plane/envoy/type/v3"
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

// forwardWithRetries returns Envoy's routes to the clusters of a target. A request is
// retried on another instance if it was never sent, or if it is safe to repeat and was dropped.
//
// A request may have crashed the instance that dropped it, so it must not reach them all. But a route has
// one limit for both kinds of retry. In a small service, a safe request therefore passes through the listener
// twice, by way of the cluster named loop. The second pass retries what was not sent, and the first repeats
// the second once after a drop. loop is empty if the listener is the user's own.
//
// Envoy does not restore a Host that it has rewritten, so a layout with mixed hosts also needs the first pass.
func forwardWithRetries(l layout, loop string) (routes []*routev3.Route) {
	onlySafe := func(r *routev3.Route) *routev3.Route {
		r.Match.Headers = append(r.Match.Headers, headerMatches(":method", "GET|HEAD|OPTIONS"))
		return r
	}
	if slices.ContainsFunc(l.parts, func(p part) bool { return p.path != "" }) {
		routes = reject(http.StatusBadRequest, "the path has a .. segment, which could leave the path of the service's URL")
		routes[0].Match.Headers = []*routev3.HeaderMatcher{headerMatches(":path", `(?i)[^?]*(/|%2f)(\.|%2e){2}(([/?]|%2f).*)?`)}
	}
	var safeRetries uint32
	switch {
	case l.instances > maxAttempts && !l.mixedHosts:
		safeRetries = maxAttempts - 1
	case loop != "" && l.instances >= maxAttempts:
		routes = append(routes, onlySafe(loopRoute(loop, exitPauseHeader)))
	case loop != "":
		routes = append(routes, onlySafe(loopRoute(loop, replacementPauseHeader)))
	case l.instances == maxAttempts && !l.mixedHosts:
		safeRetries = 1
	}
	// Envoy compares the same random number with each route's fraction, so the fractions accumulate.
	var upTo uint32
	for i, p := range l.parts {
		var fraction *corev3.RuntimeFractionalPercent
		if upTo += p.weight; i < len(l.parts)-1 {
			fraction = &corev3.RuntimeFractionalPercent{
				DefaultValue: &typev3.FractionalPercent{Numerator: upTo, Denominator: typev3.FractionalPercent_TEN_THOUSAND},
			}
		}
		if safeRetries > 0 {
			routes = append(routes, onlySafe(forwardAndRetry(p, fraction, "reset", safeRetries)))
		}
		routes = append(routes, forwardAndRetry(p, fraction, "reset-before-request", maxAttempts-1))
	}
	return routes
}

// forwardAndRetry returns a route that retries failures to connect, and the condition retryOn. fraction may
// be nil.
func forwardAndRetry(p part, fraction *corev3.RuntimeFractionalPercent, retryOn string, retries uint32) *routev3.Route {
	r := forward(p.target)
	r.Match.RuntimeFraction = fraction
	r.GetRoute().ClusterSpecifier, r.GetRoute().PrefixRewrite = eitherSchedule(p.clusterName()), p.path
	r.RequestHeadersToRemove = []string{loopHeader}
	// This affects only activators and URLs, because no other endpoint has a host name.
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

func headerMatches(name, pattern string) *routev3.HeaderMatcher {
	return &routev3.HeaderMatcher{Name: name, HeaderMatchSpecifier: &routev3.HeaderMatcher_StringMatch{
		StringMatch: &matcherv3.StringMatcher{MatchPattern: &matcherv3.StringMatcher_SafeRegex{SafeRegex: &matcherv3.RegexMatcher{Regex: pattern}}},
	}}
}

func headerValue(name, value string) *corev3.HeaderValueOption {
	return &corev3.HeaderValueOption{Header: &corev3.HeaderValue{Key: name, Value: value}}
}
