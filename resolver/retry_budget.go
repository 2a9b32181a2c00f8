package resolver

import (
	"cmp"
	"fmt"
	"math"
	"sync/atomic"
)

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
