package resolver

import (
	"cmp"
	"context"
	"fmt"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/retry"
	"github.com/fairlead-platform/fairlead/internal/stream/balance"
	"github.com/fairlead-platform/fairlead/internal/stream/retrypolicy"
)

// AwaitRetry reports whether a request may be sent to another instance, after those with the IDs in droppedBy
// received it and closed the connection without answering. The request may have crashed them.
//
// It returns true at once unless that puts the service's last instance at risk. In that case it returns false
// after two drops. After one, it waits for a replacement, for at most 5 s or half of the time until ctx's
// deadline, and returns true unless ctx is done.
func (r *Resolver) AwaitRetry(ctx context.Context, service string, droppedBy []string) bool {
	limit := retrypolicy.ReplacementWait
	if deadline, ok := ctx.Deadline(); ok {
		limit = retrypolicy.WaitLimit(time.Until(deadline))
	}
	for end := time.Now().Add(limit); ; {
		resolution, _ := r.Resolve(service)
		if resolution.View == nil { // nothing is known to be at risk
			return true
		}
		spare := balance.CountUsable(resolution.View, "", retrypolicy.EnoughSpare, droppedBy...)
		switch step := retrypolicy.AfterDrop(len(droppedBy), spare); {
		case step == retrypolicy.GiveUp:
			return false
		case step == retrypolicy.Retry || !time.Now().Before(end):
			return true
		case !retry.Sleep(ctx, min(50*time.Millisecond, time.Until(end))):
			return false
		}
	}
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
	b.Ratio = cmp.Or(b.Ratio, retrypolicy.BudgetRatio)
	b.MinPerSecond = cmp.Or(b.MinPerSecond, retrypolicy.BudgetMinPerSecond)
}

func (b *RetryBudget) validate() error {
	if b.Ratio < 0 || b.Ratio > 1 || b.MinPerSecond < 0 {
		return fmt.Errorf("%w: Retry.Ratio must be between 0 and 1, and Retry.MinPerSecond must not be negative", ErrConfig)
	}
	return nil
}
