// Package workloadpb converts the settings of services, jobs and routes to and from protobuf messages.
package workloadpb

import (
	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/wire"
)

// AutoscalingProto converts autoscaling settings to their protobuf form. It returns nil for a fixed count.
func AutoscalingProto(a service.Autoscaling) *pb.Autoscaling {
	return wire.OmitEmpty(&pb.Autoscaling{
		MinInstances: wire.ClampInt32(a.Min), MaxInstances: wire.ClampInt32(a.Max),
		TargetConcurrency: wire.ClampInt32(a.TargetConcurrency), TargetBacklog: wire.ClampInt32(a.TargetBacklog),
		TargetRps: wire.ClampInt32(a.TargetRPS), TargetCpuPercent: wire.ClampInt32(a.TargetCPUPercent),
		IdleTimeout: wire.DurationProto(a.IdleTimeout),
	})
}

// AutoscalingFromProto converts autoscaling settings from their protobuf form. A nil message yields
// the zero value.
func AutoscalingFromProto(p *pb.Autoscaling) service.Autoscaling {
	return service.Autoscaling{
		Min: int(p.GetMinInstances()), Max: int(p.GetMaxInstances()),
		TargetConcurrency: int(p.GetTargetConcurrency()), TargetBacklog: int(p.GetTargetBacklog()),
		TargetRPS: int(p.GetTargetRps()), TargetCPUPercent: int(p.GetTargetCpuPercent()),
		IdleTimeout: p.GetIdleTimeout().AsDuration(),
	}
}

// StrategyProto converts a rollout strategy to its protobuf form. It returns nil for the zero value.
func StrategyProto(s service.Strategy) *pb.RolloutStrategy {
	return wire.OmitEmpty(&pb.RolloutStrategy{
		Canary: wire.MapSlice(s.Canary, wire.ClampInt32), PauseAt: wire.MapSlice(s.PauseAt, wire.ClampInt32),
		StepDuration: wire.DurationProto(s.StepDuration), StepTimeout: wire.DurationProto(s.StepTimeout),
		MinRequests: wire.ClampInt32(s.MinRequests), OnInconclusive: string(s.OnInconclusive),
		SlowStart: s.SlowStart, MaxSurge: string(s.MaxSurge), AutoRollback: s.AutoRollback, Immediate: s.Immediate,
		RollbackOnLatency: s.RollbackOnLatency, WarmUp: wire.DurationProto(s.WarmUp), Gates: s.Gates,
	})
}

// StrategyFromProto converts a rollout strategy from its protobuf form. A nil message yields the zero
// value.
func StrategyFromProto(p *pb.RolloutStrategy) service.Strategy {
	if p == nil {
		return service.Strategy{}
	}
	percents := func(list []int32) []int { return wire.MapSlice(list, func(p int32) int { return int(p) }) }
	return service.Strategy{
		Canary: percents(p.GetCanary()), PauseAt: percents(p.GetPauseAt()),
		StepDuration: p.GetStepDuration().AsDuration(), StepTimeout: p.GetStepTimeout().AsDuration(),
		MinRequests: int(p.GetMinRequests()), OnInconclusive: service.InconclusivePolicy(p.GetOnInconclusive()),
		SlowStart: p.GetSlowStart(), MaxSurge: service.Surge(p.GetMaxSurge()), AutoRollback: p.AutoRollback,
		Immediate: p.GetImmediate(), RollbackOnLatency: p.RollbackOnLatency, WarmUp: p.GetWarmUp().AsDuration(), Gates: p.GetGates(),
	}
}
