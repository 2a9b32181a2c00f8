package cli

import (
	"cmp"
	"time"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/deploy/workloadpb"
)

// autoscalingFlags turn autoscaling on or change its settings. Omitted flags keep their values.
type autoscalingFlags struct {
	MinInstances      *int `placeholder:"N" help:"Scale with demand, down to N instances. With 0, an idle service sleeps until its next request. Default: 0."`
	MaxInstances      *int `placeholder:"N" help:"Scale with demand, up to N instances. Default: 100."`
	TargetConcurrency *int `placeholder:"N" help:"Concurrent requests per instance that autoscaling aims for. Default: 70% of --concurrency."`
	TargetRPS         *int `name:"target-rps" placeholder:"N" help:"Scale by request rate instead, to N requests a second per instance."`
	TargetCPU         *int `name:"target-cpu" placeholder:"PERCENT" help:"Scale by CPU instead, to this percentage of each instance's CPU request, or else of its limit, or else of one core."`

	IdleTimeout *time.Duration `placeholder:"DURATION" help:"How long the last instance runs without demand if --min-instances is 0. Default: 5m."`

	TargetBacklog *int `placeholder:"N" help:"For a worker pool, the unfinished tasks per instance that autoscaling aims for. Default: 10."`
}

func (f autoscalingFlags) given() bool { return f != autoscalingFlags{} }

// check validates the flags locally. fixed is the instance count that was given, if any.
func (f autoscalingFlags) check(fixed *int32) error {
	switch {
	case fixed != nil && f.given():
		return service.ErrCountAndAutoscaling
	case f.MaxInstances != nil && *f.MaxInstances < 1:
		return errcode.New(errcode.Invalid, "set --max-instances to 1 or more", "invalid maximum instance count %d", *f.MaxInstances)
	case f.TargetConcurrency != nil && *f.TargetConcurrency < 1:
		return errcode.New(errcode.Invalid, "set --target-concurrency to 1 or more", "invalid target concurrency %d", *f.TargetConcurrency)
	case f.TargetRPS != nil && *f.TargetRPS < 1:
		return errcode.New(errcode.Invalid, "set --target-rps to 1 or more", "invalid target request rate %d", *f.TargetRPS)
	case f.TargetCPU != nil && *f.TargetCPU < 1:
		return errcode.New(errcode.Invalid, "set --target-cpu to 1 or more", "invalid target CPU %d", *f.TargetCPU)
	case f.TargetBacklog != nil && *f.TargetBacklog < 1:
		return errcode.New(errcode.Invalid, "set --target-backlog to 1 or more", "invalid target backlog %d", *f.TargetBacklog)
	case f.IdleTimeout != nil && *f.IdleTimeout <= 0:
		return errcode.New(errcode.Invalid, "set --idle-timeout to 1s or more", "invalid idle timeout %s", *f.IdleTimeout)
	}
	return nil
}

// apply returns the settings of base with the flags applied, or nil if no flag was given.
func (f autoscalingFlags) apply(base *fairleadv1.Service) *fairleadv1.Autoscaling {
	if !f.given() {
		return nil
	}
	a := workloadpb.AutoscalingFromProto(base.GetAutoscaling())
	if !a.Enabled() { // the targets and the idle timeout outlast a fixed count
		a = workloadpb.AutoscalingFromProto(base.GetPreviousAutoscaling())
		a.Min, a.Max = 0, 0
	}
	setIfGiven(&a.Min, f.MinInstances)
	if a.Max == 0 {
		a.Max = max(service.DefaultMaxInstances, a.Min)
	}
	setIfGiven(&a.Max, f.MaxInstances)
	if cmp.Or(f.TargetConcurrency, f.TargetRPS, f.TargetCPU) != nil { // a target also selects the metric
		a.TargetConcurrency, a.TargetRPS, a.TargetCPUPercent = 0, 0, 0
	}
	setIfGiven(&a.TargetConcurrency, f.TargetConcurrency)
	setIfGiven(&a.TargetRPS, f.TargetRPS)
	setIfGiven(&a.TargetCPUPercent, f.TargetCPU)
	setIfGiven(&a.TargetBacklog, f.TargetBacklog)
	setIfGiven(&a.IdleTimeout, f.IdleTimeout)
	return workloadpb.AutoscalingProto(a)
}
