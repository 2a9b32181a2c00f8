package evidence

import (
	"slices"

	"github.com/fairlead-platform/fairlead/internal/model/outcome"
)

// statsWindow is the number of seconds of request statistics that [Ingest.RecentStats] covers.
const statsWindow = 30

// sealedStats holds an instance's finalized request statistics and the second they were recorded.
type sealedStats struct {
	tick  int64
	stats *outcome.Stats
}

// sealStats returns the statistics collected since the previous call, or nil if there are none.
func (o *entry) sealStats(now int64) *outcome.Stats {
	if o.stats.Empty() {
		return nil
	}
	stats := o.stats.Stats()
	o.stats = outcome.Accumulator{}
	o.expireStats(now)
	o.recent = append(o.recent, sealedStats{now, &stats})
	return &stats
}

func (o *entry) expireStats(now int64) {
	o.recent = slices.DeleteFunc(o.recent, func(s sealedStats) bool { return now-s.tick >= statsWindow })
}

// RecentStats sums an instance's requests of the last statsWindow seconds and those still buffered.
func (in *Ingest) RecentStats(handle uint32) outcome.Stats {
	in.mu.Lock()
	defer in.mu.Unlock()
	o := in.instances.Get(handle)
	if o == nil {
		return outcome.Stats{}
	}
	o.expireStats(in.tick)
	sum := o.stats
	for _, s := range o.recent {
		sum.Add(s.stats)
	}
	return sum.Stats()
}
