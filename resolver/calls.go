package resolver

import "sync/atomic"

// callCount counts calls since Open. Completed calls are added once a second, and unroutable calls
// immediately.
type callCount struct{ good, failed, unroutable atomic.Uint64 }

// totals returns the counts that are reported to the control plane after an outage.
func (c *callCount) totals() (all, failed, unroutable uint64) {
	failed, unroutable = c.failed.Load(), c.unroutable.Load()
	return c.good.Load() + failed + unroutable, failed, unroutable
}
