package reconnect

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/genproto/googleapis/rpc/errdetails"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/durationpb"
)

func TestReconnect_RetriesAtLeastOnceASecond(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), time.Hour)
		defer cancel()
		last, longest := time.Now(), time.Duration(0)
		Loop{
			Addresses:    func() []string { return []string{"control"} },
			Jitter:       func() float64 { return 1 },
			OnDisconnect: func(context.Context, string, error) {},
			RunStream: func(context.Context, string) (bool, error) {
				last, longest = time.Now(), max(longest, time.Since(last))
				return false, errors.New("connection refused")
			},
		}.Run(ctx)
		if longest != time.Second {
			t.Errorf("longest delay between attempts = %s, want 1s", longest)
		}
	})
}

func TestRetryAfter_ReadsWrappedStatus(t *testing.T) {
	s, err := status.New(codes.ResourceExhausted, "x").WithDetails(&errdetails.RetryInfo{RetryDelay: durationpb.New(time.Hour)})
	if err != nil {
		t.Fatal(err)
	}
	for _, c := range []struct {
		err  error
		want time.Duration
	}{
		{nil, 0},
		{errors.New("x"), 0},
		{status.Error(codes.Unavailable, "down"), 0},
		{s.Err(), MaxRetryAfter},
		{errors.Join(fmt.Errorf("wrapped: %w", s.Err()), errors.New("x")), MaxRetryAfter},
	} {
		if got := retryAfter(c.err); got != c.want {
			t.Errorf("%v: %s", c.err, got)
		}
	}
}

func TestBackoff_AddsJitterToRetryDelay(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		start := time.Now()
		seconds := map[int]int{}
		for i := range 1000 {
			l := Loop{Jitter: func() float64 { return float64(i) / 1000 }}
			seconds[int(l.backoff(0, 20*time.Second, false)/time.Second)]++
		}
		for s, n := range seconds {
			if s < 20 || s > 21 || n > 510 {
				t.Errorf("%d clients retry in second %d: %v since %s", n, s, seconds, start)
			}
		}
	})
}
