package xds

import (
	"fmt"
	"net/http"
	"regexp"
	"slices"
	"strings"

	clusterv3 "github.com/envoyproxy/go-control-plane/envoy/config/cluster/v3"
	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
	routev3 "github.com/envoyproxy/go-control-plane/envoy/config/route/v3"
	sessionv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/stateful_session/v3"
	hcmv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/network/http_connection_manager/v3"
	cookiev3 "github.com/envoyproxy/go-control-plane/envoy/extensions/http/stateful_session/cookie/v3"
	headerv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/http/stateful_session/header/v3"
	httpv3 "github.com/envoyproxy/go-control-plane/envoy/type/http/v3"
	"google.golang.org/protobuf/types/known/anypb"
	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"github.com/fairlead-platform/fairlead/internal/schema/rules"
	"github.com/fairlead-platform/fairlead/view"
	"google.golang.org/protobuf/proto"
)

// Envoy's session cookie holds an address, which it uses only if the route's cluster lists that as HEALTHY and has
// not ejected it. An endpoint that sessions should leave is listed as UNKNOWN, which changes nothing else. One
// that only keeps its sessions is listed as DRAINING, which a cookie can select too.
//
// A session header works in the same way. If the caller chooses its value instead, Envoy and gRPC hash that.
const (
	sessionFilter = "envoy.filters.http.stateful_session"
	serviceCookie = "fairlead-session"
	// ringSize is gRPC's limit. If the size followed the weights, a change to one would move sessions between others.
	ringSize = 4096
)

// affinityOf returns the affinity of the requests for parent that a rule sends to t, or nil. v is t's view, and may
// be nil.
func affinityOf(parent, t target, v *view.Service, r *rules.Rule) *rules.Affinity {
	switch {
	case r.Affinity != nil || v == nil || !v.SessionAffinity:
		return r.Affinity
	case t.host() == parent.host() && t.port == "":
		return &rules.Affinity{Cookie: serviceCookie}
	}
	// The host name leads to several sets of endpoints, whose cookies must not replace each other.
	return &rules.Affinity{Cookie: strings.TrimSuffix(serviceCookie+"."+t.host()+"."+t.port, ".")}
}

// hasCookies reports whether cookies or headers can name the target's endpoints.
func (t target) hasCookies(a *view.Attributes) bool { return a.SessionAffinity || t.traits&sticky != 0 }

// idleSessionFilter returns the filter for keepSession. Adding it on demand would drain the listener's connections.
func idleSessionFilter() *hcmv3.HttpFilter {
	f := httpFilter(sessionFilter, &sessionv3.StatefulSession{})
	f.Disabled = true
	return f
}

// keepSession makes a route of Envoy's apply an affinity, which may be nil.
func keepSession(r *routev3.Route, a *rules.Affinity) {
	if a == nil {
		return
	}
	state := &corev3.TypedExtensionConfig{Name: "envoy.http.stateful_session.cookie", TypedConfig: pack(&cookiev3.CookieBasedSessionState{
		Cookie: &httpv3.Cookie{Name: a.Cookie, Path: "/", Ttl: durationpb.New(a.MaxAge)},
	})}
	if a.Header != "" {
		state.Name, state.TypedConfig = "envoy.http.stateful_session.header", pack(&headerv3.HeaderBasedSessionState{Name: a.Header})
		r.GetRoute().HashPolicy = hashPolicy(a.Header)
	}
	r.TypedPerFilterConfig = map[string]*anypb.Any{sessionFilter: pack(&sessionv3.StatefulSessionPerRoute{
		Override: &sessionv3.StatefulSessionPerRoute_StatefulSession{StatefulSession: &sessionv3.StatefulSession{SessionState: state}},
	})}
}

func hashPolicy(header string) []*routev3.RouteAction_HashPolicy {
	return []*routev3.RouteAction_HashPolicy{{PolicySpecifier: &routev3.RouteAction_HashPolicy_Header_{
		Header: &routev3.RouteAction_HashPolicy_Header{HeaderName: strings.ToLower(header)},
	}}}
}

// allowSessions prepares a target's cluster for keepSession.
func allowSessions(c *clusterv3.Cluster, t target, service *view.Attributes) {
	if t.hasCookies(service) {
		c.CommonLbConfig.OverrideHostStatus = &corev3.HealthStatusSet{
			Statuses: []corev3.HealthStatus{corev3.HealthStatus_HEALTHY, corev3.HealthStatus_DRAINING},
		}
		// Panic mode ignores DRAINING, so such endpoints are also left out of the subset that Envoy balances over.
		c.LbSubsetConfig.FallbackPolicy = clusterv3.Cluster_LbSubsetConfig_DEFAULT_SUBSET
		c.LbSubsetConfig.DefaultSubset = subsetMetadata().GetFilterMetadata()[subsetNamespace]
	}
	if t.traits&hashed != 0 {
		c.LbPolicy, c.LbConfig = clusterv3.Cluster_RING_HASH, &clusterv3.Cluster_RingHashLbConfig_{
			RingHashLbConfig: &clusterv3.Cluster_RingHashLbConfig{MinimumRingSize: wrapperspb.UInt64(ringSize), MaximumRingSize: wrapperspb.UInt64(ringSize)},
		}
	}
}

// clusterCookie returns a second cookie, with which a session returns to one of several clusters, or nil if the
// branches need none. It has no value.
func clusterCookie(branches []branch) *http.Cookie {
	a := branches[0].affinity
	differs := func(b branch) bool { return b.affinity == nil || b.affinity.Cookie != a.Cookie }
	if a == nil || a.Cookie == "" || len(branches) == 1 && len(branches[0].parts) == 1 || slices.ContainsFunc(branches, differs) {
		return nil
	}
	return &http.Cookie{Name: a.Cookie + ".cluster", Path: "/", MaxAge: int(a.MaxAge.Seconds()), HttpOnly: true}
}

// pin makes a route to a cluster set the cookie, and returns a route for the requests that have it.
func pin(r *routev3.Route, p part, cookie http.Cookie) *routev3.Route {
	cookie.Value = shortHash(fmt.Sprint(p.host(), p.port, p.variant))
	pinned := proto.CloneOf(r)
	pinned.Match.RuntimeFraction = nil
	pinned.Match.Headers = append(pinned.Match.Headers, headerMatches("cookie", `(.*[;,] *)?`+regexp.QuoteMeta(cookie.Name)+"="+cookie.Value+`([;,].*)?`))
	editHeaders(r, rules.Edits{Response: rules.HeaderEdit{Add: []rules.Header{{Name: "set-cookie", Value: cookie.String()}}}})
	return pinned
}

// splitsSessions reports whether a rule has sessions that xDS clients keep only within each of its back ends.
func splitsSessions(r *rules.Rule) bool {
	return r.Affinity != nil && r.Affinity.Header != "" && len(weighted(r)) > 1
}

// hashes reports whether the client keeps the sessions that a rule's header names. gRPC for Node.js (1.14) leaves a
// call waiting if its ring selects an endpoint to which another cluster has already connected.
func (n *node) hashes(r *rules.Rule) bool {
	return r.Affinity != nil && r.Affinity.Header != "" && !strings.HasPrefix(n.library, "gRPC Node")
}
