package gateway

import (
	"cmp"
	"maps"
	"net/http"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/fairlead-platform/fairlead/internal/gateway/dispatch"
	"github.com/fairlead-platform/fairlead/internal/gateway/rescue"
	"github.com/fairlead-platform/fairlead/internal/schema/naming"
	"github.com/fairlead-platform/fairlead/internal/schema/requests"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/internal/schema/rules"
	"github.com/fairlead-platform/fairlead/view"
)

// routeIndex is a route table prepared for lookups. It is updated in place, one route at a time, and
// is safe for concurrent use.
type routeIndex struct {
	mu       sync.RWMutex
	services map[string]*service        // keyed by service name
	tcp      map[string]routing.TCPPort // of the live services that have one
	// Each kind of listener has its own host names, so a private route cannot affect public responses.
	public, internal hostIndex
	rules            *ruleTables
}

// target is the service and tag that a host name selects.
type target struct {
	svc *service
	tag string
}

// service is a route prepared for serving requests. It is immutable.
type service struct {
	name       string
	sequence   uint64 // of the route
	hosts      []string
	deleted    bool
	visibility routing.Visibility
	chooser    *dispatch.SplitChooser
	splits     []routing.Split
	queues     []*groupQueue // the request queue of each split
	limits     routing.Limits
	route      routing.Route // before the view was applied to it
	aliases    []string
	bypassed   []string // see bypassedGroups
	hasSources bool     // the splits include those of weighted sources
	trial      *trial   // nil unless a revision is unverified
	memory     *rescue.Memory
	requests   *requests.Recorder
	copies     *copyBudget
	paths      servicePaths
	// restartWait, which only a Dispatcher sets, is how long a request waits for an instance if there is none.
	restartWait time.Duration
}

// inherit takes over the state that outlasts a route from the service that s replaces, which may be nil.
func (s *service) inherit(previous *service) {
	s.paths = cmp.Or(previous, s).paths.next(s.name, s.route.Paths)
	if previous == nil {
		s.memory, s.requests, s.copies = new(rescue.Memory), new(requests.Recorder), new(copyBudget)
		return
	}
	s.memory, s.requests, s.copies = previous.memory, previous.requests, previous.copies
}

func (s *service) firstByteTimeout() time.Duration {
	if s.limits.FirstByte > 0 {
		return s.limits.FirstByte
	}
	return routing.DefaultFirstByteTimeout
}

// attributes returns the settings in the service's view, or the defaults.
func (s *service) attributes() *view.Attributes {
	if len(s.queues) == 0 {
		return &defaultAttributes
	}
	return s.queues[0].attributes()
}

// newService converts a route, given the splits of its effective route and its view, which may be nil. The
// caller adds the queues.
func newService(r routing.Route, splits []routing.Split, v *view.Service) *service {
	s := &service{
		name: r.Service, sequence: r.Sequence, hosts: r.Hosts, deleted: r.Deleted, visibility: r.Visibility,
		splits: splits, limits: r.Limits, chooser: dispatch.NewSplitChooser(splits), route: r,
		hasSources: slices.ContainsFunc(splits, func(s routing.Split) bool { return routing.SourceOfGroup(s.Group) != "" }),
	}
	s.hasSources = s.hasSources || dividesByRevision(splits)
	if v != nil && !r.Deleted {
		s.aliases = v.Aliases
	}
	return s
}

func newRouteIndex() *routeIndex {
	return &routeIndex{
		services: map[string]*service{}, tcp: map[string]routing.TCPPort{}, rules: &ruleTables{},
		public:   hostIndex{limit: routing.Public, claims: map[string][]claim{}, wildcards: map[string][]claim{}},
		internal: hostIndex{limit: routing.Internal, claims: map[string][]claim{}, wildcards: map[string][]claim{}},
	}
}

// dedicate makes an empty index serve only the routes that name a dedicated gateway, and the services' built-in names.
func (ix *routeIndex) dedicate(name string) {
	ix.rules.dedicated = name
	ix.public.builtInOnly = name != ""
}

// update adds or replaces the changed services and removes the dropped ones, in one step. It also
// replaces the rules, unless tables is nil.
func (ix *routeIndex) update(changed []*service, dropped []string, tables *ruleTables) {
	ix.mu.Lock()
	defer ix.mu.Unlock()
	ix.rules = cmp.Or(tables, ix.rules)
	remove := func(name string) {
		if old := ix.services[name]; old != nil {
			delete(ix.services, name)
			delete(ix.tcp, name)
			ix.public.remove(old)
			ix.internal.remove(old)
		}
	}
	for _, name := range dropped {
		remove(name)
	}
	for _, s := range changed {
		remove(s.name)
		ix.services[s.name] = s
		ix.public.add(s)
		ix.internal.add(s)
		if s.route.TCP.Number > 0 && !s.deleted {
			ix.tcp[s.name] = s.route.TCP
		}
	}
}

// tcpPorts returns the ports that routes ask for, by service.
func (ix *routeIndex) tcpPorts() map[string]routing.TCPPort {
	ix.mu.RLock()
	defer ix.mu.RUnlock()
	return maps.Clone(ix.tcp)
}

// liveService returns the named service, or nil if it is unknown or deleted.
func (ix *routeIndex) liveService(name string) *service {
	ix.mu.RLock()
	defer ix.mu.RUnlock()
	if s := ix.services[name]; s != nil && !s.deleted {
		return s
	}
	return nil
}

// liveServices returns the services that are not deleted, in no order.
func (ix *routeIndex) liveServices() []*service {
	ix.mu.RLock()
	defer ix.mu.RUnlock()
	return slices.DeleteFunc(slices.Collect(maps.Values(ix.services)), func(s *service) bool { return s.deleted })
}

// hostsFor returns the host names that are served on the listener that received r.
func (ix *routeIndex) hostsFor(r *http.Request) *hostIndex {
	if isInternalRequest(r) {
		return &ix.internal
	}
	return &ix.public
}

// hostIndex maps the host names of one kind of listener to services.
type hostIndex struct {
	limit       routing.Visibility // routes that are more restricted are omitted
	builtInOnly bool               // the services' own host names are omitted
	// claims lists the services that ask for each name. The first one serves it.
	claims    map[string][]claim
	wildcards map[string][]claim // keyed by the domain that follows "*."
	// names lists the host names of live services, sorted. It omits NAME, NAME.fairlead.internal
	// and the aliases for traffic tags.
	names []string
}

// claim is a service's request for a host name.
type claim struct {
	svc  *service
	kind claimKind
}

// claimKind is the reason for a claim. Lower values win.
type claimKind uint8

const (
	internalName claimKind = iota // NAME.fairlead.internal
	defaultName                   // NAME.localhost of a live service
	bareName                      // NAME, which gRPC clients of xDS send to an activator
	aliasName                     // listed in the view, which takes an operator; only on the internal listener
	declaredName                  // listed in the route, or NAME.localhost of a deleted service
)

// isBuiltIn reports whether c is for a name that every service has.
func (c claim) isBuiltIn() bool { return c.svc != nil && c.kind < aliasName }

// compareClaims orders the claims on one name: by kind, then live services first, then older routes.
func compareClaims(a, b claim) int {
	if a.kind == b.kind && a.svc.deleted != b.svc.deleted {
		if b.svc.deleted {
			return -1
		}
		return 1
	}
	return cmp.Or(cmp.Compare(a.kind, b.kind), cmp.Compare(a.svc.sequence, b.svc.sequence), cmp.Compare(a.svc.name, b.svc.name))
}

// claims yields the host names that s asks for. A name can occur twice.
func (s *service) claims(yield func(string, claimKind) bool) {
	local := defaultName
	if s.deleted {
		local = declaredName
	}
	if !yield(naming.InternalHost(s.name), internalName) || !yield(naming.LocalHost(s.name), local) || !yield(s.name, bareName) {
		return
	}
	for _, host := range s.hosts {
		if !strings.Contains(host, "/") && !yield(host, declaredName) {
			return
		}
	}
	for _, host := range s.aliases {
		if !yield(host, aliasName) {
			return
		}
	}
}

func (ix *hostIndex) add(s *service) {
	if s.visibility > ix.limit {
		return
	}
	for host, kind := range s.claims {
		if kind == aliasName && ix.limit == routing.Public {
			continue
		}
		if kind == declaredName && ix.builtInOnly {
			continue
		}
		ix.edit(host, func(claims []claim) []claim {
			i, _ := slices.BinarySearchFunc(claims, claim{s, kind}, compareClaims)
			return slices.Insert(claims, i, claim{s, kind})
		})
	}
}

func (ix *hostIndex) remove(s *service) {
	for host := range s.claims {
		ix.edit(host, func(claims []claim) []claim {
			return slices.DeleteFunc(claims, func(c claim) bool { return c.svc == s })
		})
	}
}

// table returns the map that holds the claims on host, and their key.
func (ix *hostIndex) table(host string) (map[string][]claim, string) {
	if domain, wildcard := strings.CutPrefix(host, naming.WildcardPrefix); wildcard {
		return ix.wildcards, domain
	}
	return ix.claims, host
}

// edit changes the claims on host, and keeps names up to date.
func (ix *hostIndex) edit(host string, change func([]claim) []claim) {
	table, key := ix.table(host)
	claims := change(table[key])
	if table[key] = claims; len(claims) == 0 {
		delete(table, key)
	}
	list := len(claims) > 0 && !claims[0].svc.deleted && (claims[0].kind == defaultName || claims[0].kind == declaredName)
	switch i, listed := slices.BinarySearch(ix.names, host); {
	case list && !listed:
		ix.names = slices.Insert(ix.names, i, host)
	case listed && !list:
		ix.names = slices.Delete(ix.names, i, i+1)
	}
}

// find returns the claim that serves a host name, if any, and the [rules.Specificity] of its name. An exact
// name wins over a wildcard, which matches one label.
func (ix *hostIndex) find(name string) (_ claim, specificity int) {
	if claims := ix.claims[name]; claims != nil {
		return claims[0], rules.Specificity(name)
	}
	if label, domain, _ := strings.Cut(name, "."); naming.IsDNSLabel(label) && ix.wildcards[domain] != nil {
		return ix.wildcards[domain][0], len(naming.WildcardPrefix) + len(domain)
	}
	return claim{}, 0
}

// PublicHosts maps each host name that the public listeners serve to its service. It omits
// NAME.fairlead.internal and the aliases for traffic tags.
func (g *Gateway) PublicHosts() map[string]string {
	ix := g.router.index
	ix.mu.RLock()
	defer ix.mu.RUnlock()
	hosts := make(map[string]string, len(ix.public.names))
	maps.Copy(hosts, ix.rules.publicHosts)
	for _, host := range ix.public.names {
		table, key := ix.public.table(host)
		hosts[host] = table[key][0].svc.name
	}
	return hosts
}

// normalizeHostname lowercases a Host header and removes its port and trailing dot. It allocates only
// to change case.
func normalizeHostname(h string) string {
	if strings.HasPrefix(h, "[") { // an IPv6 literal
		if i := strings.IndexByte(h, ']'); i > 0 {
			h = h[:i+1]
		}
	} else if i := strings.LastIndexByte(h, ':'); i >= 0 {
		h = h[:i]
	}
	return strings.ToLower(strings.TrimSuffix(h, "."))
}
