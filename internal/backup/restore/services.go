package restore

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/fairlead-platform/fairlead/internal/base/authz"
	"github.com/fairlead-platform/fairlead/internal/base/kind"
	"github.com/fairlead-platform/fairlead/internal/deploy/exposure"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/deploy/state"
	"github.com/fairlead-platform/fairlead/internal/discovery/sinks"
	"github.com/fairlead-platform/fairlead/internal/schema/naming"
	"github.com/fairlead-platform/fairlead/internal/schema/policy"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/internal/schema/rules"
)

// reach is how the clients of gateways can reach a service. A store and a route table can both tell it.
type reach struct {
	public  bool
	exposed bool // it may have a [policy.Exposure]
	hosts   []string
	tcpPort int
}

// reachOfServices returns the reach of each service that is deployed or exposed, disregarding any hold.
func reachOfServices(docs documents) map[string]reach {
	ix, snapshots := exposure.NewIndex(), map[string]*service.Snapshot{}
	for _, name := range slices.Concat(docs.names(service.KindDesired), docs.names(policy.KindExposure)) {
		snapshots[name] = &service.Snapshot{Service: name}
	}
	for _, k := range reachKinds {
		for _, d := range docs[k.String()] {
			ix.Put(d.Kind, d.Name, 1, d.Body)
			if s := snapshots[state.OwnerOf(d.Key)]; s != nil {
				d.Version = max(d.Version, 1)
				state.Decode(s, d, "")
			}
		}
	}
	all := map[string]reach{}
	for name, s := range snapshots {
		if s.Desired.Value.Deleted || len(s.Corrupt) > 0 && !s.Desired.Exists() && !s.Catalog.Exists() && !s.Routes.Exists() {
			continue
		}
		access := ix.Access(s)
		all[name] = reach{
			public: access.IsPublic(), exposed: access.Exposed, tcpPort: access.TCP.Number,
			hosts: slices.Compact(slices.Sorted(slices.Values(slices.Concat(access.HostNames, s.Desired.Value.HostNames)))),
		}
	}
	return all
}

// reachOfRoute returns the reach that a gateway gives a service.
func reachOfRoute(r routing.Route) reach {
	return reach{
		public:  exposure.Access{Visibility: r.Visibility, TCP: r.TCP}.IsPublic(),
		exposed: r.Visibility != routing.Hidden || r.TCP.Number != 0 || r.FromView(),
		hosts:   r.Hosts, tcpPort: r.TCP.Number,
	}
}

// narrowServices limits each service for which applies is true to what both before and later allow. If later lacks a
// deployed service, that was deleted, and loses only the addresses that have passed to others.
func (a *amendment) narrowServices(before, later map[string]reach, holders []holder, applies func(name string) bool) {
	taken := map[string]bool{}
	for _, h := range holders {
		for _, address := range h.addresses {
			taken[address] = taken[address] || !h.isRoute()
		}
	}
	names := slices.DeleteFunc(slices.Sorted(maps.Keys(before)), func(name string) bool { return !applies(name) })
	limits := map[string]reach{}
	for _, name := range names {
		limit, known := later[name]
		if !known && a.docs.has(service.KindDesired, name) {
			limit = before[name]
			limit.hosts = slices.DeleteFunc(slices.Clone(limit.hosts), func(host string) bool { return taken[host] })
			limit.exposed = limit.exposed && !taken[portAddress(limit.tcpPort)]
		}
		limits[name] = limit
		a.limitHostNames(name, before[name].hosts, limit.hosts)
		if before[name].exposed && (!limit.exposed || limit.tcpPort != before[name].tcpPort) {
			a.unexpose(name)
		}
	}
	narrowed := reachOfServices(a.docs) // a stricter policy can make a service public, by ending its list of callers
	for _, name := range names {
		if narrowed[name].public && !(before[name].public && limits[name].public) {
			a.makePrivate(name)
		}
	}
}

// limitHostNames takes from a service those of its host names that are not allowed.
func (a *amendment) limitHostNames(name string, has, allowed []string) {
	gone := slices.DeleteFunc(slices.Clone(has), func(host string) bool {
		return host == naming.LocalHost(name) || slices.Contains(allowed, host)
	})
	if len(gone) == 0 {
		return
	}
	without := func(hosts []string) []string {
		return slices.DeleteFunc(hosts, func(host string) bool { return slices.Contains(gone, host) })
	}
	edit(a.docs, service.KindDesired, name, func(d *service.Desired) {
		d.HostNames = without(d.HostNames)
		if d.PreviousSettings != nil {
			d.PreviousSettings.HostNames = without(d.PreviousSettings.HostNames)
		}
	})
	edit(a.docs, service.KindCatalog, name, func(c *service.Catalog) { c.HostNames = without(c.HostNames) })
	edit(a.docs, service.KindRoutes, name, func(r *service.Routes) { r.Current.Hosts = without(r.Current.Hosts) })
	edit(a.docs, policy.KindExposure, name, func(e *policy.Exposure) { e.HostNames = without(e.HostNames) })
	a.releaseClaims(name, gone)
	a.keep("service/"+name, "stays without "+strings.Join(gone, ", "))
}

func (a *amendment) releaseClaims(name string, hosts []string) {
	for _, host := range hosts {
		if claim, _ := get(a.docs, service.KindHostName, host); claim.Service == name {
			a.docs.remove(service.KindHostName, host)
		}
	}
}

func (a *amendment) unexpose(name string) {
	e, _ := get(a.docs, policy.KindExposure, name)
	for _, host := range a.docs.names(service.KindHostName) {
		if claim, _ := get(a.docs, service.KindHostName, host); claim.Service == name && claim.Exposed {
			a.docs.remove(service.KindHostName, host)
		}
	}
	a.docs.remove(policy.KindExposure, name)
	if e.TCPPort != 0 {
		a.keep("service/"+name, fmt.Sprintf("stays without TCP port %d", e.TCPPort))
	} else {
		a.keep("service/"+name, "stays unexposed")
	}
}

// makePrivate leaves the records as a finished change of visibility would.
func (a *amendment) makePrivate(name string) {
	edit(a.docs, service.KindDesired, name, func(d *service.Desired) { d.ClusterLocal = true })
	edit(a.docs, service.KindCatalog, name, func(c *service.Catalog) { c.ClusterLocal = true })
	edit(a.docs, service.KindRoutes, name, func(r *service.Routes) { r.Current = service.WithClusterLocal(r.Current, true) })
	edit(a.docs, policy.KindExposure, name, func(e *policy.Exposure) { e.ClusterLocal = true })
	a.keep("service/"+name, "stays private")
}

func defaultAccess(docs documents) authz.ModeRecord {
	d, stored := docs[authz.KindMode.Name][authz.ModeRecordName]
	if !stored {
		return authz.ModeRecord{Mode: authz.Allow}
	}
	r, _ := get(docs, authz.KindMode, authz.ModeRecordName)
	return authz.ModeRecord{Mode: authz.DecodeMode(d.Body), MTLS: r.MTLS}
}

// narrowPolicies applies later's default access, allowed callers, owners and mutual TLS. services has those that later runs or exposes.
func (a *amendment) narrowPolicies(later documents, services map[string]reach) {
	region, current := defaultAccess(a.docs), defaultAccess(later)
	both := authz.ModeRecord{Mode: stricterMode(region.Mode, current.Mode), MTLS: region.MTLS || current.MTLS}
	if both != region {
		put(a.docs, authz.KindMode, authz.ModeRecordName, both)
		a.keep("default-access", "keeps its stricter settings")
	}
	names := slices.AppendSeq(later.names(policy.Kind), maps.Keys(services))
	for _, name := range slices.Compact(slices.Sorted(slices.Values(names))) {
		p, readable := get(a.docs, policy.Kind, name)
		limit, limitReadable := get(later, policy.Kind, name)
		if !readable && a.docs.has(policy.Kind, name) || !limitReadable && later.has(policy.Kind, name) {
			continue // a corrupt policy hides its service, which narrowServices sees
		}
		if limit.Leftover { // the service was deleted, and returns to its owner
			limit.Owner = p.Owner
		}
		if len(limit.Paths) > 0 && limit.Paths.Encode() != p.Paths.Encode() {
			p.Paths = limit.Paths
			put(a.docs, policy.Kind, name, p)
			a.keep("service/"+name, "keeps its later paths")
		}
		callers := commonCallers(p.AllowedCallers, limit.AllowedCallers, both.Mode)
		if slices.Equal(callers, p.AllowedCallers) && p.Owner == limit.Owner && (p.MTLS || !limit.MTLS) {
			continue
		}
		p.AllowedCallers, p.Owner, p.MTLS = callers, limit.Owner, p.MTLS || limit.MTLS
		put(a.docs, policy.Kind, name, p)
		a.keep("service/"+name, "keeps the owner, mutual TLS and stricter callers of its later policy")
	}
}

// narrowRoutes replaces each HTTPRoute and GRPCRoute with later's, or removes it, if that is stricter.
func (a *amendment) narrowRoutes(later documents, services map[string]reach) {
	names := slices.Concat(a.docs.names(rules.Kind), later.names(rules.Kind))
	for _, name := range slices.Compact(slices.Sorted(slices.Values(names))) {
		restored, _ := get(a.docs, rules.Kind, name)
		current, readable := get(later, rules.Kind, name)
		if !readable && later.has(rules.Kind, name) {
			a.hold.Services = append(a.hold.Services, restored.References()...)
			continue
		}
		if current.Lost != "" || laterRouteWins(&restored, &current) && !deletedWithItsServices(&restored, &current, services) {
			a.takeRoute(later, name)
		}
	}
}

// deletedWithItsServices reports whether a route is gone along with all that it leads to. It then returns with those.
func deletedWithItsServices(restored, later *rules.Set, services map[string]reach) bool {
	survives := func(backend string) bool {
		_, found := services[backend]
		return found
	}
	return len(later.Rules) == 0 && !slices.ContainsFunc(restored.References(), survives)
}

// takeRoute makes the records of a route the same as in later, where they may be absent.
func (a *amendment) takeRoute(later documents, name string) {
	kindName, routeName, _ := strings.Cut(name, ".")
	a.docs.copyFrom(later, recordOf(kindName), routeName)
	for _, k := range []kind.Any{rules.Kind, service.KindRouteTenant} {
		a.docs.copyFrom(later, k, name)
	}
	if s, _ := get(later, rules.Kind, name); len(s.Rules) == 0 && s.Lost == "" {
		a.keep(routeRef(name), "stays deleted")
	} else {
		a.keep(routeRef(name), "keeps its later rules")
	}
}

// narrowSinks removes the sinks that have been deleted, which would publish their services again.
func (a *amendment) narrowSinks(later documents) {
	for _, name := range a.docs.names(sinks.Kind) {
		if !later.has(sinks.Kind, name) {
			a.docs.remove(sinks.Kind, name)
			a.docs.remove(sinks.KindClaims, name)
			a.keep("sink/"+name, "stays deleted")
		}
	}
}

// routeRef returns the name of a service, or that of a route as it is written on the command line.
func routeRef(name string) string { return strings.Replace(name, ".", "/", 1) }
