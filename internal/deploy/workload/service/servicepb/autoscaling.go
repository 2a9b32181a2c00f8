package servicepb

import (
	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/deploy/workload/service"
	"github.com/fairlead-platform/fairlead/internal/model/wire"
)

// AutoscalingProto converts autoscaling settings to their protobuf form. It returns nil for a fixed count.
func AutoscalingProto(a service.Autoscaling) *pb.Autoscaling {
	return omitEmpty(&pb.Autoscaling{
		MinInstances: wire.ClampInt32(a.Min), MaxInstances: wire.ClampInt32(a.Max),
		TargetConcurrency: wire.ClampInt32(a.TargetConcurrency), TargetBacklog: wire.ClampInt32(a.TargetBacklog),
		IdleTimeout: wire.DurationProto(a.IdleTimeout),
	})
}

// AutoscalingFromProto converts autoscaling settings from their protobuf form. A nil message yields
// the zero value.
func AutoscalingFromProto(p *pb.Autoscaling) service.Autoscaling {
	return service.Autoscaling{
		Min: int(p.GetMinInstances()), Max: int(p.GetMaxInstances()),
		TargetConcurrency: int(p.GetTargetConcurrency()), TargetBacklog: int(p.GetTargetBacklog()),
		IdleTimeout: p.GetIdleTimeout().AsDuration(),
	}
}
