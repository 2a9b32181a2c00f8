package manifest

import (
	"cmp"
	"maps"
	"math"
	"strconv"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/userfile"
	"github.com/fairlead-platform/fairlead/internal/deploy/autoscale"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
)

// scalingAnnotations collects the annotations that set autoscaling. They are not stored as
// annotations, because `fairlead scale` could then contradict them.
type scalingAnnotations struct {
	paths                       []string // of those that turn autoscaling on
	settings                    service.Autoscaling
	target, utilization         float64
	targetPath, utilizationPath string
	metric                      autoscale.Metric // empty if none is named
	hpa                         bool             // the class is that of Kubernetes' own autoscaler
	manual                      bool             // Cloud Run's manual scaling mode
}

// scales returns a rule for an annotation that turns autoscaling on.
func scales(apply func(c converter, at, value string)) keyRule {
	return func(c converter, at, value string) bool {
		c.scaling.paths = append(c.scaling.paths, at)
		apply(c, at, value)
		return false
	}
}

// minScale applies a minimum. Cloud Run has one for the service and one for the revision.
func (c converter) minScale(at, value string) {
	c.scaling.settings.Min = max(c.scaling.settings.Min, c.instanceCount(at, value))
}

func (c converter) maxScale(at, value string) {
	a := &c.scaling.settings
	switch n := c.instanceCount(at, value); {
	case n == 0:
		c.add(Differs, at, "0 does not mean unlimited; the default maximum is %d", service.DefaultMaxInstances)
	case n > 0:
		a.Max = min(cmp.Or(a.Max, n), n)
	}
}

func (c converter) scalingTarget(at, value string) {
	c.scaling.target, c.scaling.targetPath = c.positiveNumber(at, value, math.MaxInt32), at
}

func (c converter) targetUtilization(at, value string) {
	c.scaling.utilization, c.scaling.utilizationPath = c.positiveNumber(at, value, 100), at
}

func (c converter) retentionPeriod(at, value string) {
	d, err := userfile.Duration(value)
	if err != nil || d < 0 {
		c.add(Invalid, at, "must be %s", describeType(durationType))
	}
	c.scaling.settings.IdleTimeout = max(d, time.Second)
}

func (c converter) scalingMetric(at, value string) bool {
	switch c.scaling.metric = autoscale.Metric(value); c.scaling.metric {
	case autoscale.Concurrency:
	case autoscale.RequestRate, autoscale.CPU:
		c.scaling.paths = append(c.scaling.paths, at)
	default:
		c.add(NoEffect, at, "has no effect: services scale only by concurrency, rps or cpu")
	}
	return false
}

func (c converter) scalingClass(at, value string) bool {
	switch value {
	case "kpa.autoscaling.knative.dev":
	case "hpa.autoscaling.knative.dev":
		c.scaling.hpa, c.scaling.paths = true, append(c.scaling.paths, at)
	default:
		c.add(NoEffect, at, "has no effect: Fairlead uses its own autoscaler")
	}
	return false
}

func (c converter) scalingMode(at, value string) bool {
	switch value {
	case "manual":
		c.scaling.manual = true
	case "automatic":
		c.scaling.paths = append(c.scaling.paths, at)
	default:
		c.add(Invalid, at, "must be automatic or manual")
	}
	return false
}

func (c converter) manualScale(at, value string) bool {
	if c.doc.Fairlead.Instances != nil {
		c.add(NoEffect, at, "has no effect: fairlead.instances overrides it")
	}
	n := c.instanceCount(at, value)
	c.out.Instances, c.out.zeroInstances = max(n, 0), n == 0
	return false
}

// instanceCount returns the number in value, or -1 if it is invalid.
func (c converter) instanceCount(at, value string) int {
	n, err := strconv.Atoi(value)
	if err != nil || n < 0 || n > service.MaxInstances {
		c.add(Invalid, at, "must be a whole number from 0 to %d", service.MaxInstances)
		return -1
	}
	return n
}

func (c converter) positiveNumber(at, value string, limit float64) float64 {
	n, err := strconv.ParseFloat(value, 64)
	if err != nil || !(n > 0 && n <= limit) {
		c.add(Invalid, at, "must be a number above 0 and at most %.0f", limit)
		return 0
	}
	return n
}

// autoscaling turns the collected annotations into settings. It must run once the instance count and
// the concurrency limit are known.
func (c converter) autoscaling() {
	in := c.scaling
	if c.out.Instances != 0 || c.out.zeroInstances || in.manual {
		for _, at := range in.paths {
			c.add(NoEffect, at, "has no effect: the instance count is fixed")
		}
		return
	}
	if len(in.paths) == 0 {
		return
	}
	a := in.settings
	a.Max = cmp.Or(a.Max, max(service.DefaultMaxInstances, a.Min))
	if in.hpa { // that class scales by CPU unless it is told otherwise, and never to zero
		a.Min, in.metric = max(a.Min, 1), cmp.Or(in.metric, autoscale.CPU)
	}
	c.setTarget(&a, in)
	c.out.Autoscaling = a
}

// The targets that Knative uses if a manifest names only the metric.
const (
	defaultTargetRPS        = 200
	defaultTargetCPUPercent = 80
)

// setTarget gives a the target for the manifest's metric.
func (c converter) setTarget(a *service.Autoscaling, in *scalingAnnotations) {
	utilized := func(target float64) int { return max(int(math.Round(target*cmp.Or(in.utilization, 100)/100)), 1) }
	switch cmp.Or(in.metric, autoscale.Concurrency) {
	case autoscale.Concurrency:
		if in.target > 0 || in.utilization > 0 {
			a.TargetConcurrency = utilized(cmp.Or(in.target, float64(c.t.MaxConcurrency())))
		}
	case autoscale.RequestRate:
		a.TargetRPS = utilized(cmp.Or(in.target, defaultTargetRPS))
	case autoscale.CPU:
		// Knative's manual calls this target millicores, but Knative passes it to Kubernetes as a percentage of the request.
		a.TargetCPUPercent = int(math.Ceil(cmp.Or(in.target, defaultTargetCPUPercent)))
		if in.utilizationPath != "" {
			c.add(NoEffect, in.utilizationPath, "has no effect, because the target for cpu is a percentage itself")
		}
	default:
		if in.targetPath != "" {
			c.add(NoEffect, in.targetPath, "has no effect, because the metric is not concurrency, rps or cpu")
		}
	}
}

// withScalingAnnotations returns annotations plus those that express a.
func withScalingAnnotations(annotations map[string]string, a service.Autoscaling) map[string]string {
	out := map[string]string{}
	maps.Copy(out, annotations)
	out[autoscaling+"min-scale"], out[autoscaling+"max-scale"] = strconv.Itoa(a.Min), strconv.Itoa(a.Max)
	switch {
	case a.TargetConcurrency != 0:
		out[autoscaling+"target"] = strconv.Itoa(a.TargetConcurrency)
	case a.TargetRPS != 0:
		out[autoscaling+"metric"], out[autoscaling+"target"] = string(autoscale.RequestRate), strconv.Itoa(a.TargetRPS)
	case a.TargetCPUPercent != 0:
		out[autoscaling+"metric"], out[autoscaling+"target"] = string(autoscale.CPU), strconv.Itoa(a.TargetCPUPercent)
	}
	if a.IdleTimeout != 0 {
		out[autoscaling+"scale-to-zero-pod-retention-period"] = FormatDuration(a.IdleTimeout)
	}
	return out
}
