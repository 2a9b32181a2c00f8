package outlier

import (
	"slices"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/schema/outcome"
)

type sentAt time.Time

func (s sentAt) SentAt() (time.Time, bool) { return time.Time(s), true }

func TestRecordOverdue_OnlyResponsesRaiseTheReportingAge(t *testing.T) {
	const seconds, latency = 30, 3
	for answers, want := range map[bool]uint32{false: seconds - 1, true: 2} {
		var (
			d      Detector
			h      History
			l      Waits
			timing outcome.Recorder
			waits  [seconds]Wait
		)
		for i := range waits {
			uptime := time.Duration(i) * time.Second
			now := time.Time{}.Add(uptime)
			l.Begin(&waits[i], sentAt(now.Add(-time.Second/2)))
			if answers && i >= latency {
				l.End(&waits[i-latency])
				l.RecordResponse()
			}
			d.Tick()
			d.RecordOverdue(&h, &l, &timing, now)
			d.Evaluate(slices.Values([]Member{{History: &h}}), Policy{}, uptime)
		}
		if got := timing.FlushOverdue(); got != want {
			t.Errorf("instance answers: %v: %d requests were reported as overdue, want %d", answers, got, want)
		}
	}
}
