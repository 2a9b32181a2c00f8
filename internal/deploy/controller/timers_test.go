package controller

import (
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
)

func TestRetryDue_NoticesAHostThatReturnedSinceTheFailure(t *testing.T) {
	for _, code := range []saga.Code{saga.CodePlatformError, service.FailureCrashLoop} {
		timers := newTimers()
		r := saga.Record{ID: "s", State: saga.Compensating, Code: code, Backoff: time.Hour, RetryAt: time.Unix(1, 0)}
		for i, step := range []struct {
			unreachable int
			want        bool
		}{{1, false}, {1, false}, {0, true}, {0, false}} {
			r.RetryAt = r.RetryAt.Add(time.Hour) // the undo has failed again
			if got := timers.retryDue(r, 0, step.unreachable); got != step.want {
				t.Errorf("%s, failure %d: due = %v, want %v", code, i, got, step.want)
			}
		}
	}
}

func TestRetryDue_AReturningHostEndsTheBackoffOfAPlatformFailure(t *testing.T) {
	for code, want := range map[saga.Code]bool{service.FailureHostUnreachable: true, saga.CodePlatformError: true, service.FailureCrashLoop: false} {
		timers := newTimers()
		r := saga.Record{ID: "s", Kind: service.WorkDeploy, State: saga.Waiting, Code: code, Backoff: time.Hour, RetryAt: time.Unix(1, 0)}
		if timers.retryDue(r, 0, 1) || timers.retryDue(r, 0, 0) != want {
			t.Errorf("%s: want no retry while the host is away, and then due = %v", code, want)
		}
		if r.Attempt++; timers.retryDue(r, 0, 0) {
			t.Errorf("%s: the next failure was retried at once", code)
		}
	}
}
