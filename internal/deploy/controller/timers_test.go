package controller

import (
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
)

func TestRetryDue_NoticesAHostThatReturnedSinceTheFailure(t *testing.T) {
	timers := newTimers()
	r := saga.Record{ID: "s", State: saga.Compensating, Backoff: time.Hour, RetryAt: time.Unix(1, 0)}
	for i, step := range []struct {
		unreachable int
		want        bool
	}{{1, false}, {1, false}, {0, true}, {0, false}} {
		r.RetryAt = r.RetryAt.Add(time.Hour) // the undo has failed again
		if got := timers.retryDue(r, 0, step.unreachable); got != step.want {
			t.Errorf("failure %d: due = %v, want %v", i, got, step.want)
		}
	}
}
