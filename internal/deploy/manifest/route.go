package manifest

import (
	"reflect"
	"strings"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/deploy/workloadpb"
	"github.com/fairlead-platform/fairlead/internal/schema/apikind"
)

const gatewayAPIVersion = workloadpb.GatewayAPIGroup + "/v1"

// routeDocument is an HTTPRoute or GRPCRoute.
type routeDocument[S workloadpb.RouteSpec] struct {
	APIVersion string    `yaml:"apiVersion" required:"true" enum:"gateway.networking.k8s.io/v1 gateway.networking.k8s.io/v1beta1"`
	Kind       string    `yaml:"kind" required:"true"`
	Metadata   routeMeta `yaml:"metadata"`
	Spec       S         `yaml:"spec" required:"true"`
}

func (routeDocument[S]) foreign() foreignFields { return foreignFields{descriptive: "status"} }

type routeMeta struct {
	resourceMeta
	UID         string            `yaml:"uid" doc:"Marks an object that was read from Kubernetes, whose resourceVersion is ignored."`
	Annotations map[string]string `yaml:"annotations" doc:"Ignored, but those that restrict access are refused."`
}

func (routeMeta) foreign() foreignFields {
	return foreignFields{
		descriptive: "creationTimestamp generation labels managedFields selfLink",
		ignored:     "finalizers generateName namespace ownerReferences",
	}
}

// routeType returns the format type of a kind of Gateway API, or nil for any other kind.
func routeType(k *apikind.Kind) reflect.Type {
	switch k.NewSpec().(type) {
	case *pb.HTTPRouteSpec:
		return reflect.TypeFor[routeDocument[*pb.HTTPRouteSpec]]()
	case *pb.GRPCRouteSpec:
		return reflect.TypeFor[routeDocument[*pb.GRPCRouteSpec]]()
	}
	return nil
}

func isGatewayAPI(apiVersion string) bool {
	return strings.HasPrefix(apiVersion, workloadpb.GatewayAPIGroup+"/")
}

func (f *File) addRoute(r *report, meta routeMeta, spec proto.Message) {
	if meta.UID != "" {
		meta.Version = ""
	}
	if f.addResource(r, meta.resourceMeta, spec); r.failed() {
		return
	}
	checkRouteAccess(r, meta, spec.(workloadpb.RouteSpec))
	for _, p := range workloadpb.CompileRoute(meta.Name, spec.(workloadpb.RouteSpec)).Problems {
		r.add(Invalid, p.Path, "%s", p.Message)
	}
}

// foreignRouteFields has the fields of Gateway API that Fairlead lacks, by message.
var foreignRouteFields = map[protoreflect.Name]foreignFields{
	"HTTPRouteSpec":           {unsupported: "useDefaultGateways"},
	"GRPCRouteSpec":           {unsupported: "useDefaultGateways"},
	"RouteSessionPersistence": {unsupported: "idleTimeout"},
	// The filter's type is refused, with advice.
	"RouteFilter": {descriptive: "cors extensionRef externalAuth"},
}
