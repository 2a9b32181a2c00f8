package sourcelist

import (
	"encoding/json"
	"slices"
	"strings"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/schema/policy"
	"github.com/fairlead-platform/fairlead/internal/schema/wire"
	"github.com/fairlead-platform/fairlead/view"
)

// FromProto converts the endpoints or sources in spec. A source that has only a name has no type yet.
func FromProto(spec *pb.ServiceSettings) (s policy.Sources) {
	endpoints := func(list []*pb.StaticEndpoint) []policy.Endpoint {
		return wire.MapSlice(list, func(e *pb.StaticEndpoint) policy.Endpoint {
			return policy.Endpoint{Address: e.GetAddress(), Zone: e.GetZone()}
		})
	}
	if len(spec.GetEndpoints()) > 0 {
		s.List = []policy.Source{{Type: policy.StaticSource, Endpoints: endpoints(spec.GetEndpoints())}}
	}
	for _, m := range spec.GetSources() {
		x := policy.Source{Name: m.GetName(), Weight: int(m.GetWeight()), Tag: m.GetTag(), Ports: m.GetPorts()}
		switch k := m.GetKubernetes(); {
		case m.GetStatic() != nil:
			x.Type, x.Endpoints = policy.StaticSource, endpoints(m.GetStatic().GetEndpoints())
		case k != nil:
			x.Type, x.Orchestrator = policy.KubernetesSource, k.GetSource()
			x.Namespace, x.Service, x.Port, x.Labels = k.GetNamespace(), k.GetService(), k.GetPort(), k.GetLabels()
		case m.GetAws() != nil:
			x.Type, x.Orchestrator, x.Revision = policy.AWSSource, m.GetAws().GetSource(), m.GetAws().GetRevision()
		case m.GetRegistered() != nil:
			x.Type, x.Revision, x.Agents = policy.RegisteredSource, m.GetRegistered().GetRevision(), m.GetRegistered().GetAgents()
		case m.GetDeployed() != nil:
			x.Type = policy.DeployedSource
		default:
			x.Orchestrator, x.Namespace, _ = strings.Cut(x.Name, "/")
			x.Name = strings.ReplaceAll(x.Name, "/", "-")
		}
		s.List, s.Weighted = append(s.List, x), s.Weighted || m.Weight != nil
	}
	return s
}

// SetProto is the inverse of FromProto.
func SetProto(spec *pb.ServiceSettings, s policy.Sources) {
	for _, x := range s.List {
		endpoints := wire.MapSlice(x.Endpoints, func(e policy.Endpoint) *pb.StaticEndpoint {
			return &pb.StaticEndpoint{Address: e.Address, Zone: e.Zone}
		})
		if s.OnlyEndpoints() {
			spec.Endpoints = endpoints
			return
		}
		m := &pb.ServiceSource{Name: x.Name, Tag: x.Tag, Ports: x.Ports}
		if s.Weighted {
			m.Weight = new(wire.ClampInt32(x.Weight))
		}
		switch x.Type {
		case policy.StaticSource:
			m.Type = &pb.ServiceSource_Static{Static: &pb.StaticInstances{Endpoints: endpoints}}
		case policy.KubernetesSource:
			m.Type = &pb.ServiceSource_Kubernetes{Kubernetes: &pb.KubernetesInstances{
				Source: x.Orchestrator, Namespace: x.Namespace, Service: x.Service, Port: x.Port, Labels: x.Labels,
			}}
		case policy.AWSSource:
			m.Type = &pb.ServiceSource_Aws{Aws: &pb.AWSInstances{Source: x.Orchestrator, Revision: x.Revision}}
		case policy.RegisteredSource:
			m.Type = &pb.ServiceSource_Registered{Registered: &pb.RegisteredInstances{Revision: x.Revision, Agents: x.Agents}}
		case policy.DeployedSource:
			m.Type = &pb.ServiceSource_Deployed{Deployed: &pb.DeployedInstances{}}
		}
		spec.Sources = append(spec.Sources, m)
	}
}

// PortsOf converts the ports in spec.
func PortsOf(spec *pb.ServiceSettings) []view.Port {
	return wire.MapSlice(spec.GetPorts(), func(p *pb.ServicePort) view.Port {
		return view.Port{Name: p.GetName(), Number: int(p.GetPort()), Protocol: view.Protocol(p.GetProtocol())}
	})
}

// SameSelections reports whether either the orchestrated or the static sources of two specs select the same
// instances, whatever their names, weights and tags.
func SameSelections(a, b *pb.ServiceSettings, orchestrated bool) bool {
	selections := func(spec *pb.ServiceSettings) (out []string) {
		for _, x := range FromProto(spec).List {
			if orchestrated && x.Orchestrator != "" || !orchestrated && x.Type == policy.StaticSource {
				x.Name, x.Type, x.Weight, x.Tag = "", "", 0, ""
				text, _ := json.Marshal(x) // cannot fail for this type
				out = append(out, string(text))
			}
		}
		return slices.Sorted(slices.Values(out))
	}
	return slices.Equal(selections(a), selections(b))
}
