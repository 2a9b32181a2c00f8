package resolver

import (
	"cmp"
	"context"
	"fmt"
	"math"
	"sync/atomic"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/retry"
	"github.com/fairlead-platform/fairlead/internal/stream/balance"
)

// replacementWait limits how long [Resolver.AwaitRetry] waits for a second instance.
const replacementWait = 3 * time.Second

// AwaitRetry reports whether a request may be sent to another instance, after those with the IDs in droppedBy
// received it and closed the connection without answering. The request may have crashed them.
//
// It returns true at once unless that puts the service's last instance at risk. In that case it returns false
// after two drops. After one, it waits for a replacement, for at most 3 s or half of the time until ctx's
// deadline, and returns true unless ctx is done.
func (r *Resolver) AwaitRetry(ctx context.Context, service string, droppedBy []string) bool {
	limit := replacementWait
	if deadline, ok := ctx.Deadline(); ok {
		limit = min(limit, time.Until(deadline)/2)
	}
	for end := time.Now().Add(limit); len(droppedBy) > 0; {
		resolution, _ := r.Resolve(service) // without a view, nothing is known to be at risk
		others := balance.CountUsable(resolution.View, "", 2, droppedBy...)
		switch {
		case resolution.View == nil || others >= 2:
			return true
		case len(droppedBy) > 1:
			return false
		case others == 0 || !time.Now().Before(end):
			return true
		case !retry.Sleep(ctx, min(50*time.Millisecond, time.Until(end))):
			return false
		}
	}
	return true
}

// RetryBudget limits the retries to each service, so that they cannot worsen an overload. Up to 10
// seconds of unused budget accumulates. Zero fields select the defaults.
type RetryBudget struct {
	// Ratio is the number of retries allowed per completed request, from 0 to 1. The default is 0.2.
	Ratio float64
	// MinPerSecond is the number of retries allowed per second in addition to Ratio. The default is 10.
	MinPerSecond int
}

func (b *RetryBudget) setDefaults() {
	b.Ratio = cmp.Or(b.Ratio, 0.2)
	b.MinPerSecond = cmp.Or(b.MinPerSecond, 10)
}

func (b *RetryBudget) validate() error {
	if b.Ratio < 0 || b.Ratio > 1 || b.MinPerSecond < 0 {
		return fmt.Errorf("%w: Retry.Ratio must be between 0 and 1, and Retry.MinPerSecond must not be negative", ErrConfig)
	}
	return nil
}

// burstSeconds is how many seconds of unused budget can accumulate.
const burstSeconds = 10

// retryBucket is the token bucket for one service's retries.
type retryBucket struct {
	cfg    RetryBudget
	tokens atomic.Int64 // in thousandths of a retry
}

func newRetryBucket(cfg RetryBudget) *retryBucket {
	b := &retryBucket{cfg: cfg}
	b.tokens.Store(int64(cfg.MinPerSecond) * burstSeconds * 1000)
	return b
}

// refill adds the retries earned in the last second, given how many requests completed in it. The
// bucket holds at most burstSeconds times that amount.
func (b *retryBucket) refill(requests uint64) {
	added := int64(b.cfg.MinPerSecond)*1000 + int64(math.Min(float64(requests)*b.cfg.Ratio*1000, math.MaxInt32))
	for {
		old := b.tokens.Load()
		if b.tokens.CompareAndSwap(old, min(old+added, added*burstSeconds)) {
			return
		}
	}
}

// tryAcquire consumes one retry and reports whether it was available.
func (b *retryBucket) tryAcquire() bool {
	if b.tokens.Add(-1000) >= 0 {
		return true
	}
	b.tokens.Add(1000)
	return false
}
