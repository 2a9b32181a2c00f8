package canary

import (
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/schema/outcome"
)

func TestSummary_CountsOverdueRequestsUntilTheyEnd(t *testing.T) {
	var r outcome.Recorder
	for range 10 {
		r.RecordOverdue(1500 * time.Millisecond)
	}
	waiting := outcome.Stats{Overdue: r.FlushOverdue()}
	_, waiting.Latency = r.Flush()
	var s sample
	s.add(CountsOfStats(&waiting))
	if got := s.summary(); got.Requests != 10 || got.Unfinished != 10 || got.Overdue != 10 {
		t.Errorf("while they wait: %+v", got)
	}
	s.add(Counts{Requests: 10})
	if got := s.summary(); got.Requests != 10 || got.Unfinished != 0 || got.Overdue != 10 {
		t.Errorf("after they have succeeded: %+v", got)
	}
}
