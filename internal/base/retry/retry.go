// Package retry provides exponential backoff, jitter and a cancellable sleep. It uses only the
// standard library because the public resolver imports it.
package retry

import (
	"context"
	"math/rand/v2"
	"time"
)

// Sleep waits for d. It returns false if ctx is done first.
func Sleep(ctx context.Context, d time.Duration) bool {
	timer := time.NewTimer(d)
	defer timer.Stop()
	select {
	case <-timer.C:
		return true
	case <-ctx.Done():
		return false
	}
}

// Until checks cond at an interval until it holds. It returns false if ctx is done first.
func Until(ctx context.Context, interval time.Duration, cond func() bool) bool {
	for !cond() {
		if !Sleep(ctx, interval) {
			return false
		}
	}
	return true
}

// FullJitter returns a random duration in [0, d].
func FullJitter(d time.Duration) time.Duration { return rand.N(max(d, 0) + 1) }

// EqualJitter returns a random duration in [d/2, d].
func EqualJitter(d time.Duration) time.Duration { return d - FullJitter(d/2) }

// Double returns the next backoff delay: twice previous, but at least initial and at most limit. It
// is for callers that store the delay themselves; previous is zero before the first retry.
func Double(previous, initial, limit time.Duration) time.Duration {
	return min(max(2*previous, initial), limit)
}

// Backoff produces delays that double from Initial to Max. It is not safe for concurrent use.
type Backoff struct {
	Initial, Max time.Duration
	Jitter       func(time.Duration) time.Duration // optional; applied to each delay

	last time.Duration
}

// Next returns the next delay.
func (b *Backoff) Next() time.Duration {
	b.last = Double(b.last, b.Initial, b.Max)
	if b.Jitter != nil {
		return b.Jitter(b.last)
	}
	return b.last
}

// Sleep waits for the next delay. It returns false if ctx is done first.
func (b *Backoff) Sleep(ctx context.Context) bool { return Sleep(ctx, b.Next()) }

// Reset restarts the sequence at Initial.
func (b *Backoff) Reset() { b.last = 0 }
