package service

import (
	"cmp"
	"fmt"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/autoscale"
	"github.com/fairlead-platform/fairlead/internal/schema/naming"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
	"github.com/fairlead-platform/fairlead/view"
)

// Defaults and limits of [Autoscaling].
const (
	DefaultMaxInstances  = 100 // used by the CLI and manifests if only other settings are given
	DefaultTargetPercent = 70  // of the template's concurrency limit
	DefaultTargetBacklog = 10
	DefaultIdleTimeout   = 5 * time.Minute
	minIdleTimeout       = time.Second
	maxTargetBacklog     = 1_000_000
	maxTargetRPS         = 1_000_000
	maxTargetCPUPercent  = 10_000 // an instance may use many times its request
)

// Autoscaling lets the instance count follow demand. The zero value means that the count is fixed at
// Desired.Instances.
type Autoscaling struct {
	// Min and Max bound the instance count. A service with Min zero sleeps when it is idle.
	Min int `json:"min,omitempty"`
	Max int `json:"max,omitempty"`
	// TargetConcurrency is the number of concurrent requests per instance that a service aims for.
	// Zero means [DefaultTargetPercent] of the concurrency limit.
	TargetConcurrency int `json:"targetConcurrency,omitempty"`
	// TargetRPS, if set, makes a service aim for that many requests a second per instance instead.
	TargetRPS int `json:"targetRPS,omitempty"`
	// TargetCPUPercent, if set, makes it aim for that use of CPU instead; see [Autoscaling.TargetMilliCPU].
	TargetCPUPercent int `json:"targetCPUPercent,omitempty"`
	// TargetBacklog is the number of unfinished tasks per instance that a worker pool aims for. Zero
	// means [DefaultTargetBacklog].
	TargetBacklog int `json:"targetBacklog,omitempty"`
	// IdleTimeout is how long the last instance keeps running without demand if Min is zero. Zero
	// means [DefaultIdleTimeout].
	IdleTimeout time.Duration `json:"idleTimeout,omitempty"`
}

// Enabled reports whether the instance count follows demand.
func (a Autoscaling) Enabled() bool { return a != Autoscaling{} }

// ScalesToZero reports whether the last instance stops when there is no demand.
func (a Autoscaling) ScalesToZero() bool { return a.Enabled() && a.Min == 0 }

// EffectiveIdleTimeout returns IdleTimeout or its default.
func (a Autoscaling) EffectiveIdleTimeout() time.Duration {
	return cmp.Or(a.IdleTimeout, DefaultIdleTimeout)
}

// EffectiveTargetBacklog returns TargetBacklog or its default.
func (a Autoscaling) EffectiveTargetBacklog() int {
	return cmp.Or(a.TargetBacklog, DefaultTargetBacklog)
}

// EffectiveTargetConcurrency returns the target for instances of t. It never exceeds their
// concurrency limit.
func (a Autoscaling) EffectiveTargetConcurrency(t workload.Template) int {
	limit := t.MaxConcurrency()
	return min(cmp.Or(a.TargetConcurrency, max(limit*DefaultTargetPercent/100, 1)), limit)
}

// TargetMilliCPU returns TargetCPUPercent of the CPU that an instance of t requests, or else of its limit, or else of one core.
func (a Autoscaling) TargetMilliCPU(t workload.Template) float64 {
	return float64(cmp.Or(t.Reserved().MilliCPU, t.Resources.MilliCPU, 1000)*int64(a.TargetCPUPercent)) / 100
}

// target returns what instances of t scale by, and how much of that each should have.
func (a Autoscaling) target(t workload.Template) (autoscale.Metric, float64) {
	switch {
	case !t.HasPort():
		return autoscale.Backlog, float64(a.EffectiveTargetBacklog())
	case a.TargetRPS != 0:
		return autoscale.RequestRate, float64(a.TargetRPS)
	case a.TargetCPUPercent != 0:
		return autoscale.CPU, a.TargetMilliCPU(t)
	}
	return autoscale.Concurrency, float64(a.EffectiveTargetConcurrency(t))
}

// String returns the range, as in "0-20".
func (a Autoscaling) String() string { return fmt.Sprintf("%d-%d", a.Min, a.Max) }

func (a Autoscaling) validate(t workload.Template) error {
	switch {
	case !a.Enabled():
		return nil
	case a.Max < 1 || a.Max > MaxInstances:
		return naming.Invalidf("", "invalid maximum instance count %d: must be between 1 and %d", a.Max, MaxInstances)
	case a.Min < 0 || a.Min > a.Max:
		return naming.Invalidf("set --min-instances and --max-instances together",
			"invalid minimum instance count %d: must be between 0 and the maximum, %d", a.Min, a.Max)
	case a.TargetConcurrency < 0 || a.TargetConcurrency > workload.ConcurrencyLimit:
		return naming.Invalidf("", "invalid target concurrency %d: must be between 1 and %d", a.TargetConcurrency, workload.ConcurrencyLimit)
	case a.TargetBacklog < 0 || a.TargetBacklog > maxTargetBacklog:
		return naming.Invalidf("", "invalid target backlog %d: must be between 1 and %d", a.TargetBacklog, maxTargetBacklog)
	case a.IdleTimeout != 0 && (a.IdleTimeout < minIdleTimeout || a.IdleTimeout > workload.MaxDuration):
		return naming.Invalidf("", "invalid idle timeout %s: must be between %s and %s", a.IdleTimeout, minIdleTimeout, workload.MaxDuration)
	case a.Min == 0 && (t.OnlyTunnel() || len(t.FurtherPorts) > 0):
		return naming.Invalidf("set --min-instances to at least 1", "only calls to a main port wake a service, so this one cannot scale to zero")
	case t.HasPort() && a.TargetBacklog != 0:
		return naming.Invalidf("use --target-concurrency", "a service scales by its requests, so it cannot have a target backlog")
	case !t.HasPort() && a.TargetConcurrency != 0:
		return naming.Invalidf("use --target-backlog", "a pool receives no requests, so it cannot have a target concurrency")
	case !t.HasPort() && t.Queue == "":
		return naming.Invalidf("deploy it with --queue, or give it a fixed count", "a pool without a queue has no backlog to scale by")
	}
	return a.validateMetric(t)
}

func (a Autoscaling) validateMetric(t workload.Template) error {
	switch {
	case a.TargetRPS == 0 && a.TargetCPUPercent == 0:
		return nil
	case a.TargetRPS < 0 || a.TargetRPS > maxTargetRPS:
		return naming.Invalidf("", "invalid target request rate %d: must be between 1 and %d", a.TargetRPS, maxTargetRPS)
	case a.TargetCPUPercent < 0 || a.TargetCPUPercent > maxTargetCPUPercent:
		return naming.Invalidf("", "invalid target CPU %d: must be between 1 and %d percent", a.TargetCPUPercent, maxTargetCPUPercent)
	case !t.HasPort():
		return naming.Invalidf("use --target-backlog", "a pool scales by its queue, so it cannot have a target request rate or CPU")
	case a.TargetConcurrency != 0, a.TargetRPS != 0 && a.TargetCPUPercent != 0:
		return naming.Invalidf("give one of --target-concurrency, --target-rps and --target-cpu", "a service scales by only one metric")
	case a.TargetRPS != 0 && t.EffectiveProtocol() == view.TCP:
		return naming.Invalidf("use --target-concurrency or --target-cpu", "a tcp service has no requests, so it cannot have a target request rate")
	}
	return nil
}

// Autoscale returns the next generation of d, in which the instance count follows demand.
func (d Desired) Autoscale(a Autoscaling, author Author) (Desired, error) {
	return d.withScaling(max(a.Min, 1), a, author)
}

// withScaling returns the next generation of d with the given count and autoscaling settings. They
// apply at once, even while a deploy is pending.
func (d Desired) withScaling(instances int, a Autoscaling, author Author) (Desired, error) {
	next := d.Next(ChangeScale, author)
	next.resize(instances, a)
	if d.PreviousSettings != nil {
		before := *d.PreviousSettings
		before.Instances, before.Autoscaling = instances, a
		next.PreviousSettings = &before
	}
	return next, next.Validate()
}

// applyScaling applies the instance count or the autoscaling settings of e, if it has either.
func (d *Desired) applyScaling(e DeployEdit) error {
	switch {
	case (e.Instances != 0 || e.ZeroInstances) && e.Autoscaling.Enabled():
		return ErrCountAndAutoscaling
	case e.Instances != 0 || e.ZeroInstances:
		d.resize(e.Instances, Autoscaling{})
	case e.Autoscaling.Enabled():
		d.Instances, d.Autoscaling = max(e.Autoscaling.Min, 1), e.Autoscaling
	}
	return nil
}

// ErrCountAndAutoscaling rejects a request that has both a fixed count and autoscaling settings.
var ErrCountAndAutoscaling = naming.Invalidf("give either a count, or a range with --min-instances and --max-instances",
	"a fixed instance count cannot be combined with autoscaling settings")
