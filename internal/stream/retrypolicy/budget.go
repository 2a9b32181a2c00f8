package retrypolicy

import (
	"math"
	"sync/atomic"
)

// The default size of a [Budget].
const (
	BudgetRatio        = 0.2
	BudgetMinPerSecond = 10
	// BurstSeconds is how many seconds of unused budget can accumulate.
	BurstSeconds = 10
)

// retryCost is the number of tokens that a retry takes.
const retryCost = 1000

// Budget limits one client's retries to one service, so that they cannot worsen an overload. It is safe for concurrent use.
type Budget struct {
	ratio        float64
	minPerSecond int64
	tokens       atomic.Int64
}

// NewBudget returns a full budget that allows ratio retries for each completed request, and minPerSecond more.
func NewBudget(ratio float64, minPerSecond int) *Budget {
	b := &Budget{ratio: ratio, minPerSecond: int64(minPerSecond)}
	b.tokens.Store(b.minPerSecond * BurstSeconds * retryCost)
	return b
}

// Another returns a separate, full budget of the same size.
func (b *Budget) Another() *Budget { return NewBudget(b.ratio, int(b.minPerSecond)) }

// Refill adds the retries earned in the last second, given how many requests completed in it. The
// budget holds at most BurstSeconds times that amount.
func (b *Budget) Refill(requests uint64) {
	added := b.minPerSecond*retryCost + int64(min(float64(requests)*b.ratio*retryCost, math.MaxInt32))
	for {
		old := b.tokens.Load()
		if b.tokens.CompareAndSwap(old, min(old+added, added*BurstSeconds)) {
			return
		}
	}
}

// Take uses one retry, and reports whether there was one.
func (b *Budget) Take() bool {
	if b.tokens.Add(-retryCost) >= 0 {
		return true
	}
	b.tokens.Add(retryCost)
	return false
}
