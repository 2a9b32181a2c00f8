package gatewayapi

import (
	"cmp"
	"fmt"
	"strconv"
	"strings"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/utils/ptr"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/schema/apikind"
	"github.com/fairlead-platform/fairlead/internal/schema/kubeowner"
	"github.com/fairlead-platform/fairlead/internal/schema/naming"
)

// ServicesResource is the resource of the owners of all [DerivedService]s.
const ServicesResource = "services"

// DerivedService is a service of Fairlead that stands for a Kubernetes Service in one use. Each use has its own, so that
// its settings do not depend on the other routes: gateways cannot reach a Service that only callers' routes name.
type DerivedService struct {
	Owner    kubeowner.Object
	Resource *pb.Resource
}

// use is how a route refers to a Service.
type use string

const (
	gatewayBackend use = "gateway"
	meshBackend    use = "mesh"
	meshParent     use = "parent"
)

func derive(source string, s *corev1.Service, u use, ports []*pb.ServicePort) DerivedService {
	owner := kubeowner.Object{Source: source, Namespace: s.Namespace, Resource: ServicesResource, Name: s.Name, Part: string(u)}
	first := ports[0]
	settings := &pb.ServiceSettings{Ports: ports, Sources: []*pb.ServiceSource{{
		Name: "pods",
		Type: &pb.ServiceSource_Kubernetes{Kubernetes: &pb.KubernetesInstances{
			Source: source, Namespace: s.Namespace, Service: s.Name, Port: strconv.Itoa(int(first.GetPort())),
		}},
	}}}
	switch u {
	case meshParent:
		settings.Aliases = []string{naming.MeshAlias(source, s.Namespace, s.Name)}
	case gatewayBackend:
		settings.Exposure = &pb.Exposure{}
		fallthrough
	case meshBackend:
		owner.Part = fmt.Sprintf("%s-%d-%s", u, first.GetPort(), first.GetProtocol())
	}
	return DerivedService{owner, apikind.New(label(s.Name+"-"+s.Namespace, naming.MaxServiceName, owner.Set()), settings)}
}

func tcpPorts(s *corev1.Service) (ports []corev1.ServicePort) {
	for _, p := range s.Spec.Ports {
		if cmp.Or(p.Protocol, corev1.ProtocolTCP) == corev1.ProtocolTCP {
			ports = append(ports, p)
		}
	}
	return ports
}

// portFor returns a port as a route of some kind uses it, or false if it declares a protocol that routes cannot carry.
func portFor(kind string, p corev1.ServicePort) (*pb.ServicePort, bool) {
	out := &pb.ServicePort{Name: fmt.Sprint("port-", p.Port), Port: p.Port, Protocol: "http"}
	switch strings.ToLower(ptr.Deref(p.AppProtocol, "")) {
	case "", "http", "kubernetes.io/ws":
	case "kubernetes.io/h2c", "h2c", "http2":
		out.Protocol = "http2"
	case "grpc":
		out.Protocol = "grpc"
	default:
		return out, false
	}
	if kind == GRPCRoute {
		out.Protocol = "grpc"
	}
	return out, true
}

// deriveParent returns the service that takes a Service's calls. Routes apply to its first port, and calls to the others
// pass as TCP. Its protocol does not depend on the route, because both kinds may attach to it.
func deriveParent(source string, s *corev1.Service) (DerivedService, bool) {
	ports := tcpPorts(s)
	first, isHTTP := portFor(HTTPRoute, ports[0])
	all := []*pb.ServicePort{first}
	for _, p := range ports[1:] {
		all = append(all, &pb.ServicePort{Name: fmt.Sprint("port-", p.Port), Port: p.Port, Protocol: "tcp"})
	}
	return derive(source, s, meshParent, all), isHTTP
}
