package autoscale_test

import (
	"slices"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/autoscale"
)

func TestScaler_OnCPU(t *testing.T) {
	using := func(milliCPU int64) autoscale.Usage {
		return autoscale.Usage{Ready: time.Hour, MilliCPU: milliCPU, Measured: true}
	}
	unmeasured := autoscale.Usage{Ready: time.Hour}
	starting := autoscale.Usage{Ready: autoscale.WarmUp / 2, MilliCPU: 4000, Measured: true}
	type instances = []autoscale.Usage
	for name, tc := range map[string]struct {
		instances instances
		occupied  int
		count     int
		reason    autoscale.Reason
	}{
		"at the target":                      {instances{using(500), using(500)}, 0, 2, autoscale.OnTarget},
		"above it":                           {instances{using(900), using(700)}, 0, 4, autoscale.OnTarget},
		"below it":                           {slices.Repeat(instances{using(200)}, 4), 0, 2, autoscale.OnTarget},
		"idle":                               {instances{using(0), using(0)}, 0, 1, autoscale.AtMinimum},
		"no measurement":                     {instances{unmeasured, unmeasured}, 0, 2, autoscale.ReportsMissing},
		"one is missing, the rest idle":      {instances{using(0), using(0), unmeasured}, 0, 3, autoscale.ReportsMissing},
		"one is missing, the rest busy":      {instances{using(1000), using(1000), unmeasured}, 0, 4, autoscale.OnTarget},
		"the CPU of a start adds nothing":    {instances{using(100), starting}, 0, 2, autoscale.ReportsMissing},
		"a sleeping service's slot":          {instances{{}}, 0, 1, autoscale.AtMinimum},
		"waiting requests keep instances":    {slices.Repeat(instances{using(10)}, 4), 3, 3, autoscale.InstancesBusy},
		"waiting requests add none of these": {instances{using(10), using(10)}, 9, 2, autoscale.InstancesBusy},
	} {
		spec := autoscale.Spec{Min: 1, Max: 20, Metric: autoscale.CPU, Target: 500, ScaleDownDelay: time.Minute, IdleTimeout: time.Minute}
		var scaler autoscale.Scaler
		var d autoscale.Decision
		for second := range 300 {
			sample := autoscale.CPUSample(tc.instances)
			sample.At, sample.Occupied = time.Duration(second)*time.Second, tc.occupied
			d = scaler.Decide(spec, len(tc.instances), sample)
		}
		if d.Count != tc.count || d.Reason != tc.reason {
			t.Errorf("%s: decision = %+v, want %d (%s)", name, d, tc.count, tc.reason)
		}
	}
}
