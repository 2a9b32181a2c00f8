package resolver

import (
	"sync/atomic"
	"time"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/dataplane/outlier"
	"github.com/fairlead-platform/fairlead/internal/model/outcome"
)

// endpointStats holds the client's own observations of an instance, and is carried across views by
// instance ID.
//
// It occupies exactly two cache lines to avoid false sharing. Fields used on the request path come
// first.
type endpointStats struct {
	inflight      atomic.Int64
	ejected       atomic.Bool // if set, picked only as a last resort
	failureStreak atomic.Int32
	// Since the last tick.
	ok, failed, refused atomic.Uint32
	bytes               atomic.Uint64
	timing              outcome.Recorder
	id                  string

	// Guarded by the pool's lock.

	recent        requestCounts // exponentially decayed
	ejectedUntil  time.Duration
	ejectionCount int           // consecutive ejections; each doubles the duration
	restoredAt    time.Duration // when the last ejection expired
	ejectReason   EjectionReason
}

const endpointStatsSize = 128

// requestCounts counts successful and failed requests. Decay makes the counts fractional.
type requestCounts struct{ ok, failed float64 }

func (r requestCounts) plus(o requestCounts) requestCounts {
	return requestCounts{r.ok + o.ok, r.failed + o.failed}
}

func (r requestCounts) total() float64 { return r.ok + r.failed }

// failureRate returns the fraction of requests that failed, or 0 if there were none.
func (r requestCounts) failureRate() float64 {
	if r.failed == 0 {
		return 0
	}
	return r.failed / r.total()
}

func (r requestCounts) counts() outlier.Counts { return outlier.Counts{OK: r.ok, Failed: r.failed} }

// recentCounts returns the decayed counts plus those since the last tick.
func (n *endpointStats) recentCounts() requestCounts {
	return n.recent.plus(requestCounts{float64(n.ok.Load()), float64(n.failed.Load())})
}

// flush moves the counts since the last tick into recent and returns them for reporting, or nil if
// there were no requests.
func (n *endpointStats) flush() *pb.InstanceOutcomes {
	decay := outlier.Decay(n.recent.total())
	n.recent = requestCounts{n.recent.ok * decay, n.recent.failed * decay}
	if n.ok.Load() == 0 && n.failed.Load() == 0 {
		return nil
	}
	// Swap refused first, so that a concurrent update is seen as an ordinary failure.
	r := &pb.InstanceOutcomes{Instance: n.id, Refused: n.refused.Swap(0), Ok: n.ok.Swap(0), Failed: n.failed.Swap(0)}
	r.Refused, r.Bytes = min(r.Refused, r.Failed), n.bytes.Swap(0)
	r.BusyMicros, r.Latency = n.timing.Flush()
	n.recent = n.recent.plus(requestCounts{float64(r.GetOk()), float64(r.GetFailed())})
	return r
}
