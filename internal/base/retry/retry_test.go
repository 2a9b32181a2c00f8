package retry

import (
	"context"
	"testing"
	"testing/synctest"
	"time"
)

func TestBackoff_DoublesUpToMaxAndResets(t *testing.T) {
	plain := Backoff{Initial: 10, Max: 50}
	equal := Backoff{Initial: 10, Max: 50, Jitter: EqualJitter}
	for range 100 {
		for _, want := range []time.Duration{10, 20, 40, 50, 50} {
			if got := plain.Next(); got != want {
				t.Fatalf("Next() = %d, want %d", got, want)
			}
			if got := equal.Next(); got < want/2 || got > want {
				t.Fatalf("Next() with jitter = %d, want %d to %d", got, want/2, want)
			}
		}
		plain.Reset()
		equal.Reset()
	}
	if got := FullJitter(0); got != 0 {
		t.Errorf("FullJitter(0) = %d", got)
	}
}

func TestSleep_StopsWhenContextIsDone(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		start := time.Now()
		if ok := Sleep(ctx, time.Second); !ok || time.Since(start) != time.Second {
			t.Errorf("Sleep(1s) = %t after %s", ok, time.Since(start))
		}
		if ok := Sleep(ctx, time.Hour); ok || time.Since(start) != time.Minute {
			t.Errorf("Sleep(1h) = %t after %s", ok, time.Since(start))
		}
	})
}

func TestEqualJitter_VariesWithinBounds(t *testing.T) {
	seen := map[time.Duration]bool{}
	for range 50 {
		d := EqualJitter(time.Minute)
		if d < 30*time.Second || d > time.Minute {
			t.Errorf("%v", d)
		}
		seen[d] = true
	}
	if len(seen) < 10 {
		t.Errorf("%d different waits of 50", len(seen))
	}
}
