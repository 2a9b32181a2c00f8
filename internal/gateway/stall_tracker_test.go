package gateway

import (
	"testing"
	"time"
)

func TestStallTracker_AccumulatesUntilResponse(t *testing.T) {
	t.Parallel()
	start := time.Unix(1_700_000_000, 0)
	at := func(seconds float64) time.Time { return start.Add(time.Duration(seconds * float64(time.Second))) }
	var s stallTracker
	for i, c := range []struct {
		responses       uint64
		sent, abandoned float64
		want            time.Duration
	}{
		{7, 0, 1, time.Second},
		{7, 0.5, 2, 2 * time.Second},            // overlapping waits count once
		{7, 100, 101, 3 * time.Second},          // idle time neither counts nor resets the total
		{7, 95, 101.5, 6500 * time.Millisecond}, // a single longer wait takes precedence
		{8, 101, 102, time.Second},              // a response resets the total
	} {
		if got := s.recordAbandoned(c.responses, at(c.sent), at(c.abandoned)); got != c.want {
			t.Errorf("step %d: recordAbandoned = %s, want %s", i, got, c.want)
		}
	}
}
