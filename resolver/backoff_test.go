package resolver

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"
)

func TestReconnect_RetriesAtLeastOnceASecond(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), time.Hour)
		defer cancel()
		last, longest := time.Now(), time.Duration(0)
		loop{
			addresses: func() []string { return []string{"control"} },
			jitter:    func() float64 { return 1 },
			left:      func(context.Context, string, error) {},
			session: func(context.Context, string) (bool, error) {
				last, longest = time.Now(), max(longest, time.Since(last))
				return false, errors.New("connection refused")
			},
		}.run(ctx)
		if longest != time.Second {
			t.Errorf("longest delay between attempts = %s, want 1s", longest)
		}
	})
}
