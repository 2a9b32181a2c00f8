package xds

import (
	"cmp"
	"fmt"
	"maps"
	"net/http"
	"slices"
	"strconv"
	"time"

	endpointv3 "github.com/envoyproxy/go-control-plane/envoy/config/endpoint/v3"
	routev3 "github.com/envoyproxy/go-control-plane/envoy/config/route/v3"

	"github.com/fairlead-platform/fairlead/internal/agent/downstream"
	"github.com/fairlead-platform/fairlead/internal/base/authz"
	"github.com/fairlead-platform/fairlead/internal/schema/naming"
	"github.com/fairlead-platform/fairlead/internal/schema/viewdiff"
	"github.com/fairlead-platform/fairlead/view"
)

// snapshot holds the views that one stream serves, and builds the stream's resources from them.
//
// Its methods return the resources that a watch should have, by name. A nil resource is withheld: the
// client keeps the one that it has, if any.
type snapshot struct {
	node      *node
	services  map[string]*service   // may include the directory
	directory []view.DirectoryEntry // from its latest view
	opened    []proxyListener       // Envoy's listeners, each with all of its services
	drains    map[target]*drain     // the targets of TCP listeners
	// lists holds the clusters that Envoy should have, by the name of their endpoint lists. clustered holds
	// their targets.
	lists     map[string]part
	clustered map[target]bool
	channels  map[string]*channel // by the name of a gRPC client's route configuration
	// beforeTrial holds the views whose endpoints the client still gets, by service; see holdForRescue.
	beforeTrial map[string]*view.Service
}

// service is the state of a service that a stream needs.
type service struct {
	view        *view.Service // nil unless state is Ready
	state       downstream.State
	subscribed  bool // false while a limit prevents the subscription
	endpoints   *serviceEndpoints
	layouts     map[target]layout      // those on which the current routes and clusters depend
	lists       []string               // the names of the endpoint lists that the client subscribes to
	adjustments map[string]*adjustment // by rule name, which may be empty
	applied     view.Version           // the last view whose endpoints the client acknowledged
	// leaving is the last view that listed the instances of a service that has just gone to sleep; see addLeaving.
	leaving      *view.Service
	leavingUntil time.Time
	// addressed is set if the client sends requests to the service's name. Otherwise its rules do not matter.
	addressed bool
	rules     ruleState
	// unsupported describes what the client cannot apply.
	unsupported []string
}

// known reports whether there is something to send: a view, or a denial, which has no endpoints.
func (s *service) known() bool {
	return s != nil && (s.state == downstream.Ready || s.state == downstream.Denied)
}

// resolve returns the view of a target's port, which may be nil, and the target's layout.
func (s *service) resolve(t target) (*view.Service, layout) {
	port, l := s.endpoints.layout(s.view, t)
	s.layouts[t] = l
	return port, l
}

// setView replaces the view, and reports whether that changes listeners, routes or clusters.
func (s *service) setView(v *view.Service) (changed bool) {
	old := s.view
	switch {
	case old == nil || v == nil || !v.ScaledToZero:
		s.leaving = nil
	case !old.ScaledToZero:
		s.leaving, s.leavingUntil = old, time.Now().Add(leavingTime)
	case !time.Now().Before(s.leavingUntil):
		s.leaving = nil
	}
	if s.view = v; old == nil || v == nil {
		return old != v
	}
	for t, before := range s.layouts {
		if _, l := s.endpoints.layout(v, t); !l.equal(before) {
			return true
		}
	}
	return old.Protocol != v.Protocol || old.Deleted != v.Deleted || !viewdiff.EqualFailureCodes(&old.FailureCodes, &v.FailureCodes) ||
		old.Rules != v.Rules || old.SessionAffinity != v.SessionAffinity ||
		!slices.Equal(old.Ports, v.Ports) || !slices.Equal(old.Aliases, v.Aliases) ||
		!slices.EqualFunc(old.Tags, v.Tags, func(x, y view.Tag) bool { return x.Name == y.Name })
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

// gone reports whether a service does not exist for the client. A new leader sends no view for a while
// either, so only the directory can tell. A concealed service is gone like any unknown name.
func (s *snapshot) gone(name string) bool {
	svc, lister := s.services[name], s.services[view.DirectoryName]
	return svc != nil && svc.state == downstream.NotFound && lister != nil && lister.view != nil &&
		!slices.ContainsFunc(s.directory, func(e view.DirectoryEntry) bool { return e.Name == name && s.reveals(e) })
}

// reveals reports whether the client may know that a service exists.
func (s *snapshot) reveals(e view.DirectoryEntry) bool {
	return s.node.identity.MayCall(e) || !authz.IsConcealed(e.Callers)
}

// unalias replaces an alias in t with its service. The service is empty if the client must not know of one.
func (s *snapshot) unalias(t target) target {
	if !t.isAlias() {
		return t
	}
	alias := t.service
	t.service = ""
	for _, e := range s.directory {
		if slices.Contains(e.Aliases, alias) && s.reveals(e) {
			t.service = e.Name
		}
	}
	return t
}

// expand returns a listener's targets without repetitions, followed by the tags and further HTTP ports of
// those that do not select one.
func (s *snapshot) expand(l proxyListener) (all []target) {
	seen := map[target]bool{}
	add := func(t target) {
		if !seen[t] {
			all, seen[t] = append(all, t), true
		}
	}
	for _, t := range l.targets {
		add(t)
	}
	for i := 0; i < len(all); i++ {
		t := all[i]
		v := s.services[t.service].view
		if v == nil || s.isTCP(l) && t == l.targets[0] {
			continue
		}
		for _, tag := range v.Tags {
			add(target{service: t.service, tag: cmp.Or(t.tag, tag.Name), port: t.port})
		}
		for k, p := range v.Ports {
			if k > 0 && p.Protocol != view.TCP {
				add(target{service: t.service, tag: t.tag, port: cmp.Or(t.port, strconv.Itoa(p.Number))})
			}
		}
	}
	return all
}

func (s *snapshot) isTCP(l proxyListener) bool { return l.dedicated && s.drains[l.targets[0]] != nil }

// updateDrains makes s.drains hold the targets of TCP listeners, and returns the time at which the next
// address has drained, or zero. A target without a view keeps its protocol.
func (s *snapshot) updateDrains() (next time.Time) {
	old := s.drains
	s.drains = map[target]*drain{}
	for _, l := range s.opened {
		if !l.dedicated {
			continue
		}
		t := l.targets[0]
		svc, d := s.services[t.service], old[t]
		v, _ := svc.resolve(t)
		switch live := v != nil && !v.Deleted; {
		case live && v.Protocol != view.TCP, !live && d == nil:
			continue
		case d == nil:
			d = newDrain()
		}
		if s.drains[t] = d; !svc.known() {
			continue
		}
		d.update(v, t)
		for _, deadline := range d.deadlines {
			if !deadline.IsZero() && (next.IsZero() || deadline.Before(next)) {
				next = deadline
			}
		}
	}
	return next
}

func (s *snapshot) listeners(w *watch) map[string]*resource {
	out := map[string]*resource{}
	for name, t := range w.names {
		t = s.unalias(t)
		svc := s.services[t.service]
		if out[name] = nil; !svc.known() {
			continue
		}
		if t.port != "" && portView(svc.view, t.port) == svc.view { // share the first port's resources
			t.port = ""
		}
		out[name] = newResource(apiListener(name, t, svc.state == downstream.Denied), t.service)
	}
	if !w.wildcard {
		return out
	}
	for _, l := range s.opened {
		live := true
		if l.dedicated {
			v, _ := s.services[l.targets[0].service].resolve(l.targets[0])
			live = v != nil && !v.Deleted
		}
		switch {
		case !live && w.sent[l.name()] != nil:
			out[l.name()] = nil // the protocol is unknown
		case s.isTCP(l):
			out[l.name()] = newResource(l.tcp(), l.services()...)
		default:
			out[l.name()] = newResource(l.http(), l.services()...)
		}
	}
	if len(s.drains) > 0 || w.sent[drainListenerName] != nil {
		out[drainListenerName] = newResource(s.node.drainListener(), s.drainedServices()...)
	}
	return out
}

func (s *snapshot) drainedServices() (names []string) {
	for t := range s.drains {
		names = append(names, t.service)
	}
	return names
}

func (s *snapshot) routes(w, endpoints *watch) map[string]*resource {
	out, channels := map[string]*resource{}, s.channels
	s.channels = map[string]*channel{}
	for name, t := range w.names {
		config := &routev3.RouteConfiguration{Name: name}
		switch i := slices.IndexFunc(s.opened, func(l proxyListener) bool { return l.name() == name }); {
		case i >= 0:
			config.VirtualHosts, config.IgnorePortInHostMatching = s.virtualHosts(s.opened[i]), true
			out[name] = newResource(config, s.opened[i].services()...)
		case name == drainListenerName:
			config.VirtualHosts = s.drainHosts()
			out[name] = newResource(config, s.drainedServices()...)
		case t == target{}: // the listener was removed
			out[name] = nil
		case s.node.isEnvoy:
			config.VirtualHosts = append(config.VirtualHosts, defaultHost(s.proxyRoutes(t, "")))
			out[name] = newResource(config, t.service)
		default:
			s.channels[name], out[name] = cmp.Or(channels[name], &channel{}), nil
			if hosts := s.grpcHosts(t); hosts != nil {
				out[name] = s.channels[name].update(t, hosts, w, endpoints)
			} else {
				s.channels[name].preparing = ""
			}
		}
	}
	return out
}

// drainHosts returns the routes of the drain listener. They close nothing for a service without a view.
func (s *snapshot) drainHosts() []*routev3.VirtualHost {
	hosts := []*routev3.VirtualHost{defaultHost(respond(http.StatusOK, ""))}
	for t, d := range s.drains {
		if s.services[t.service].known() {
			hosts = append(hosts, d.virtualHosts(t)...)
		}
	}
	slices.SortFunc(hosts, func(a, b *routev3.VirtualHost) int { return cmp.Compare(a.GetName(), b.GetName()) })
	return hosts
}

func (s *snapshot) virtualHosts(l proxyListener) (hosts []*routev3.VirtualHost) {
	taken := map[string]bool{} // Envoy rejects all routes if two have the same domain
	add := func(name string, routes []*routev3.Route, domains ...string) {
		host := &routev3.VirtualHost{Name: name, Routes: routes, IncludeRequestAttemptCount: slices.ContainsFunc(routes, countsAttempts)}
		for _, domain := range domains {
			if !taken[domain] {
				host.Domains, taken[domain] = append(host.Domains, domain), true
			}
		}
		hosts = append(hosts, host)
	}
	anyHost := l.dedicated && s.rulesOf(l.targets[0]) != nil // rules decide which host names they serve
	if anyHost {
		add("_port", s.proxyRoutes(l.targets[0], l.name()), "*")
	} else if l.dedicated { // clients can simply connect to the port
		add("_port", s.proxyRoutes(l.targets[0], l.name()), "localhost", "127.0.0.1", "[::1]", l.address.Addr().String())
	}
	byHost := map[string][]target{}
	for _, t := range s.expand(l) {
		byHost[t.host()] = append(byHost[t.host()], t)
	}
	for _, name := range slices.Sorted(maps.Keys(byHost)) {
		t := byHost[name][0]
		if anyHost && len(byHost[name]) == 1 && t == l.targets[0] {
			continue // the same routes, which may be many
		}
		domains := []string{name, naming.LocalHost(name), naming.InternalHost(name)}
		if v := s.services[t.service].view; v != nil && !v.Deleted {
			for _, alias := range v.Aliases {
				domains = append(domains, target{service: alias, tag: t.tag}.host())
			}
		}
		add(name, s.portRoutes(l, byHost[name]), domains...)
	}
	if anyHost {
		return hosts
	}
	return append(hosts, defaultHost(reject(http.StatusNotFound, "the Host header does not name a service or tag of this listener")))
}

// portRoutes returns the routes for the targets of one host name. The port in the Host header selects one.
func (s *snapshot) portRoutes(l proxyListener, targets []target) (routes []*routev3.Route) {
	svc := s.services[targets[0].service]
	routesOf := func(t target) []*routev3.Route {
		if v, _ := svc.resolve(t); v != nil && v.Protocol == view.TCP && (!l.dedicated || t != l.targets[0]) {
			return reject(http.StatusBadGateway, "%s is a TCP service and needs its own port; "+
				"use `fairlead discovery bootstrap envoy --service %s=IP:PORT`", t, t)
		}
		return s.proxyRoutes(t, l.name())
	}
	fallback := targets[max(0, slices.IndexFunc(targets, func(t target) bool { return t.port == "" }))]
	if svc.view == nil || len(svc.view.Ports) < 2 {
		return routesOf(fallback)
	}
	numberOf := func(t target) int {
		p, _ := svc.view.Port(cmp.Or(t.port, svc.view.Ports[0].Name))
		return p.Number
	}
	for _, t := range targets {
		if numberOf(t) == numberOf(fallback) {
			continue
		}
		for _, r := range routesOf(t) {
			r.Match.Headers = append(r.Match.Headers, headerMatches(":authority", fmt.Sprintf(".*:%d", numberOf(t))))
			routes = append(routes, r)
		}
	}
	usual := headerMatches(":authority", fmt.Sprintf("[^:]*(:%d|:%d)?", numberOf(fallback), l.address.Port()))
	usual.InvertMatch = true
	unknown := reject(http.StatusNotFound, "the Host header names a port of %s that this listener does not serve", fallback.service)
	unknown[0].Match.Headers = []*routev3.HeaderMatcher{usual}
	return slices.Concat(routes, unknown, routesOf(fallback))
}

// proxyRoutes returns Envoy's routes for a target. Without a view, they still lead to the cluster,
// which Envoy may have from an earlier stream. See forwardWithRetries for loop.
func (s *snapshot) proxyRoutes(t target, loop string) []*routev3.Route {
	v, l := s.services[t.service].resolve(t)
	if refusal := s.refusal(t, http.StatusNotFound); refusal != nil {
		return refusal
	}
	if set := s.rulesOf(t); set != nil {
		return s.ruleRoutes(t, set, loop)
	}
	return forwardWithRetries([]branch{{layout: l, weight: 1, affinity: affinityOf(t, t, v, noRule.Rule), failures: failuresOf(v)}}, noRule, loop)
}

// refusal returns the route for a target that Envoy cannot call, or nil. missing is the status if it does not exist.
func (s *snapshot) refusal(t target, missing int) []*routev3.Route {
	svc := s.services[t.service]
	switch port, _ := svc.resolve(t); {
	case svc.state == downstream.Denied:
		return reject(http.StatusForbidden, "service %s does not allow %s; "+
			"run `fairlead get %s --settings` to see the allowed callers", t.service, s.node.identity, t.service)
	case svc.view != nil && svc.view.Deleted:
		return reject(missing, "service %s was deleted", t.service)
	case svc.view != nil && port == nil:
		return reject(missing, "service %s has no port %s; run `fairlead get %s --settings` to see its ports", t.service, t.port, t.service)
	}
	return nil
}

// clusters returns the clusters of the targets that w names. A wildcard also covers those that routes can
// lead to. It updates s.lists.
func (s *snapshot) clusters(w, routes *watch) map[string]*resource {
	out := map[string]*resource{}
	s.lists, s.clustered = map[string]part{}, map[target]bool{}
	add := func(t target) {
		if s.services[t.service].known() && !s.clustered[t] {
			s.addClusters(out, t, w)
		}
	}
	for name, t := range w.names {
		if _, added := out[name]; !added {
			out[name] = nil
		}
		add(t)
	}
	if !w.wildcard {
		maps.DeleteFunc(out, func(name string, _ *resource) bool { _, wanted := w.names[name]; return !wanted })
		return out
	}
	addRouted := func(t target, generated bool) {
		for _, to := range append(s.backendTargets(t, generated), t) {
			add(to)
			if _, l := s.services[to.service].resolve(to); l.rescues && generated && to.traits&mirrored == 0 {
				add(to.baseline())
			}
		}
	}
	for _, t := range routes.names {
		if t != (target{}) {
			addRouted(t, false)
		}
	}
	for _, l := range s.opened {
		out[l.name()] = newResource(l.loopCluster(), l.services()...)
		for _, t := range s.expand(l) {
			addRouted(t, true)
		}
	}
	for name := range w.sent { // without a view, the service's clusters are unknown
		if t, ok := parseCluster(name); ok && out[name] == nil && s.services[t.service] != nil && !s.services[t.service].known() {
			out[name] = nil
		}
	}
	return out
}

func (s *snapshot) addClusters(out map[string]*resource, t target, w *watch) {
	v, l := s.services[t.service].resolve(t)
	attributes := &cmp.Or(v, &view.Service{}).Attributes
	switch s.clustered[t] = true; {
	case !s.node.isEnvoy:
		l.parts = []part{{target: t}}
	case s.drains[t] != nil:
		l.parts = []part{{target: t, draining: true, mtls: true}} // a new cluster would not drain the old one's connections
	}
	for _, p := range l.parts {
		p.mtls = p.mtls && s.node.trustDomain != ""
		r := newResource(cluster(p, attributes, s.node), t.service)
		r.list, out[p.clusterName()], s.lists[p.listName()] = p.listName(), r, p
		// Envoy rejects TLS settings if it cannot read the CA bundle, and keeps the cluster that had none.
		if d := w.sent[p.clusterName()]; d != nil && d.nack != "" && !p.draining {
			p.serverNames = ""
			s.lists[p.listName()] = p
			p.mtls = false
			s.lists[p.listName()] = p
		}
	}
}

// endpoints returns an endpoint list of a target, or nil to withhold it. The list of a cluster that is being
// replaced or removed is withheld, so that it serves until routes no longer lead to it.
func (s *snapshot) endpoints(name string, t target) *resource {
	svc := s.services[t.service]
	p, current := s.lists[name]
	switch {
	case s.gone(t.service): // the client may have its addresses from an earlier stream
		return newResource(&endpointv3.ClusterLoadAssignment{ClusterName: name}, t.service)
	case !svc.known(), !current && (s.clustered[t] || name != t.String()):
		return nil
	case !current:
		p = part{target: t}
	case p.draining:
		v, _ := svc.resolve(t)
		return s.node.tcpEndpoints(v, p, s.drains[t])
	}
	a := svc.adjustments[t.rule]
	if svc.leaving != nil && s.node.isEnvoy && t.traits&mirrored == 0 {
		a = &adjustment{leaving: portView(svc.leaving, t.port)} // gateways are never penalized
	}
	if held := s.beforeTrial[t.service]; held != nil && t.traits&rescuing == 0 {
		return svc.endpoints.get(held, p, s.node.zone, a)
	}
	return svc.endpoints.get(svc.view, p, s.node.zone, a)
}
