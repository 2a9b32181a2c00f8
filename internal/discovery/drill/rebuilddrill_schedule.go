package drill

import (
	"context"
	"time"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/control/resource"
	"github.com/fairlead-platform/fairlead/internal/control/table"
	"github.com/fairlead-platform/fairlead/internal/schema/apikind"
)

// KindSchedule holds the schedule, if it is not the default one.
var KindSchedule = resource.NewKind[*pb.DrillScheduleSpec]()

// Schedule is the [resource.Handler] of the kind DrillSchedule.
type Schedule struct{}

// Apply implements [resource.Handler].
func (Schedule) Apply(_ context.Context, c *resource.Change[*pb.DrillScheduleSpec]) error {
	switch interval := c.New.GetInterval().AsDuration(); {
	case c.New.GetOff() && interval != 0:
		return errcode.New(errcode.Invalid, "set either interval or off", "scheduled drills cannot have an interval and be off")
	case !c.New.GetOff() && (interval < MinInterval || interval > MaxInterval):
		return errcode.New(errcode.Invalid, "use an interval between 10m and 90d, or off", "drill interval %s is out of range", interval)
	}
	return nil
}

// reschedule makes s follow the declared schedule, and reports whether that has changed.
func (s *RebuildState) reschedule(tables *table.Snapshot, now time.Time) bool {
	spec := table.Get(tables, KindSchedule, apikind.Singleton).Value.Spec
	if s.Interval == spec.GetInterval().AsDuration() && s.Off == spec.GetOff() {
		return false
	}
	s.Interval, s.Off = spec.GetInterval().AsDuration(), spec.GetOff()
	// A drill that the change makes due runs now, but is not overdue.
	if earliest := now.Add(-s.EffectiveInterval()); !s.Off && !s.Since.IsZero() && s.Since.Before(earliest) {
		s.Since = earliest
	}
	return true
}
