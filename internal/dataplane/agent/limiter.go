package agent

import (
	"sync"

	"github.com/fairlead-platform/fairlead/internal/platform/errcode"
)

const defaultMaxConcurrent = 256

// limiter caps each workload's concurrent requests, so that none can monopolize the agent.
type limiter struct {
	limit int

	mu     sync.Mutex
	active map[string]int // requests in progress, keyed by workload
}

// acquire admits a request. On success, the caller must call release.
func (b *limiter) acquire(workload string) error {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.active[workload] >= b.limit {
		return errcode.New(errcode.Exhausted, "reduce concurrency, or briefly cache the result of /v1/resolve", "workload %[2]s has reached the limit of %[1]d concurrent requests", b.limit, workload)
	}
	b.active[workload]++
	return nil
}

func (b *limiter) release(workload string) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.active[workload]--; b.active[workload] == 0 {
		delete(b.active, workload)
	}
}
