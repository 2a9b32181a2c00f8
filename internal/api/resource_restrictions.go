package api

import (
	"slices"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/deploy/workloadpb"
	"github.com/fairlead-platform/fairlead/internal/schema/rules"
)

// This file finds the restrictions on access that a change ends. Neither an exact apply nor a prune may end them unasked.
// A field declares that it is one with the option restriction.

// liftedRestrictions implements [resource.Options.Lifted].
func liftedRestrictions(before, after proto.Message) []string {
	var l lifted
	l.compareFields(before.ProtoReflect(), after.ProtoReflect())
	switch old := before.(type) { // these have fields that restrict only together with others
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
	}
	return l
}

// liftedByDeletion is liftedRestrictions for a route, whose services outlive it. Any other kind that can be pruned takes what
// it restricts with it.
func liftedByDeletion(before, empty proto.Message) []string {
	switch before.(type) {
	case *pb.HTTPRouteSpec, *pb.GRPCRouteSpec:
		return liftedRestrictions(before, empty)
	}
	return nil
}

// lifted holds the names of the restrictions that a change ends.
type lifted []string

func (l *lifted) compare(name string, before, after bool) {
	if before && !after {
		*l = append(*l, name)
	}
}

// compareFields compares the fields whose restriction has a name, also in the messages that old contains outside lists.
func (l *lifted) compareFields(old, next protoreflect.Message) {
	fields := old.Descriptor().Fields()
	for i := range fields.Len() {
		f := fields.Get(i)
		r := proto.GetExtension(f.Options(), pb.E_Restriction).(*pb.Restriction)
		switch {
		case !old.Has(f):
		case r.GetName() != "":
			l.compare(r.GetName(), restricts(old, f, r), restricts(next, f, r))
		case f.Message() != nil && f.Cardinality() != protoreflect.Repeated:
			l.compareFields(old.Get(f).Message(), next.Get(f).Message())
		}
	}
}

// restricts reports whether a field of m is set, and has none of its open values.
func restricts(m protoreflect.Message, f protoreflect.FieldDescriptor, r *pb.Restriction) bool {
	isOpen := func(v protoreflect.Value) bool { return slices.Contains(r.GetOpenValues(), v.String()) }
	if !f.IsList() {
		return m.Has(f) && !isOpen(m.Get(f))
	}
	list := m.Get(f).List()
	for i := range list.Len() {
		if isOpen(list.Get(i)) {
			return false
		}
	}
	return list.Len() > 0
}

func (l *lifted) compareServices(old, next *pb.ServiceSettings) {
	l.compare("the restriction of a path", true, !dropsPathRestriction(old, next))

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
	protected := slices.ContainsFunc(old.Rules, func(r rules.Rule) bool { return r.Protection.Restricts() })
	l.compare("an allow list or authentication", protected, !rules.DropsAccessControl(old, next))

	// A service is still served at a host name, or on a listener, that its route no longer covers.
	coversHosts := len(next.Hosts) == 0 || len(old.Hosts) > 0 && containsAll(next.Hosts, old.Hosts)
	l.compare("the protection of a host name or listener", protected, coversHosts && containsAll(next.Listeners, old.Listeners))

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
