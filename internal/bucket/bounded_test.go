package bucket

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

// hangingBucket blocks List until release is closed.
type hangingBucket struct {
	Bucket
	calls   atomic.Int32
	release chan struct{}
}

func (h *hangingBucket) List(context.Context, string, string) ([]Info, error) {
	h.calls.Add(1)
	<-h.release
	return nil, nil
}

func TestBounded_LimitsHungCalls(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := &hangingBucket{release: make(chan struct{})}
		b := Bounded(h)
		for range 10 * maxBucketCalls {
			ctx, cancel := context.WithTimeout(t.Context(), time.Second)
			if _, err := b.List(ctx, "", ""); !errors.Is(err, context.DeadlineExceeded) {
				t.Fatalf("List = %v, want DeadlineExceeded", err)
			}
			cancel()
		}
		if n := h.calls.Load(); n != maxBucketCalls {
			t.Errorf("%d calls in flight, want %d", n, maxBucketCalls)
		}
		close(h.release)
		synctest.Wait()
		if _, err := b.List(t.Context(), "", ""); err != nil {
			t.Errorf("List after recovery: %v", err)
		}
	})
}
