package history

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/fairlead-platform/fairlead/internal/platform/bucket"
)

// hanging answers nobody until it is freed.
type hanging struct {
	bucket.Bucket
	asked atomic.Int32
	freed chan struct{}
}

func (h *hanging) List(context.Context, string) ([]bucket.Info, error) {
	h.asked.Add(1)
	<-h.freed
	return nil, nil
}

func TestABucketThatHangsKeepsABoundedNumberOfCallsHoweverOftenItIsAsked(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := &hanging{freed: make(chan struct{})}
		b := BoundedBucket(h)
		for range 10 * maxBucketCalls {
			ctx, cancel := context.WithTimeout(t.Context(), time.Second)
			if _, err := b.List(ctx, ""); !errors.Is(err, context.DeadlineExceeded) {
				t.Fatalf("it answered: %v", err)
			}
			cancel()
		}
		if n := h.asked.Load(); n != maxBucketCalls {
			t.Errorf("%d calls hang, at most %d may", n, maxBucketCalls)
		}
		close(h.freed)
		synctest.Wait()
		if _, err := b.List(t.Context(), ""); err != nil {
			t.Errorf("once it answers again: %v", err)
		}
	})
}
