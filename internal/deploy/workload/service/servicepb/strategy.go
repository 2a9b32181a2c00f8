package servicepb

import (
	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/deploy/workload/service"
	"github.com/fairlead-platform/fairlead/internal/model/wire"
)

// StrategyProto converts a rollout strategy to its protobuf form. It returns nil for the zero value.
func StrategyProto(s service.Strategy) *pb.RolloutStrategy {
	percents := func(list []int) (out []int32) {
		for _, p := range list {
			out = append(out, wire.ClampInt32(p))
		}
		return out
	}
	return omitEmpty(&pb.RolloutStrategy{
		Canary: percents(s.Canary), PauseAt: percents(s.PauseAt),
		StepDuration: wire.DurationProto(s.StepDuration), StepTimeout: wire.DurationProto(s.StepTimeout),
		MinRequests: wire.ClampInt32(s.MinRequests), OnInconclusive: string(s.OnInconclusive),
		SlowStart: s.SlowStart, MaxSurge: string(s.MaxSurge), AutoRollback: s.AutoRollback, Immediate: s.Immediate,
		RollbackOnLatency: s.RollbackOnLatency, WarmUp: wire.DurationProto(s.WarmUp),
	})
}

// StrategyFromProto converts a rollout strategy from its protobuf form. A nil message yields the zero
// value.
func StrategyFromProto(p *pb.RolloutStrategy) service.Strategy {
	if p == nil {
		return service.Strategy{}
	}
	percents := func(list []int32) (out []int) {
		for _, p := range list {
			out = append(out, int(p))
		}
		return out
	}
	return service.Strategy{
		Canary: percents(p.GetCanary()), PauseAt: percents(p.GetPauseAt()),
		StepDuration: p.GetStepDuration().AsDuration(), StepTimeout: p.GetStepTimeout().AsDuration(),
		MinRequests: int(p.GetMinRequests()), OnInconclusive: service.InconclusivePolicy(p.GetOnInconclusive()),
		SlowStart: p.GetSlowStart(), MaxSurge: service.Surge(p.GetMaxSurge()), AutoRollback: p.AutoRollback,
		Immediate: p.GetImmediate(), RollbackOnLatency: p.RollbackOnLatency, WarmUp: p.GetWarmUp().AsDuration(),
	}
}
