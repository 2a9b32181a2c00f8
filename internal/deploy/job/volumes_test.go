package job

import (
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

func TestSpec_WritableVolumeAllowsOneTask(t *testing.T) {
	for _, shared := range []bool{false, true} {
		s := Spec{Tasks: 5, QueueMode: PerRunQueue}
		s.Template.Container = workload.Container{Image: "app"}
		s.Template.Volumes = []workload.VolumeMount{{Name: "data", Path: "/data", Shared: shared}}
		first, second := NewRun("batch", s, 1, "", time.Time{}, time.Time{}), NewRun("batch", s, 2, "", time.Time{}, time.Time{})
		_, parallel := Overrides{Parallelism: 2}.Apply(s)
		s.Schedule = Schedule{Cron: "* * * * *", Overlap: OverlapAllow}
		for name, allowed := range map[string]bool{
			"parallel by default":        first.Spec.Parallelism > 1,
			"parallel on request":        parallel == nil,
			"overlapping manual runs":    !second.WaitsFor(first),
			"overlapping scheduled runs": s.Validate() == nil,
		} {
			if allowed != shared {
				t.Errorf("%s: allowed = %t with shared = %t", name, allowed, shared)
			}
		}
	}
}
