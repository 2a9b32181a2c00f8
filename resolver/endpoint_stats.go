package resolver

import (
	"sync/atomic"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/schema/outcome"
	"github.com/fairlead-platform/fairlead/internal/stream/outlier"
	"github.com/fairlead-platform/fairlead/view"
)

// endpointStats holds the client's own observations of an instance, and is carried across views by
// instance ID.
//
// It occupies a whole number of cache lines to avoid false sharing. The fields that a pick reads are
// in the first.
type endpointStats struct {
	inflight      atomic.Int64
	ejected       atomic.Bool // if set, picked only as a last resort
	failureStreak atomic.Int32
	// Request totals since the last call to flush.
	ok, failed, refused atomic.Uint32
	answered            atomic.Bool // a request has succeeded; set only for further ports
	bytes               atomic.Uint64
	history             outlier.History
	waits               outlier.Waits
	timing              outcome.Recorder
	id                  string // instance ID; empty for a fallback address

	routes        outcome.RouteRecorder
	ejectedRoutes atomic.Pointer[[]string] // the names in failingRoutes that are ejected
	token         atomic.Uint64            // see sessionToken
	routeFailed   atomic.Uint32            // the part of failed that counts only against a route

	// Guarded by the serviceBalancer's lock.

	recent      outlier.Counts    // successes and failures; older ones count for less
	ejections   outlier.Ejections // times are measured from Open
	ejectReason EjectionReason

	failingRoutes map[string]*failingRoute // by name

	_ [48]byte
}

// recentCounts returns the endpoint's recent successes and failures; older ones count for less.
func (s *endpointStats) recentCounts() outlier.Counts {
	pending := outlier.Counts{OK: float64(s.ok.Load()), Failed: float64(s.failed.Load())}
	return s.recent.Plus(pending.Minus(outlier.Counts{Failed: float64(s.routeFailed.Load())}))
}

// flush returns and resets the endpoint's request counts. It returns nil if there were no requests.
// It also updates the recent counts on which ejection is based.
func (s *endpointStats) flush() *pb.InstanceOutcomes {
	s.recent = s.recent.Decayed()
	// These parts are read before the totals and recorded after them, so that they never run ahead of those.
	routes, routeFailed := s.flushRoutes(), s.routeFailed.Swap(0)
	overdue := s.timing.FlushOverdue()
	if s.ok.Load() == 0 && s.failed.Load() == 0 && overdue == 0 && len(routes) == 0 {
		return nil
	}
	// Swap refused first, so that a concurrent update is seen as an ordinary failure.
	r := &pb.InstanceOutcomes{Instance: s.id, Refused: s.refused.Swap(0), Ok: s.ok.Swap(0), Failed: s.failed.Swap(0)}
	r.Refused, r.Bytes, r.Overdue = min(r.Refused, r.Failed), s.bytes.Swap(0), overdue
	r.BusyMicros, r.Latency = s.timing.Flush()
	r.ClientErrors, r.Routes = s.timing.FlushClientErrors(), routes
	s.recent = s.recent.Plus(outlier.Counts{OK: float64(r.GetOk()), Failed: float64(r.GetFailed())})
	s.recent = s.recent.Minus(outlier.Counts{Failed: float64(routeFailed)})
	return r
}

// isActivator reports whether the endpoint is a gateway, which reports the requests that it receives.
func (s *endpointStats) isActivator() bool { return view.Endpoint{ID: s.id}.IsActivator() }
