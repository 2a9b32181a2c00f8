package workloadpb

import (
	"maps"
	"net/netip"
	"slices"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/rules"
	"github.com/fairlead-platform/fairlead/internal/schema/wire"
)

// Limits on a service's paths, which are part of its entry in the route table.
const (
	maxPaths      = 100
	maxPathsBytes = 256 << 10
)

// Paths is a service's compiled paths. They must not be used if there are problems.
type Paths struct {
	Entries rules.Paths
	// These are as in [Route].
	Problems   []FieldProblem
	References []RouteReference
	Users      []*pb.RouteUser
}

// CompilePaths validates a service's paths, apart from the form of their callers, as far as that needs no other object.
func CompilePaths(list []*pb.ServicePath) Paths {
	c := &Route{}
	if len(list) > maxPaths {
		c.Refuse("paths", "a service may have %d; match prefixes instead", maxPaths)
		return Paths{Problems: c.Problems}
	}
	var entries rules.Paths
	for field, m := range elements("paths", list) {
		p := c.servicePath(field, m)
		for i := range entries {
			c.checkDistinct(field, &p, &entries[i])
		}
		entries = append(entries, p)
	}
	if len(entries.Encode()) > maxPathsBytes {
		c.Refuse("paths", "they must not have more than %d bytes together", maxPathsBytes)
	}
	return Paths{entries, c.Problems, c.References, c.Users}
}

func (c *Route) servicePath(field string, m *pb.ServicePath) rules.Path {
	p := rules.Path{
		Path: m.GetPath(), Exact: m.GetExact(), Callers: m.GetCallers(), Open: m.GetOpen(),
		Protection:      c.protection(field+".protection", m.GetProtection(), protection{}).compiled(),
		MaintenancePage: m.GetProtection().GetMaintenancePage(),
	}
	if p.Path == "" {
		c.Refuse(field+".path", "is required; / stands for the whole service")
	} else {
		c.check(field+".path", service.CheckURLPath(p.Path))
	}
	for field, method := range elements(field+".methods", m.GetMethods()) {
		p.Methods = append(p.Methods, c.choice(field, method, "GET", "HEAD", "POST", "PUT", "DELETE", "OPTIONS", "TRACE", "PATCH"))
	}
	p.Methods = sortedSet(p.Methods)
	hasSettings := len(p.Callers) > 0 || p.Protection != nil || p.MaintenancePage != ""
	if !hasSettings && !p.Open {
		c.Refuse(field, "has no effect; give it callers or protection or, to exempt it from a shorter path's, set open")
	}
	return p
}

// checkDistinct refuses an entry that cannot be told from an earlier one.
func (c *Route) checkDistinct(field string, p, earlier *rules.Path) {
	if p.Overlaps(earlier) {
		c.Refuse(field, "an earlier entry has the same path and method; merge them")
	}
	if p.Path != earlier.Path || p.Protection == nil || earlier.Protection == nil {
		return
	}
	for user, password := range p.Protection.Users { // a hidden password is known by its path and user
		if other, listed := earlier.Protection.Users[user]; listed && other != password {
			c.Refuse(field+".protection.basicAuth", "%.80q has another password in an earlier entry for this path; use the same", user)
		}
	}
}

// PathsProto is the inverse of [CompilePaths]. The passwords are hashes.
func PathsProto(paths rules.Paths) []*pb.ServicePath {
	return wire.MapSlice(paths, func(p rules.Path) *pb.ServicePath {
		protection := protectionProto(p.Protection)
		protection.MaintenancePage = p.MaintenancePage
		return &pb.ServicePath{Path: p.Path, Exact: p.Exact, Methods: p.Methods, Callers: p.Callers, Open: p.Open, Protection: wire.OmitEmpty(protection)}
	})
}

func protectionProto(p *rules.Protection) *pb.RouteProtection {
	m := &pb.RouteProtection{}
	if p == nil {
		return m
	}
	m.AllowFrom = wire.MapSlice(p.AllowFrom, netip.Prefix.String)
	for _, user := range slices.Sorted(maps.Keys(p.Users)) {
		m.BasicAuth = append(m.BasicAuth, &pb.RouteUser{User: user, Password: p.Users[user]})
	}
	if a := p.ForwardAuth; a != nil {
		m.ForwardAuth = &pb.RouteForwardAuth{Service: a.Service, Path: a.Path, ResponseHeaders: a.ResponseHeaders}
	}
	if l := p.RateLimit; l != nil {
		m.RateLimit = &pb.RouteRateLimit{Requests: wire.ClampInt32(l.Requests), Per: wire.DurationProto(l.Per), Burst: wire.ClampInt32(l.Burst)}
	}
	if p.MaxBodyBytes > 0 {
		m.MaxBodyBytes = new(p.MaxBodyBytes)
	}
	if p.Maintenance != "" {
		m.Maintenance = new(true)
	}
	return m
}
