package gatewayapi

import (
	"cmp"
	"maps"
	"reflect"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"
	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/utils/ptr"
	v1 "sigs.k8s.io/gateway-api/apis/v1"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/deploy/workloadpb"
	"github.com/fairlead-platform/fairlead/internal/schema/apikind"
)

// RoutePlan is what a Kubernetes route becomes: one route for each scheme of each Gateway, because their host names
// differ, and one for each parent Service.
type RoutePlan struct {
	Routes []*pb.Resource
	// Services has the derived services that the routes name, by their names.
	Services map[string]DerivedService
	// Invalid is why the routes must not be applied. The caller may also set it.
	Invalid error

	cluster    Cluster
	route      *Route
	created    map[types.NamespacedName]bool
	parents    []parentResult
	targets    map[string]*target // by the name of the route
	unresolved *problem
}

// parentResult is the outcome for a reference to one of Fairlead's Gateways, or to a Service.
type parentResult struct {
	ref     v1.ParentReference
	refusal *problem
}

// target is where one of Fairlead's routes applies.
type target struct {
	parent    *pb.RouteParent
	backends  use
	dedicated string
	hosts     []string // "" stands for all
	allowed   []string // the host names of its listeners
}

// PlanRoute translates a route. created has those of its [Route.CustomServices] that own a service of their name.
func PlanRoute(c Cluster, r *Route, created map[types.NamespacedName]bool) *RoutePlan {
	p := &RoutePlan{Services: map[string]DerivedService{}, Invalid: r.invalid, cluster: c, route: r, created: created, targets: map[string]*target{}}
	for _, ref := range r.ParentRefs {
		switch kind, name := r.parentOf(ref); kind {
		case gatewayParent:
			if g := c.Gateway(name); g != nil {
				p.parents = append(p.parents, parentResult{ref, p.attachToGateway(ref, g)})
			}
		case serviceParent:
			p.parents = append(p.parents, parentResult{ref, p.attachToService(ref, name)})
		}
	}
	for _, name := range slices.Sorted(maps.Keys(p.targets)) {
		p.Routes = append(p.Routes, apikind.New(name, p.specFor(p.targets[name])))
	}
	if len(p.targets) == 0 { // the status still says whether the references resolve
		p.specFor(&target{backends: gatewayBackend})
		clear(p.Services)
	}
	return p
}

func (p *RoutePlan) routeName(suffix string) string {
	return RoutePrefix(p.cluster.Source(), nameOf(p.route)) + suffix
}

func (p *RoutePlan) attachToGateway(ref v1.ParentReference, g *v1.Gateway) *problem {
	attached, refusal := attach(p.cluster, p.route, ref, g)
	dedicated := DedicatedName(p.cluster.Source(), nameOf(g))
	for _, a := range attached {
		name := p.routeName(dedicated + "-" + a.scheme())
		if p.targets[name] == nil {
			p.targets[name] = &target{parent: &pb.RouteParent{Name: dedicated, SectionName: a.scheme()}, backends: gatewayBackend, dedicated: dedicated}
		}
		t := p.targets[name]
		t.hosts, t.allowed = append(t.hosts, a.hosts...), append(t.allowed, a.hostname)
	}
	return refusal
}

func (p *RoutePlan) attachToService(ref v1.ParentReference, name types.NamespacedName) *problem {
	s := p.cluster.Service(name)
	switch {
	case name.Namespace != p.route.Namespace:
		return problemf(v1.RouteReasonUnsupportedValue, "A route applies to all callers of a Service, so it must be in that Service's namespace.")
	case s == nil:
		return problemf(v1.RouteReasonNoMatchingParent, "There is no Service %s.", name)
	case !hasClusterIP(s) || len(tcpPorts(s)) == 0:
		return problemf(v1.RouteReasonUnsupportedValue, "The Service %s needs a cluster IP and a TCP port.", name)
	}
	first := tcpPorts(s)[0]
	if ptr.Deref(ref.Port, first.Port) != first.Port || valueOr(ref.SectionName, first.Name) != first.Name {
		return problemf(v1.RouteReasonUnsupportedValue, "A route applies only to the first TCP port of a Service, which is %d.", first.Port)
	}
	parent, isHTTP := deriveParent(p.cluster.Source(), s)
	if !isHTTP {
		return problemf(v1.RouteReasonUnsupportedProtocol, "The appProtocol of port %d is not HTTP.", first.Port)
	}
	service := p.use(parent)
	p.targets[p.routeName(service)] = &target{parent: &pb.RouteParent{Kind: "Service", Name: service}, backends: meshBackend, hosts: []string{""}, allowed: []string{""}}
	return nil
}

func hasClusterIP(s *corev1.Service) bool {
	return s.Spec.Type != corev1.ServiceTypeExternalName && s.Spec.ClusterIP != corev1.ClusterIPNone
}

func (p *RoutePlan) use(s DerivedService) (name string) {
	p.Services[s.Resource.GetName()] = s
	return s.Resource.GetName()
}

// specFor returns the route's rules with Fairlead's names for their back ends.
func (p *RoutePlan) specFor(t *target) workloadpb.RouteSpec {
	spec := proto.Clone(p.route.rules).(workloadpb.RouteSpec)
	for _, r := range rulesOf(spec) {
		*r.name = strings.ReplaceAll(*r.name, ".", "-")
		for _, b := range r.backends {
			name, resolved := p.resolve(b, t.backends)
			b.Name, b.Unresolved = name, !resolved
			b.Group, b.Kind, b.Namespace, b.Port = "", "", "", 0
		}
		*r.filters = slices.DeleteFunc(*r.filters, func(f *pb.RouteFilter) bool {
			m := f.GetRequestMirror()
			if m == nil {
				return false
			}
			name, resolved := p.resolve(m.GetBackendRef(), t.backends)
			m.BackendRef = &pb.RouteMirrorBackend{Name: name}
			return !resolved
		})
	}
	var hosts []string
	if !slices.Contains(t.hosts, "") {
		hosts = slices.Compact(slices.Sorted(slices.Values(t.hosts)))
	}
	switch spec := spec.(type) {
	case *pb.HTTPRouteSpec:
		spec.ParentRefs, spec.Hostnames, spec.DedicatedGateway = []*pb.RouteParent{t.parent}, hosts, t.dedicated
	case *pb.GRPCRouteSpec:
		spec.ParentRefs, spec.Hostnames, spec.DedicatedGateway = []*pb.RouteParent{t.parent}, hosts, t.dedicated
	}
	return spec
}

// resolve returns the service for a back end, or records why there is none.
func (p *RoutePlan) resolve(b backendRef, u use) (name string, resolved bool) {
	name, failure := p.findService(b, u)
	p.unresolved = cmp.Or(p.unresolved, failure)
	return name, failure == nil
}

// findService checks the grant first, so that a route does not learn which Services another namespace has.
func (p *RoutePlan) findService(b backendRef, u use) (string, *problem) {
	r, kind, name := p.route, kindOf(b), p.route.nameOfBackend(b)
	s := p.cluster.Service(name)
	switch {
	case kind != ServiceKind && kind != CustomServiceKind:
		return "", problemf(v1.RouteReasonInvalidKind, "The back end %s is not a Service.", name.Name)
	case !Permits(p.cluster, r.Kind, r.Namespace, kind, name):
		return "", problemf(v1.RouteReasonRefNotPermitted, "No ReferenceGrant lets a %s of namespace %s use the Service %s.", r.Kind, r.Namespace, name)
	case kind == CustomServiceKind && p.created[name]:
		return name.Name, nil
	case kind == CustomServiceKind || s == nil:
		return "", problemf(v1.RouteReasonBackendNotFound, "There is no %s %s.", kind, name)
	case s.Spec.Type == corev1.ServiceTypeExternalName:
		return "", problemf(v1.RouteReasonInvalidKind, "The Service %s has the type ExternalName.", name)
	}
	ports := tcpPorts(s)
	i := slices.IndexFunc(ports, func(port corev1.ServicePort) bool { return port.Port == b.GetPort() })
	if i < 0 {
		return "", problemf(v1.RouteReasonBackendNotFound, "The Service %s has no TCP port %d.", name, b.GetPort())
	}
	port, isHTTP := portFor(r.Kind, ports[i])
	if !isHTTP {
		return "", problemf(v1.RouteReasonUnsupportedProtocol, "Port %d of the Service %s has the appProtocol %s.", b.GetPort(), name, *ports[i].AppProtocol)
	}
	return p.use(derive(p.cluster.Source(), s, u, []*pb.ServicePort{port})), nil
}

// StillAttaches reports whether a route from an earlier plan has a parent that allows it, and its host names. While the
// Kubernetes route is invalid, the earlier one may serve only if that is so.
func (p *RoutePlan) StillAttaches(earlier *pb.Resource) bool {
	t := p.targets[earlier.GetName()]
	if t == nil {
		return false
	}
	_, spec := apikind.SpecOf(earlier)
	hosts := spec.(workloadpb.RouteSpec).GetHostnames()
	if len(hosts) == 0 {
		hosts = []string{""}
	}
	return !slices.ContainsFunc(hosts, func(host string) bool {
		return !slices.ContainsFunc(t.allowed, func(allowed string) bool { return covers(allowed, host) })
	})
}

// Status returns the route's status. It keeps the entries and conditions of other controllers.
func (p *RoutePlan) Status() v1.RouteStatus {
	old := p.route.Status.DeepCopy().Parents
	status := v1.RouteStatus{Parents: []v1.RouteParentStatus{}}
	results := slices.Clone(p.parents)
	add := func(s v1.RouteParentStatus, result parentResult) {
		if result.refusal == nil && p.Invalid != nil {
			result.refusal = problemf(v1.RouteReasonUnsupportedValue, "%v. Its last valid rules, if any, keep serving.", p.Invalid)
		}
		setCondition(&s.Conditions, v1.RouteConditionAccepted, p.route.Generation, result.refusal)
		setCondition(&s.Conditions, v1.RouteConditionResolvedRefs, p.route.Generation, p.unresolved)
		status.Parents = append(status.Parents, s)
	}
	for _, s := range old { // the order stays, or two controllers would take turns in changing it
		i := slices.IndexFunc(results, func(r parentResult) bool { return reflect.DeepEqual(r.ref, s.ParentRef) })
		if s.ControllerName != ControllerName {
			status.Parents = append(status.Parents, s)
		} else if i >= 0 {
			add(s, results[i])
			results = slices.Delete(results, i, i+1)
		}
	}
	for _, result := range results {
		add(v1.RouteParentStatus{ParentRef: result.ref, ControllerName: ControllerName}, result)
	}
	return status
}
