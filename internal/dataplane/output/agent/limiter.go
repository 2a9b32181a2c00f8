package agent

import (
	"sync"

	"github.com/fairlead-platform/fairlead/internal/platform/errcode"
)

const defaultMaxConcurrent = 256

// limiter caps each local program's concurrent requests, so that none can monopolize the agent.
type limiter struct {
	limit int

	mu     sync.Mutex
	active map[string]int // requests in progress, keyed by workload
}

// acquire admits a request. On success, the caller must call release.
func (l *limiter) acquire(workload string) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.active[workload] >= l.limit {
		return errcode.New(errcode.Exhausted, "reduce concurrency, or briefly cache the result of /v1/resolve", "workload %[2]s has reached the limit of %[1]d concurrent requests", l.limit, workload)
	}
	l.active[workload]++
	return nil
}

func (l *limiter) release(workload string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.active[workload]--; l.active[workload] == 0 {
		delete(l.active, workload)
	}
}
