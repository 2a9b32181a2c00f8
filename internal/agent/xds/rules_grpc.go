package xds

import (
	"cmp"
	"fmt"
	"net/http"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"time"

	routev3 "github.com/envoyproxy/go-control-plane/envoy/config/route/v3"
	faultv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/fault/v3"
	typev3 "github.com/envoyproxy/go-control-plane/envoy/type/v3"
	"google.golang.org/grpc/codes"
	"google.golang.org/protobuf/types/known/anypb"
	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"github.com/fairlead-platform/fairlead/internal/agent/downstream"
	"github.com/fairlead-platform/fairlead/internal/schema/naming"
	"github.com/fairlead-platform/fairlead/internal/schema/rules"
)

const (
	faultFilter = "envoy.filters.http.fault"
	// maxGRPCRetries is the limit that gRPC's libraries impose.
	maxGRPCRetries = 4
)

// grpc-go uses new routes a moment before it has their clusters, and fails the calls in between. A client therefore
// first gets its old routes with the new clusters in a route that no call reaches.
const minPreparation, maxPreparation = 200 * time.Millisecond, 5 * time.Second

// channel is the state of a gRPC client's route configuration.
type channel struct {
	hosts     []*routev3.VirtualHost // those in effect
	preparing string                 // the version of the configuration that adds clusters, if there is one
	since     time.Time
}

// update returns the next configuration on the way to hosts. If it sets c.preparing, call it again later.
func (c *channel) update(t target, hosts []*routev3.VirtualHost, routes, endpoints *watch) *resource {
	config := func(hosts []*routev3.VirtualHost) *resource {
		return newResource(&routev3.RouteConfiguration{Name: t.String(), VirtualHosts: hosts}, t.service)
	}
	if added := addedClusters(c.hosts, hosts); len(added) > 0 {
		var prepared []*routev3.VirtualHost
		for _, h := range c.hosts {
			prepared = append(prepared, &routev3.VirtualHost{
				Name: h.GetName(), Domains: h.GetDomains(), Routes: append(slices.Clip(h.GetRoutes()), &routev3.Route{
					Match: matchAll(), Action: &routev3.Route_Route{Route: split(added)},
				}),
			})
		}
		r := config(prepared)
		if r.version != c.preparing {
			c.preparing, c.since = r.version, time.Now()
		}
		unanswered := func(w *watch, name string) bool { return w.sent[name] == nil || w.sent[name].nonce != 0 }
		waiting := unanswered(routes, t.String()) || routes.sent[t.String()].version != r.version ||
			slices.ContainsFunc(added, func(c *weightedCluster) bool { return unanswered(endpoints, c.GetName()) })
		if elapsed := time.Since(c.since); elapsed < minPreparation || waiting && elapsed < maxPreparation {
			return r
		}
	}
	*c = channel{hosts: hosts}
	return config(hosts)
}

type weightedCluster = routev3.WeightedCluster_ClusterWeight

func split(clusters []*weightedCluster) *routev3.RouteAction {
	return &routev3.RouteAction{ClusterSpecifier: &routev3.RouteAction_WeightedClusters{WeightedClusters: &routev3.WeightedCluster{Clusters: clusters}}}
}

// addedClusters returns the back ends that some virtual host gains, or nothing if there are no old ones.
func addedClusters(old, hosts []*routev3.VirtualHost) (added []*weightedCluster) {
	clustersOf := func(h *routev3.VirtualHost) map[string]bool {
		names := map[string]bool{}
		for _, r := range h.GetRoutes() {
			names[r.GetRoute().GetCluster()] = true
			for _, c := range r.GetRoute().GetWeightedClusters().GetClusters() {
				names[c.GetName()] = true
			}
		}
		return names
	}
	// find returns the virtual host with the given name, or else the default one, which is always first.
	find := func(hosts []*routev3.VirtualHost, name string) *routev3.VirtualHost {
		return hosts[max(0, slices.IndexFunc(hosts, func(h *routev3.VirtualHost) bool { return h.GetName() == name }))]
	}
	var names []string
	for i, all := 0, slices.Concat(old, hosts); i < len(all) && len(old) > 0; i++ {
		before := clustersOf(find(old, all[i].GetName()))
		for name := range clustersOf(find(hosts, all[i].GetName())) {
			if !before[name] && name != "" {
				names = append(names, name)
			}
		}
	}
	slices.Sort(names)
	for _, name := range slices.Compact(names) {
		added = append(added, &weightedCluster{Name: name, Weight: wrapperspb.UInt32(1)})
	}
	return added
}

// grpcHosts returns a gRPC client's virtual hosts for a target, or nil to withhold them.
func (s *snapshot) grpcHosts(t target) (hosts []*routev3.VirtualHost) {
	svc, set := s.services[t.service], s.rulesOf(t)
	if !svc.known() {
		return nil
	}
	if svc.view != nil && svc.view.SessionAffinity {
		svc.cannotApply("gRPC keeps no cookies, so it ignores the service's session affinity")
	}
	if set == nil {
		return []*routev3.VirtualHost{defaultHost([]*routev3.Route{forward(t)})}
	}
	for name := range set.backends {
		if s.services[name].state == downstream.Loading {
			return nil
		}
	}
	// gRPC matches no header against the authority, but a channel can have only the service's names.
	for _, name := range slices.Concat([]string{t.service, naming.InternalHost(t.service)}, svc.view.Aliases) {
		host := &routev3.VirtualHost{Name: name, Domains: []string{name, name + ":*", name + ".*"}} // Java rejects a final dot
		for _, e := range set.entries {
			if !hasHost(e.Host, name) || cmp.Or(e.Match.Method, http.MethodPost) != http.MethodPost || len(e.Match.Query) > 0 {
				continue // no call satisfies it
			}
			host.Routes = append(host.Routes, s.grpcRoutes(t, e.Entry)...)
		}
		// This route also keeps the client subscribed to the service's endpoints.
		host.Routes = append(host.Routes, failCalls(t, codes.Unimplemented))
		if len(hosts) == 0 { // the default virtual host serves every authority that no other one matches
			host.Domains = []string{"*"}
		}
		if len(hosts) == 0 || slices.ContainsFunc(set.entries, func(e ruleEntry) bool { return e.Host != "" }) {
			hosts = append(hosts, host)
		}
	}
	return hosts
}

// hasHost reports whether an entry's host name, which may be empty or a wildcard, covers a name.
func hasHost(host, name string) bool {
	suffix, wildcard := strings.CutPrefix(host, "*")
	return host == "" || host == name || wildcard && strings.HasSuffix(name, suffix)
}

// grpcRoutes returns the routes for an entry, and records what they do not apply. Calls fail if they could
// otherwise reach another destination than the rule's.
func (s *snapshot) grpcRoutes(parent target, e *rules.Entry) (routes []*routev3.Route) {
	conditions, fatal := matchAll(), ""
	for _, f := range e.Match.Headers {
		if hiddenMetadata.MatchString(f.Name) {
			fatal = "the match on " + f.Name
		} else {
			conditions.Headers = append(conditions.Headers, fieldMatcher(f))
		}
	}
	if e.Rule.Redirect != nil {
		fatal = "the redirect"
	} else if e.Rule.Rewrite != nil {
		fatal = "the rewrite"
	}
	actions := []*routev3.Route{failCalls(parent, codes.Unimplemented)}
	if svc := s.services[parent.service]; fatal != "" {
		svc.cannotApply("gRPC cannot apply %s in %s, and fails its calls", fatal, describeRule(e))
	} else {
		actions = s.grpcActions(parent, e.Rule)
		if features := s.ignoredByGRPC(parent, e.Rule); len(features) > 0 {
			svc.cannotApply("gRPC ignores %s in %s", strings.Join(features, " and "), describeRule(e))
		}
	}
	for _, path := range grpcPaths(e.Match) {
		for _, a := range actions {
			match := narrowed(narrowed(path, conditions), a.GetMatch())
			routes = append(routes, &routev3.Route{Match: match, Action: a.GetAction(), TypedPerFilterConfig: a.GetTypedPerFilterConfig()})
		}
	}
	return routes
}

// hiddenMetadata matches the headers that gRPC's libraries send, but do not all show to their routes.
var hiddenMetadata = regexp.MustCompile(`(?i)^(grpc-.*|.*-bin|te|user-agent)$`)

// grpcPaths returns matches for a path. Those of calls need no decoding.
func grpcPaths(m *rules.Match) []*routev3.RouteMatch {
	exact := func(path string) *routev3.RouteMatch {
		return &routev3.RouteMatch{PathSpecifier: &routev3.RouteMatch_Path{Path: path}}
	}
	switch prefix := strings.TrimRight(m.Path, "/"); {
	case m.PathType == rules.Exact:
		return []*routev3.RouteMatch{exact(m.Path)}
	case m.PathType == rules.Regexp:
		return []*routev3.RouteMatch{pathMatches(`(?:` + m.Path + `)`)}
	case strings.Count(prefix, "/") < 2:
		return []*routev3.RouteMatch{{PathSpecifier: &routev3.RouteMatch_Prefix{Prefix: prefix + "/"}}}
	default: // a call's path has two segments
		return []*routev3.RouteMatch{exact(prefix)}
	}
}

// grpcActions returns routes that divide all calls between a rule's back ends.
func (s *snapshot) grpcActions(parent target, r *rules.Rule) (routes []*routev3.Route) {
	var remaining float64
	for _, b := range weighted(r) {
		remaining += float64(b.Weight)
	}
	var clusters []*weightedCluster
	for _, b := range weighted(r) {
		t := s.backendTarget(parent, r, &b, false)
		if code := s.grpcRefusal(t); code != codes.OK {
			route := failCalls(parent, code) // gRPC draws a new number for each route's fraction
			route.Match.RuntimeFraction, remaining = fraction(float64(b.Weight)/remaining), remaining-float64(b.Weight)
			routes = append(routes, route)
		} else if i := slices.IndexFunc(clusters, func(c *weightedCluster) bool { return c.GetName() == t.String() }); i >= 0 {
			clusters[i].Weight.Value += uint32(b.Weight)
		} else {
			clusters = append(clusters, &weightedCluster{Name: t.String(), Weight: wrapperspb.UInt32(uint32(b.Weight))})
		}
	}
	if len(clusters) == 0 {
		return append(routes, failCalls(parent, codes.Unavailable))
	}
	action := split(clusters)
	timeout := r.Timeout
	if retries(r) {
		action.RetryPolicy = &routev3.RetryPolicy{
			RetryOn: "unavailable", NumRetries: wrapperspb.UInt32(uint32(r.Retry.Attempts)), RetryBackOff: backOff(r.Retry),
		}
	} else if r.AttemptTimeout > 0 && (timeout <= 0 || r.AttemptTimeout < timeout) {
		timeout = r.AttemptTimeout
	}
	if timeout > 0 {
		action.MaxStreamDuration = &routev3.RouteAction_MaxStreamDuration{MaxStreamDuration: durationpb.New(timeout)}
	}
	if s.node.hashes(r) {
		action.HashPolicy = hashPolicy(r.Affinity.Header)
	}
	return append(routes, &routev3.Route{Match: matchAll(), Action: &routev3.Route_Route{Route: action}})
}

// grpcRefusal returns the status of the calls for a back end that cannot get them, or OK. A route must not name a
// cluster that the client lacks and cannot get, because the whole channel would wait for it.
func (s *snapshot) grpcRefusal(t target) codes.Code {
	switch svc := s.services[t.service]; {
	case svc.state == downstream.Denied:
		return codes.PermissionDenied
	case svc.view == nil && svc.lists == nil:
		return codes.Unavailable
	}
	return codes.OK
}

// ignoredByGRPC lists the features of a rule without which its calls still reach its back ends.
func (s *snapshot) ignoredByGRPC(parent target, r *rules.Rule) (features []string) {
	edits := func(e rules.Edits) bool { return !reflect.ValueOf(e).IsZero() }
	if edits(r.Edits) || slices.ContainsFunc(weighted(r), func(b rules.Backend) bool { return edits(b.Edits) }) {
		features = append(features, "the header changes")
	}
	if slices.ContainsFunc(weighted(r), func(b rules.Backend) bool {
		a := affinityOf(parent, target{service: b.Service}, s.services[b.Service].view, r)
		return a != nil && a.Cookie != ""
	}) {
		features = append(features, "the session cookie")
	}
	if r.Affinity != nil && r.Affinity.Header != "" && !s.node.hashes(r) {
		features = append(features, "the session header")
	} else if splitsSessions(r) {
		features = append(features, "the session header when it chooses a back end")
	}
	if len(r.Mirrors) > 0 {
		features = append(features, "the mirrors")
	}
	if retries(r) {
		if r.AttemptTimeout > 0 {
			features = append(features, "the timeout of each attempt")
		}
		if r.Retry.Attempts > maxGRPCRetries {
			features = append(features, fmt.Sprintf("the retries after the first %d", maxGRPCRetries))
		}
		unavailable := []int{http.StatusTooManyRequests, http.StatusBadGateway, http.StatusServiceUnavailable, http.StatusGatewayTimeout}
		if slices.ContainsFunc(r.Retry.Codes, func(code int) bool { return !slices.Contains(unavailable, code) }) {
			features = append(features, "the retry codes that do not mean UNAVAILABLE")
		}
	}
	return features
}

// failCalls returns a route that fails every call. Not all of gRPC's libraries accept a route without a cluster.
func failCalls(t target, code codes.Code) *routev3.Route {
	r := forward(t)
	r.TypedPerFilterConfig = map[string]*anypb.Any{faultFilter: pack(abort(code))}
	return r
}

func abort(code codes.Code) *faultv3.HTTPFault {
	return &faultv3.HTTPFault{Abort: &faultv3.FaultAbort{
		ErrorType: &faultv3.FaultAbort_GrpcStatus{GrpcStatus: uint32(code)}, Percentage: &typev3.FractionalPercent{Numerator: 100},
	}}
}
