package gateway

import (
	"testing"
	"time"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
)

func TestDispatcher_ReportsARestartAsOneRefusal(t *testing.T) {
	d := &Dispatcher{refusing: map[string]time.Duration{}}
	for _, step := range []struct {
		at                  time.Duration
		ok, failed, refused uint32
		reported            bool
	}{
		{0, 0, 2, 2, true},
		{time.Second, 0, 2, 2, false},
		{refusalInterval, 0, 1, 1, true},
		{refusalInterval + time.Second, 0, 2, 1, true},
		{refusalInterval + 2*time.Second, 0, 1, 1, true},
		{refusalInterval + 3*time.Second, 5, 1, 1, true},
	} {
		rows := []*pb.InstanceOutcomes{{Instance: "a", Ok: step.ok, Failed: step.failed, Refused: step.refused}}
		if reported := len(d.selectEvidence(rows, step.at)) == 1; reported != step.reported {
			t.Errorf("%+v: reported = %t", step, reported)
		}
	}
}
