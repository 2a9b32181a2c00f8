package preview

import (
	"google.golang.org/protobuf/proto"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
)

// Settings returns the part of a service's settings that a preview may have. The rest, such as TCP ports, aliases,
// sources and failover, would take the live service's traffic, or lead to its instances.
func Settings(live *pb.ServiceSettings) *pb.ServiceSettings {
	s := &pb.ServiceSettings{
		Health: live.GetHealth(), Policy: proto.CloneOf(live.GetPolicy()), DisruptionBudget: live.GetDisruptionBudget(), Paths: live.GetPaths(),
	}
	if s.Policy != nil {
		s.Policy.Failover = nil
	}
	if live.GetExposure().GetClusterLocal() {
		s.Exposure = &pb.Exposure{ClusterLocal: true}
	}
	return s
}
