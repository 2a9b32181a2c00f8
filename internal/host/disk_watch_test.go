package host

import (
	"os"
	"slices"
	"testing"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
)

func TestCapacity_ReportsADiskBeforeItIsFull(t *testing.T) {
	t.Parallel()
	sv := idleHost(t).supervisor
	for free, want := range map[int64]bool{2 * minFreeBytes: true, 1 << 50: false} {
		sv.launcher.dir.Ballast.FreeSpace = func(*os.File) (int64, error) { return free, nil }
		c := sv.capacity()
		filling := slices.ContainsFunc(c.GetProblems(), func(p *pb.HostProblem) bool { return p.GetReason() == string(fleet.ProblemDiskFilling) })
		if filling != want || c.GetUnschedulableReason() != "" {
			t.Errorf("with %d bytes free, the capacity is %v", free, c)
		}
	}
}
