package gateway

import (
	"math"
	"sync"
	"time"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/schema/outcome"
)

// concurrencyMeter integrates the number of queued and in-flight requests over time. Times are the
// gateway's uptime. It is safe for concurrent use.
type concurrencyMeter struct {
	mu      sync.Mutex
	active  int
	updated time.Duration // the time up to which total is computed
	total   time.Duration // time spent by all requests since the last flush
}

// add changes the number of active requests by n.
func (m *concurrencyMeter) add(n int, now time.Duration) {
	m.mu.Lock()
	m.advanceLocked(now)
	m.active += n
	m.mu.Unlock()
}

func (m *concurrencyMeter) advanceLocked(now time.Duration) {
	if now > m.updated { // callers read the clock before they lock
		m.total += time.Duration(m.active) * (now - m.updated)
		m.updated = now
	}
}

// flush returns the time that requests have spent since the last call, including unfinished ones.
func (m *concurrencyMeter) flush(now time.Duration) (total time.Duration) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.advanceLocked(now)
	total, m.total = m.total, 0
	return total
}

// countIn makes the request count toward the concurrency of gq, instead of its previous queue.
func (x *exchange) countIn(gq *groupQueue) {
	if gq != x.counted {
		now := time.Since(x.g.start)
		x.stopCounting(now)
		x.counted = gq
		gq.concurrency.add(1, now)
	}
}

func (x *exchange) stopCounting(now time.Duration) {
	if x.counted != nil {
		x.counted.concurrency.add(-1, now)
	}
}

// flushLoads returns each deployed revision's mean concurrency between the previous call, at since,
// and now. It omits idle revisions.
func (rt *requestRouter) flushLoads(since, now time.Duration) (loads []*pb.RevisionLoad) {
	for _, gq := range rt.allQueues() {
		total := gq.concurrency.flush(now)
		if total == 0 {
			continue
		}
		gq.mu.Lock()
		rules, busy := gq.q.Rules(), gq.q.BusyInstances(outcome.MaxBusy)
		gq.mu.Unlock()
		if now <= since || rules == nil || rules.FromView || len(rules.Splits) == 0 {
			continue
		}
		mean := min(float64(total)/float64(now-since), outcome.MaxCount)
		loads = append(loads, &pb.RevisionLoad{
			Service: gq.key.Service, Revision: rules.Splits[0].Revision, MilliConcurrency: uint32(math.Ceil(1000 * mean)),
			BusyInstances: busy,
		})
	}
	return loads
}
