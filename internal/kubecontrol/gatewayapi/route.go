package gatewayapi

import (
	"cmp"
	"encoding/json"
	"strings"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/types"
	v1 "sigs.k8s.io/gateway-api/apis/v1"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/deploy/manifest"
	"github.com/fairlead-platform/fairlead/internal/deploy/workloadpb"
	"github.com/fairlead-platform/fairlead/internal/schema/apikind"
)

// Route is an HTTPRoute or a GRPCRoute.
type Route struct {
	metav1.ObjectMeta
	Kind       string
	ParentRefs []v1.ParentReference
	Hostnames  []string
	Status     v1.RouteStatus

	rules   workloadpb.RouteSpec // has only the rules, which still name Kubernetes Services
	invalid error                // why they could not be read
}

// ParseRoute reads a route's JSON. Rules that Fairlead cannot read are reported in its status, and not as an error.
func ParseRoute(kind string, text []byte) (*Route, error) {
	var doc struct {
		Metadata metav1.ObjectMeta
		Spec     struct {
			ParentRefs []v1.ParentReference
			Hostnames  []string
			Rules      json.RawMessage
		}
		Status v1.RouteStatus
	}
	if err := json.Unmarshal(text, &doc); err != nil {
		return nil, err
	}
	r := &Route{ObjectMeta: doc.Metadata, Kind: kind, ParentRefs: doc.Spec.ParentRefs, Hostnames: doc.Spec.Hostnames, Status: doc.Status}
	r.rules = apikind.Lookup(kind).NewSpec().(workloadpb.RouteSpec)
	if len(doc.Spec.Rules) > 0 {
		r.invalid = manifest.ParseMessage("", []byte(`{"rules": `+string(doc.Spec.Rules)+`}`), r.rules)
	}
	return r, nil
}

// parentKind is what a reference to a parent names.
type parentKind uint8

const (
	otherParent parentKind = iota
	gatewayParent
	serviceParent
)

func (r *Route) parentOf(ref v1.ParentReference) (parentKind, types.NamespacedName) {
	name := types.NamespacedName{Namespace: valueOr(ref.Namespace, r.Namespace), Name: string(ref.Name)}
	switch valueOr(ref.Group, v1.GroupName) + "/" + valueOr(ref.Kind, "Gateway") {
	case v1.GroupName + "/Gateway":
		return gatewayParent, name
	case "/Service", "core/Service":
		return serviceParent, name
	}
	return otherParent, name
}

func (r *Route) parents(kind parentKind) (names []types.NamespacedName) {
	for _, ref := range r.ParentRefs {
		if k, name := r.parentOf(ref); k == kind {
			names = append(names, name)
		}
	}
	return names
}

// Gateways returns the Gateways that the route names.
func (r *Route) Gateways() []types.NamespacedName { return r.parents(gatewayParent) }

// Services returns the names of the route's parent Services, back ends and mirrors.
func (r *Route) Services() []types.NamespacedName {
	names := r.parents(serviceParent)
	for _, b := range backendRefsOf(r.rules) {
		names = append(names, r.nameOfBackend(b))
	}
	return names
}

// CustomServices returns the back ends that are Fairlead's custom resources.
func (r *Route) CustomServices() (names []types.NamespacedName) {
	for _, b := range backendRefsOf(r.rules) {
		if kindOf(b) == CustomServiceKind {
			names = append(names, r.nameOfBackend(b))
		}
	}
	return names
}

func backendRefsOf(spec workloadpb.RouteSpec) (refs []backendRef) {
	for _, rule := range rulesOf(spec) {
		for _, b := range rule.backends {
			refs = append(refs, b)
		}
		for _, f := range *rule.filters {
			if m := f.GetRequestMirror(); m != nil {
				refs = append(refs, m.GetBackendRef())
			}
		}
	}
	return refs
}

func kindOf(b backendRef) schema.GroupKind {
	return schema.GroupKind{Group: b.GetGroup(), Kind: cmp.Or(b.GetKind(), "Service")}
}

// backendRef is a back end or a mirror.
type backendRef interface {
	GetGroup() string
	GetKind() string
	GetNamespace() string
	GetName() string
	GetPort() int32
}

func (r *Route) nameOfBackend(b backendRef) types.NamespacedName {
	return types.NamespacedName{Namespace: cmp.Or(b.GetNamespace(), r.Namespace), Name: b.GetName()}
}

// rule gives access to the fields that both kinds of rules have.
type rule struct {
	name     *string
	filters  *[]*pb.RouteFilter
	backends []*pb.RouteBackend
}

func rulesOf(spec workloadpb.RouteSpec) (all []rule) {
	switch spec := spec.(type) {
	case *pb.HTTPRouteSpec:
		for _, r := range spec.GetRules() {
			all = append(all, rule{&r.Name, &r.Filters, r.GetBackendRefs()})
		}
	case *pb.GRPCRouteSpec:
		for _, r := range spec.GetRules() {
			all = append(all, rule{&r.Name, &r.Filters, r.GetBackendRefs()})
		}
	}
	return all
}

// BackendsOf returns the services that the rules of one of Fairlead's routes lead to.
func BackendsOf(route *pb.Resource) (names []string) {
	_, spec := apikind.SpecOf(route)
	for _, b := range backendRefsOf(spec.(workloadpb.RouteSpec)) {
		if b.GetName() != "" { // otherwise it is unresolved
			names = append(names, b.GetName())
		}
	}
	return names
}

// ServicesOf is like [BackendsOf], but includes the parents.
func ServicesOf(route *pb.Resource) []string {
	names := BackendsOf(route)
	_, spec := apikind.SpecOf(route)
	for _, p := range spec.(workloadpb.RouteSpec).GetParentRefs() {
		if p.GetKind() == "Service" {
			names = append(names, p.GetName())
		}
	}
	return names
}

// RoutePrefix returns the beginning of the names of the routes that a Kubernetes route becomes.
func RoutePrefix(source string, route types.NamespacedName) string {
	const maxLabel = 63
	return strings.Join([]string{source, route.Namespace, label(route.Name, maxLabel, route.Name), ""}, ".")
}
