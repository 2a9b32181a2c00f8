package xds

import (
	"net/http"
	"slices"

	routev3 "github.com/envoyproxy/go-control-plane/envoy/config/route/v3"

	"github.com/fairlead-platform/fairlead/internal/agent/downstream"
	"github.com/fairlead-platform/fairlead/internal/schema/viewdiff"
	"github.com/fairlead-platform/fairlead/internal/stream/viewclient"
	"github.com/fairlead-platform/fairlead/view"
)

// snapshot holds the views that one stream serves, and builds the stream's resources from them.
//
// Its methods return the resources that a watch should have, by name. A nil resource is withheld: the
// client keeps the one that it has, if any.
type snapshot struct {
	node     *node
	services map[string]*service
}

// service is the state of a service that a stream needs.
type service struct {
	view       *view.Service // nil unless state is Ready
	state      downstream.State
	subscribed bool // false while a limit prevents the subscription
	endpoints  *serviceEndpoints
	adjustment *adjustment
	applied    view.Version // the last view whose endpoints the client acknowledged
}

// known reports whether there is something to send: a view, or a denial, which has no endpoints.
func (s *service) known() bool {
	return s != nil && (s.state == downstream.Ready || s.state == downstream.Denied)
}

// attributes returns the settings in the service's view, or the defaults if there is no view.
func (s *service) attributes() *view.Attributes {
	if s.view == nil {
		return &view.Attributes{}
	}
	return &s.view.Attributes
}

// sameRoutes reports whether two views result in the same listeners, routes and clusters.
func sameRoutes(a, b *view.Service) bool {
	if a == nil || b == nil {
		return a == b
	}
	sameRetries := func(tag string) bool { return countForRetries(a, tag) == countForRetries(b, tag) }
	return a.Protocol == b.Protocol && a.Deleted == b.Deleted && viewdiff.EqualFailureCodes(&a.FailureCodes, &b.FailureCodes) &&
		slices.EqualFunc(a.Tags, b.Tags, func(x, y view.Tag) bool { return x.Name == y.Name && sameRetries(x.Name) }) && sameRetries("")
}

// anyIn reports whether some service is in the given state.
func (s *snapshot) anyIn(state downstream.State) bool {
	for _, svc := range s.services {
		if svc.state == state {
			return true
		}
	}
	return false
}

// withTags returns a listener's targets, followed by the tags of those that are whole services.
func (s *snapshot) withTags(l proxyListener) []target {
	all := slices.Clone(l.targets)
	for _, t := range l.targets {
		if v := s.services[t.service].view; v != nil && t.tag == "" {
			for _, tag := range v.Tags {
				if x := (target{t.service, tag.Name}); !slices.Contains(l.targets, x) {
					all = append(all, x)
				}
			}
		}
	}
	return all
}

func (s *snapshot) listeners(w *watch) map[string]*resource {
	out := map[string]*resource{}
	for name, t := range w.names {
		if svc := s.services[t.service]; svc.known() {
			out[name] = newResource(apiListener(name, t, svc.state == downstream.Denied), t.service)
		} else {
			out[name] = nil
		}
	}
	if !w.wildcard {
		return out
	}
	for _, l := range s.node.listeners {
		svc, dedicated := s.services[l.targets[0].service], len(l.targets) == 1
		switch {
		case dedicated && (svc.view == nil || svc.view.Deleted) && w.sent[l.name()] != nil:
			out[l.name()] = nil // the protocol is unknown
		case dedicated && svc.attributes().Protocol == view.TCP:
			out[l.name()] = newResource(l.tcp(), l.services()...)
		default:
			out[l.name()] = newResource(l.http(), l.services()...)
		}
	}
	return out
}

func (s *snapshot) routes(w *watch) map[string]*resource {
	out := map[string]*resource{}
	for name, t := range w.names {
		config := &routev3.RouteConfiguration{Name: name}
		switch l, isListener := s.node.findListener(name); {
		case isListener:
			config.VirtualHosts = s.virtualHosts(l)
			out[name] = newResource(config, l.services()...)
		case s.node.isEnvoy:
			config.VirtualHosts = append(config.VirtualHosts, defaultHost(s.proxyRoutes(t, "")))
			out[name] = newResource(config, t.service)
		case s.services[t.service].known():
			config.VirtualHosts = append(config.VirtualHosts, defaultHost([]*routev3.Route{forward(t)}))
			out[name] = newResource(config, t.service)
		default:
			out[name] = nil
		}
	}
	return out
}

func (s *snapshot) virtualHosts(l proxyListener) (hosts []*routev3.VirtualHost) {
	for i, t := range s.withTags(l) {
		var aliases []string
		routes := s.proxyRoutes(t, l.name())
		if i == 0 && len(l.targets) == 1 { // clients can simply connect to the port
			aliases = []string{"localhost", "127.0.0.1", "[::1]", l.address.Addr().String()}
		} else if s.services[t.service].attributes().Protocol == view.TCP {
			routes = reject(http.StatusBadGateway, "%s is a TCP service and needs its own port; use `fairlead discovery bootstrap envoy --service %s=IP:PORT`", t.service, t)
		}
		hosts = append(hosts, virtualHost(t, routes, aliases...))
	}
	return append(hosts, defaultHost(reject(http.StatusNotFound, "the Host header does not name a service or tag of this listener")))
}

// proxyRoutes returns Envoy's routes for a target. Without a view, they still lead to the cluster,
// which Envoy may have from an earlier stream. See forwardWithRetries for loop.
func (s *snapshot) proxyRoutes(t target, loop string) []*routev3.Route {
	svc := s.services[t.service]
	switch {
	case svc.state == downstream.Denied:
		return reject(http.StatusForbidden, "service %s does not allow %s; run `fairlead get %s --settings` to see the allowed callers", t.service, s.node.identity, t.service)
	case svc.view != nil && svc.view.Deleted:
		return reject(http.StatusNotFound, "service %s was deleted", t.service)
	}
	return forwardWithRetries(t, countForRetries(svc.view, t.tag), loop)
}

// clusters returns the clusters that w names. A wildcard also covers those that routes can lead to.
func (s *snapshot) clusters(w, routes *watch) map[string]*resource {
	out := map[string]*resource{}
	add := func(t target) {
		if svc := s.services[t.service]; svc.known() {
			out[t.String()] = newResource(cluster(t, svc.attributes().Protocol, svc.attributes().FailureCodes), t.service)
		} else if svc != nil {
			out[t.String()] = nil
		}
	}
	for _, t := range w.names {
		add(t)
	}
	if !w.wildcard {
		return out
	}
	for _, t := range routes.names {
		add(t)
	}
	for _, l := range s.node.listeners {
		out[l.name()] = newResource(l.loopCluster(), l.services()...)
		for _, t := range s.withTags(l) {
			add(t)
		}
	}
	for name := range w.sent { // without a view, the tags are unknown
		if t, ok := parseTarget(name); ok && !s.services[t.service].known() {
			add(t)
		}
	}
	return out
}

// endpoints returns the endpoint list of a target, or nil to withhold it.
func (s *snapshot) endpoints(t target) *resource {
	switch svc := s.services[t.service]; {
	case !svc.known():
		return nil
	case svc.view != nil && svc.adjustment != nil:
		return endpointsResource(viewclient.EntryWithout(svc.view, svc.adjustment.omitted), t, s.node.zone, svc.adjustment)
	default:
		return svc.endpoints.get(svc.view, t, s.node.zone)
	}
}
