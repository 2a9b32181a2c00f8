package gateway

import (
	"cmp"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/fairlead-platform/fairlead/internal/dataplane/gateway/dispatch"
	"github.com/fairlead-platform/fairlead/internal/dataplane/gateway/listener"
	"github.com/fairlead-platform/fairlead/internal/model/naming"
	"github.com/fairlead-platform/fairlead/internal/model/routetable"
	"github.com/fairlead-platform/fairlead/view"
)

// routeIndex is a route table prepared for lookups. It is immutable.
type routeIndex struct {
	version  view.Version
	services map[string]*service // keyed by service name
	// Each kind of listener has its own host names, so a private route cannot affect public responses.
	public, internal *hostIndex
}

// target is the service and tag that a host name selects.
type target struct {
	svc *service
	tag string
}

// service is a route prepared for serving requests.
type service struct {
	name       string
	deleted    bool
	visibility routetable.Visibility
	chooser    *dispatch.SplitChooser
	splits     []routetable.Split
	queues     []*groupQueue // the request queue of each split
	limits     routetable.Limits
}

func (s *service) firstByteTimeout() time.Duration {
	if s.limits.FirstByte > 0 {
		return s.limits.FirstByte
	}
	return routetable.DefaultFirstByteTimeout
}

// buildIndex indexes a route table by host name, using newService to convert each route.
func buildIndex(t *routetable.Table, newService func(routetable.Route) *service) *routeIndex {
	ix := &routeIndex{version: t.Version, services: map[string]*service{}}
	// A contested name goes to a live service over a deleted one, then to the service for which it
	// is the default NAME.localhost, then to the older route.
	routes := t.Routes()
	slices.SortStableFunc(routes, func(a, b routetable.Route) int {
		switch {
		case a.Deleted != b.Deleted && b.Deleted:
			return -1
		case a.Deleted != b.Deleted:
			return 1
		}
		return cmp.Or(cmp.Compare(a.Sequence, b.Sequence), cmp.Compare(a.Service, b.Service))
	})
	for _, r := range routes {
		ix.services[r.Service] = newService(r)
	}
	ix.public = indexHosts(routes, ix.services, routetable.Public)
	ix.internal = indexHosts(routes, ix.services, routetable.Internal)
	return ix
}

// hostsFor returns the host names that are served on the listener that received r.
func (ix *routeIndex) hostsFor(r *http.Request) *hostIndex {
	if listener.IsInternal(r) {
		return ix.internal
	}
	return ix.public
}

// hostIndex maps the host names of one kind of listener to services.
type hostIndex struct {
	exact    map[string]*service
	wildcard map[string]*service // keyed by the domain that follows "*."
	// names lists the host names of live services, sorted. It omits NAME, NAME.fairlead.internal
	// and the aliases for traffic tags.
	names []string
}

// indexHosts indexes the routes that are no more restricted than limit. Earlier routes take priority.
func indexHosts(routes []routetable.Route, services map[string]*service, limit routetable.Visibility) *hostIndex {
	ix := &hostIndex{exact: map[string]*service{}, wildcard: map[string]*service{}}
	routes = slices.DeleteFunc(slices.Clone(routes), func(r routetable.Route) bool { return r.Visibility > limit })
	for _, r := range routes {
		ix.exact[naming.InternalHost(r.Service)] = services[r.Service] // not listed in names
		if !r.Deleted {
			ix.add(naming.LocalHost(r.Service), services[r.Service])
		}
	}
	for _, r := range routes {
		for _, h := range r.Hosts {
			ix.add(h, services[r.Service])
		}
		if r.Deleted {
			ix.add(naming.LocalHost(r.Service), services[r.Service])
		}
	}
	for _, r := range routes { // clients that call instances directly send the bare name to an activator
		if ix.exact[r.Service] == nil {
			ix.exact[r.Service] = services[r.Service]
		}
	}
	slices.Sort(ix.names)
	return ix
}

// add routes host to svc, unless the name is taken.
func (ix *hostIndex) add(host string, svc *service) {
	table := ix.exact
	key, wildcard := strings.CutPrefix(host, naming.WildcardPrefix)
	if wildcard {
		table = ix.wildcard
	}
	if table[key] != nil {
		return
	}
	table[key] = svc
	if !svc.deleted {
		ix.names = append(ix.names, host)
	}
}

// find returns the target for a Host header. An exact name wins over a wildcard, which matches one
// label. TAG---HOST selects a tag of the service that HOST selects.
func (ix *hostIndex) find(host string) (target, bool) {
	tag, name, tagged := naming.CutTag(normalizeHostname(host))
	svc := ix.exact[name]
	if svc == nil {
		if label, domain, _ := strings.Cut(name, "."); naming.IsDNSLabel(label) {
			svc = ix.wildcard[domain]
		}
	}
	if svc == nil || tagged && (tag == "" || svc.deleted || svc.chooser.Choose(tag, 0) < 0) {
		return target{}, false
	}
	return target{svc: svc, tag: tag}, true
}
