package api

import (
	"slices"

	"google.golang.org/protobuf/proto"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/authz"
	"github.com/fairlead-platform/fairlead/internal/deploy/workloadpb"
	"github.com/fairlead-platform/fairlead/internal/schema/rules"
)

// This file lists the restrictions on access that each kind of resource can have. An exact apply must not end them unasked.

// liftedRestrictions implements [resource.Options.Lifted].
func liftedRestrictions(before, after proto.Message) []string {
	var l lifted
	switch old := before.(type) {
	case *pb.ServiceSettings:
		l.compareServices(old, after.(*pb.ServiceSettings))
	case *pb.HTTPRouteSpec:
		l.compareRoutes(compiledSet(old), compiledSet(after.(*pb.HTTPRouteSpec)))
	case *pb.GRPCRouteSpec:
		l.compareRoutes(compiledSet(old), compiledSet(after.(*pb.GRPCRouteSpec)))
	case *pb.UserSpec:
		l.compareGrants(old.GetGrants(), after.(*pb.UserSpec).GetGrants())
	case *pb.OIDCGroupSpec:
		l.compareGrants(old.GetGrants(), after.(*pb.OIDCGroupSpec).GetGrants())
	case *pb.QueueSettings:
		l.compare("the list of publishers", len(old.GetPublishers()) > 0, len(after.(*pb.QueueSettings).GetPublishers()) > 0)
	case *pb.SourceSpec:
		next := after.(*pb.SourceSpec)
		l.compare("the list of namespaces", len(old.GetKubernetes().GetNamespaces()) > 0, len(next.GetKubernetes().GetNamespaces()) > 0)
	case *pb.DefaultAccessSpec:
		next := after.(*pb.DefaultAccessSpec)
		l.compare("default deny", authz.Mode(old.GetMode()) == authz.Deny, authz.Mode(next.GetMode()) == authz.Deny)
		l.compare("mutual TLS", old.GetMtls(), next.GetMtls())
	}
	return l
}

// lifted holds the names of the restrictions that a change ends.
type lifted []string

func (l *lifted) compare(name string, before, after bool) {
	if before && !after {
		*l = append(*l, name)
	}
}

func (l *lifted) compareServices(old, next *pb.ServiceSettings) {
	l.compare("the list of allowed callers", authz.Restricts(old.GetPolicy().GetAllowedCallers()), authz.Restricts(next.GetPolicy().GetAllowedCallers()))
	l.compare("mutual TLS", old.GetPolicy().GetMtls(), next.GetPolicy().GetMtls())
	l.compare("the cluster-local exposure", old.GetExposure().GetClusterLocal(), next.GetExposure().GetClusterLocal())

	listsAgents := func(s *pb.ServiceSource) bool { return len(s.GetRegistered().GetAgents()) > 0 }
	if slices.ContainsFunc(old.GetSources(), listsAgents) {
		l.compare("the list of agents", !admitsAnyAgent(old), !admitsAnyAgent(next))
	}
}

func admitsAnyAgent(s *pb.ServiceSettings) bool {
	isOpen := func(s *pb.ServiceSource) bool {
		return s.GetRegistered() != nil && len(s.GetRegistered().GetAgents()) == 0
	}
	return len(s.GetSources())+len(s.GetEndpoints()) == 0 || slices.ContainsFunc(s.GetSources(), isOpen)
}

func compiledSet[S workloadpb.RouteSpec](spec S) *rules.Set {
	return &workloadpb.CompileRoute("route", spec).Set
}

func (l *lifted) compareRoutes(old, next *rules.Set) {
	restricts := slices.ContainsFunc(old.Rules, func(r rules.Rule) bool { return r.Protection.Restricts() })
	l.compare("an allow list or authentication", restricts, !rules.DropsAccessControl(old, next))

	// A service is still served at a host name, or on a listener, that its route no longer covers.
	coversHosts := len(next.Hosts) == 0 || len(old.Hosts) > 0 && containsAll(next.Hosts, old.Hosts)
	l.compare("the protection of a host name or listener", restricts, coversHosts && containsAll(next.Listeners, old.Listeners))

	inMaintenance := func(r rules.Rule) bool { return r.Protection != nil && r.Protection.Maintenance != "" }
	l.compare("maintenance", slices.ContainsFunc(old.Rules, inMaintenance), slices.ContainsFunc(next.Rules, inMaintenance))
}

func containsAll[T comparable](list, wanted []T) bool {
	return !slices.ContainsFunc(wanted, func(v T) bool { return !slices.Contains(list, v) })
}

// compareGrants finds the roles that were granted only with a limit, and are now granted without it.
func (l *lifted) compareGrants(old, next []*pb.RoleGrant) {
	isScoped := func(g *pb.RoleGrant) bool { return len(g.GetServices())+len(g.GetOwners()) > 0 }
	hasDomains := func(g *pb.RoleGrant) bool { return len(g.GetDomains()) > 0 }
	for _, g := range next {
		earlier := slices.DeleteFunc(slices.Clone(old), func(o *pb.RoleGrant) bool { return o.GetRole() != g.GetRole() })
		allHad := func(limit func(*pb.RoleGrant) bool) bool {
			return len(earlier) > 0 && !slices.ContainsFunc(earlier, func(o *pb.RoleGrant) bool { return !limit(o) })
		}
		l.compare("the scope of the role "+g.GetRole(), allHad(isScoped), isScoped(g))
		l.compare("the domains of the role "+g.GetRole(), allHad(hasDomains), hasDomains(g))
	}
}
