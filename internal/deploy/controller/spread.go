package controller

import (
	"context"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/retry"
	"github.com/fairlead-platform/fairlead/internal/deploy/placement"
)

// spreadCheckInterval is long, because judging the spread of one revision looks at every host.
const spreadCheckInterval = 30 * time.Second

// watchSpread notes since when each active revision could be spread more evenly, until ctx is done.
func (c *cluster) watchSpread(ctx context.Context) {
	var before map[string]time.Time
	for retry.Sleep(ctx, spreadCheckInterval) {
		cs := c.clusterState()
		uneven := map[string]time.Time{}
		for _, s := range c.cache.serviceSnapshots() {
			for _, rev := range s.ActiveRevisions() {
				if _, _, ok := placement.NextMove(rev.Value, cs); !ok {
					continue
				}
				since, seen := before[rev.Value.Name]
				if !seen {
					since = cs.Now
				}
				uneven[rev.Value.Name] = since
			}
		}
		c.unevenSince.Store(&uneven)
		before = uneven
	}
}

// UnevenDuration implements [service.Timers].
func (c *cluster) UnevenDuration(revision string) time.Duration {
	all := c.unevenSince.Load()
	if all == nil {
		return 0
	}
	since, uneven := (*all)[revision]
	if !uneven {
		return 0
	}
	return time.Since(since)
}
