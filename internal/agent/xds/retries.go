package xds

import (
	"cmp"
	"math"
	"net/http"
	"net/netip"
	"slices"
	"strconv"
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

	"github.com/fairlead-platform/fairlead/internal/schema/rules"
	"github.com/fairlead-platform/fairlead/internal/stream/balance"
	"github.com/fairlead-platform/fairlead/internal/stream/retrypolicy"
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

// branch is a target that gets a share of some requests.
type branch struct {
	layout
	weight   float64
	edits    rules.Edits
	affinity *rules.Affinity
	refusal  []*routev3.Route // if set, its one route answers instead
	failures view.FailureCodes
	mirrors  []*routev3.RouteAction_RequestMirrorPolicy
}

// failuresOf returns the statuses that count as failures of a service. v may be nil.
func failuresOf(v *view.Service) view.FailureCodes { return cmp.Or(v, &view.Service{}).FailureCodes }

// pauseHeader returns the header with the pause before a request that the branch has dropped is repeated.
func (b *branch) pauseHeader() string {
	if b.instances < maxAttempts {
		return replacementPauseHeader
	}
	return exitPauseHeader
}

// noRule stands for the entry of a target without rules.
var noRule = &rules.Entry{Rule: &rules.Rule{}, Match: &rules.Match{}}

// forwardWithRetries returns Envoy's routes to the clusters of some targets, for the requests that satisfy an entry.
// A request is retried on another instance if it was never sent, or if it is safe to repeat and was dropped.
//
// A request may have crashed the instance that dropped it, so it must not reach them all. But a route has
// one limit for both kinds of retry. In a small service, a safe request therefore passes through the listener
// twice, by way of the cluster named loop. The second pass retries what was not sent, and the first repeats
// the second once after a drop. loop is empty if the listener is the user's own.
//
// Envoy does not restore a Host that it has rewritten, so a layout with mixed hosts also needs the first pass.
// So does a timeout for each attempt, which Envoy would take for a drop. Only the second pass changes the request.
func forwardWithRetries(branches []branch, e *rules.Entry, loop string) (routes []*routev3.Route) {
	var total, upTo float64
	for _, b := range branches {
		if total += b.weight; len(routes) == 0 && slices.ContainsFunc(b.parts, func(p part) bool { return p.path != "" }) {
			routes = reject(http.StatusBadRequest, "the path has a .. segment, which could leave the path of the service's URL")
			routes[0].Match.Headers = []*routev3.HeaderMatcher{headerMatches(":path", `(?i)[^?]*(/|%2f)(\.|%2e){2}(([/?]|%2f).*)?`)}
		}
	}
	routes = append(routes, rescueRoutes(branches, e, loop)...)
	first := firstPass(branches, e.Rule, loop)
	if first != nil {
		routes = append(routes, first)
	}
	cookie, unpinned := clusterCookie(branches), len(routes) // the index of the first route that has a fraction
	for i, b := range branches {
		for k, p := range b.parts {
			next := b.refusal
			if next == nil {
				next = b.routes(p, e, first != nil)
			} else if k < len(b.parts)-1 {
				continue
			}
			// Envoy compares the same random number with each route's fraction, so the fractions accumulate.
			for _, r := range next {
				if i < len(branches)-1 || k < len(b.parts)-1 {
					r.Match.RuntimeFraction = fraction((upTo + b.weight*b.shareThrough(k)) / total)
				}
				editHeaders(r, e.Rule.Edits)
				if editHeaders(r, b.edits); cookie != nil && b.refusal == nil && !b.empty {
					routes, unpinned = slices.Insert(routes, unpinned, pin(r, p, *cookie)), unpinned+1
				}
			}
			routes = append(routes, next...)
		}
		upTo += b.weight
	}
	return routes
}

// shareThrough returns the share of the requests that go to the parts up to the one with an index.
func (l layout) shareThrough(index int) float64 {
	var sum, total float64
	for i, p := range l.parts {
		if total += float64(p.weight); i == index {
			sum = total
		}
	}
	return sum / total
}

func fraction(share float64) *corev3.RuntimeFractionalPercent {
	return &corev3.RuntimeFractionalPercent{
		DefaultValue: &typev3.FractionalPercent{Numerator: uint32(math.Ceil(share * 1e6)), Denominator: typev3.FractionalPercent_MILLION},
	}
}

func onlySafe(r *routev3.Route) *routev3.Route {
	r.Match.Headers = append(r.Match.Headers, headerMatches(":method", "GET|HEAD|OPTIONS"))
	return r
}

// repeatsInOnePass reports whether the route to a cluster may repeat a request that an instance has received.
func (b *branch) repeatsInOnePass(r *rules.Rule) bool {
	return !b.mixedHosts && (r.Retry != nil || r.AttemptTimeout <= 0)
}

// firstPassMargin lets the second pass time out first, which logs that as the instance's failure.
const firstPassMargin = 20 * time.Millisecond

// firstPass returns the route to the cluster named loop, or nil if no branch needs it.
func firstPass(branches []branch, rule *rules.Rule, loop string) (r *routev3.Route) {
	needed, pause := false, exitPauseHeader
	for _, b := range branches {
		if b.refusal == nil && (!b.repeatsInOnePass(rule) || rule.Retry == nil && b.instances <= maxAttempts) {
			if needed = true; b.pauseHeader() == replacementPauseHeader {
				pause = replacementPauseHeader
			}
		}
	}
	switch {
	case !needed || loop == "" || rule.Retry != nil && !retries(rule):
		return nil
	case rule.Retry == nil:
		r = onlySafe(loopRoute(loop, pause))
	default:
		r = loopRoute(loop, pause)
		policy := r.GetRoute().GetRetryPolicy()
		policy.RetryOn, policy.RateLimitedRetryBackOff = policy.GetRetryOn()+",reset", nil
		policy.PerTryTimeout = durationpb.New(max(0, rule.AttemptTimeout))
		followRetry(policy, rule.Retry)
	}
	if rule.Timeout > 0 {
		r.GetRoute().Timeout = durationpb.New(rule.Timeout + firstPassMargin)
	}
	return r
}

// routes returns the routes to one of the branch's clusters. looped is set if there is a first pass.
func (b *branch) routes(p part, e *rules.Entry, looped bool) []*routev3.Route {
	rule, routes := e.Rule, []*routev3.Route{forwardAndRetry(p, "reset-before-request", maxAttempts-1)}
	switch {
	case looped || !b.repeatsInOnePass(rule):
	case retries(rule):
		routes[0] = forwardAndRetry(p, "reset", uint32(rule.Retry.Attempts))
		followRetry(routes[0].GetRoute().GetRetryPolicy(), rule.Retry)
	case rule.Retry == nil && b.instances >= maxAttempts:
		routes = slices.Insert(routes, 0, onlySafe(forwardAndRetry(p, "reset", uint32(min(b.instances-retrypolicy.EnoughSpare, maxAttempts-1)))))
	}
	for _, r := range routes {
		keepSession(r, b.affinity)
		r.GetRoute().RequestMirrorPolicies = b.mirrors
		if action := r.GetRoute(); e != noRule {
			rewrite(action, e, p.path)
			action.Timeout = durationpb.New(max(0, rule.Timeout))
			action.RetryPolicy.PerTryTimeout = durationpb.New(max(0, rule.AttemptTimeout))
		}
	}
	return routes
}

// retries reports whether a rule asks for retries of all its requests.
func retries(r *rules.Rule) bool { return r.Retry != nil && r.Retry.Attempts > 0 }

func followRetry(policy *routev3.RetryPolicy, r *rules.Retry) {
	policy.RetryOn += ",retriable-status-codes"
	policy.NumRetries, policy.RetryBackOff = wrapperspb.UInt32(uint32(r.Attempts)), backOff(r)
	for _, code := range r.Codes {
		policy.RetriableStatusCodes = append(policy.RetriableStatusCodes, uint32(code))
	}
}

// backOff returns nil for the client's default. Clients randomize the pause, and lengthen it with each retry.
// gRPC's C library never ends a pause that it has rounded down to zero.
func backOff(r *rules.Retry) *routev3.RetryPolicy_RetryBackOff {
	if r.Backoff <= 0 {
		return nil
	}
	return &routev3.RetryPolicy_RetryBackOff{BaseInterval: durationpb.New(max(r.Backoff, 10*time.Millisecond))}
}

// forwardAndRetry returns a route that retries failures to connect, and the condition retryOn.
func forwardAndRetry(p part, retryOn string, retries uint32) *routev3.Route {
	r := forward(p.target)
	r.GetRoute().ClusterSpecifier, r.GetRoute().PrefixRewrite = eitherSchedule(p.clusterName()), p.path
	r.RequestHeadersToRemove = []string{loopHeader}
	// This affects only activators and URLs, because no other endpoint has a host name.
	r.GetRoute().HostRewriteSpecifier = &routev3.RouteAction_AutoHostRewrite{AutoHostRewrite: wrapperspb.Bool(true)}
	r.GetRoute().RetryPolicy = &routev3.RetryPolicy{
		RetryOn: "connect-failure,refused-stream," + retryOn, NumRetries: wrapperspb.UInt32(retries),
		HostSelectionRetryMaxAttempts: 5,
		// The last attempt goes to another zone, in case all instances in the client's zone are down.
		RetryPriority: &routev3.RetryPolicy_RetryPriority{
			Name: "envoy.retry_priorities.previous_priorities",
			ConfigType: &routev3.RetryPolicy_RetryPriority_TypedConfig{
				TypedConfig: pack(&previousprioritiesv3.PreviousPrioritiesConfig{UpdateFrequency: int32(retries)}),
			},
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
					ResetHeaders: []*routev3.RetryPolicy_ResetHeader{{Name: pauseHeader}}, MaxInterval: durationpb.New(retrypolicy.ReplacementWait),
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
		HeadersToAdd: []*corev3.HeaderValueOption{
			headerValue(exitPauseHeader, wholeSeconds(retrypolicy.ExitDelay)),
			headerValue(replacementPauseHeader, wholeSeconds(retrypolicy.ReplacementPause)),
		},
	}}}
}

// wholeSeconds formats a pause for Envoy, which reads no fractions.
func wholeSeconds(d time.Duration) string { return strconv.Itoa(int(math.Ceil(d.Seconds()))) }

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
		StringMatch: &matcherv3.StringMatcher{MatchPattern: &matcherv3.StringMatcher_SafeRegex{SafeRegex: regex(pattern)}},
	}}
}

func headerValue(name, value string) *corev3.HeaderValueOption {
	return &corev3.HeaderValueOption{Header: &corev3.HeaderValue{Key: name, Value: value}}
}
