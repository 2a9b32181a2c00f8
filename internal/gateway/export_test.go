package gateway

import (
	"math/rand/v2"
	"time"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/gateway/dispatch"
	"github.com/fairlead-platform/fairlead/view"
)

// UseRepeatablePicks sends each group's first request to the instance with the lowest ID, and
// makes later picks follow a fixed seed. Call it before Run.
func (g *Gateway) UseRepeatablePicks() {
	g.router.newQueue = func() *dispatch.Queue {
		q := dispatch.NewQueue()
		q.SetRandom(&firstThenSeeded{})
		return q
	}
}

type firstThenSeeded struct{ seeded *rand.PCG }

func (s *firstThenSeeded) Uint64() uint64 {
	if s.seeded == nil {
		s.seeded = rand.NewPCG(1, 1)
		return 1 << 32 // reduces to 0 for any small range
	}
	return s.seeded.Uint64()
}

// SkipStartup makes the gateway behave as if its hosts have had time to connect. Call it before Run.
func (g *Gateway) SkipStartup() {
	g.start = g.start.Add(-startupTime)
	g.router.start = g.start
}

// PruneMetrics runs the periodic removal of obsolete series.
func (g *Gateway) PruneMetrics() { g.pruneMetrics() }

// TableVersion returns the version of the route table in use, or zero if there is none.
func (g *Gateway) TableVersion() view.Version {
	if t := g.router.table.Load(); t != nil {
		return t.Version
	}
	return view.Version{}
}

// noViews is a source of views that has none.
type noViews struct{}

func (noViews) SetSubscriptions([]string)           {}
func (noViews) Subscribe(...string)                 {}
func (noViews) Unsubscribe(...string)               {}
func (noViews) OnChange(func(*view.Service)) func() { return func() {} }
func (noViews) ReportRefused(string, string)        {}

// MaintainViewBackends runs the periodic removal of drained instances, and returns how many remain.
func (g *Gateway) MaintainViewBackends() int {
	g.router.maintainViewBackends()
	g.router.mu.Lock()
	defer g.router.mu.Unlock()
	return len(g.router.viewBackends)
}

// FlushOutcomes returns and resets the totals of all instances.
func (g *Gateway) FlushOutcomes() (ok, failed uint32) {
	rows, _ := g.router.flushOutcomes(false, 0)
	for _, r := range rows {
		ok, failed = ok+r.GetOk(), failed+r.GetFailed()
	}
	return ok, failed
}

// FlushUnserved returns and resets the counts of the calls that no instance answered.
func (g *Gateway) FlushUnserved() []*pb.UnsentCalls { return g.unserved.flush() }

// UpdatePenaltiesNow counts the requests that are overdue.
func (g *Gateway) UpdatePenaltiesNow() { g.router.updatePenalties(time.Now()) }

// FlushRequests returns and resets the summaries of requests.
func (g *Gateway) FlushRequests() []*pb.RequestReport { return g.flushRequests() }
