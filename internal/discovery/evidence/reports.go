package evidence

import (
	"slices"
	"sync/atomic"

	"github.com/fairlead-platform/fairlead/internal/discovery/eligibility"
	"github.com/fairlead-platform/fairlead/internal/schema/outcome"
)

// Heartbeat records when a source last confirmed the self-reports of a group of instances, such as those on one
// host. One write thus stands for the reports of them all. It is safe for concurrent use.
type Heartbeat struct{ tick atomic.Int64 }

// Confirm says that the reports are still true in the given tick, which has not ended.
func (h *Heartbeat) Confirm(tick int64) { h.tick.Store(tick) }

// selfReports holds an instance's latest self-report.
type selfReports struct {
	latest, emitted *eligibility.SelfReport // immutable
	heartbeat       *Heartbeat              // repeats latest; may be nil
	heardAt         int64                   // heartbeats up to this tick have been emitted, or predate latest
	received        bool                    // latest was received since the last emission
}

// isPending reports whether the latest report has been received or confirmed since the last emission.
func (s *selfReports) isPending() bool {
	return s.received || s.heartbeat != nil && s.heartbeat.tick.Load() > s.heardAt
}

// take returns the latest report if it is pending, and otherwise nil.
func (s *selfReports) take() *eligibility.SelfReport {
	if !s.isPending() {
		return nil
	}
	if s.emitted, s.received = s.latest, false; s.heartbeat != nil {
		s.heardAt = max(s.heardAt, s.heartbeat.tick.Load())
	}
	return s.latest
}

// maxDependencies limits the dependencies in a self-report.
const maxDependencies = 64

// ready is the self-report of almost every instance.
var ready = &eligibility.SelfReport{Ready: true}

// AddSelfReport records a self-report whose origin the caller has verified. If heartbeat is nil, the report counts
// once. Otherwise it counts whenever heartbeat confirms it, until another report replaces it.
func (c *Collector) AddSelfReport(numericID uint32, s eligibility.SelfReport, heartbeat *Heartbeat) {
	o := c.instances[numericID]
	switch {
	case o == nil:
		c.counters.Discarded.Add(outcome.UnknownInstance, 1)
		return
	case len(s.Dependencies) > maxDependencies || slices.ContainsFunc(s.Dependencies, func(p eligibility.Permille) bool { return p > 1000 }):
		c.counters.Discarded.Add(outcome.OutOfRange, 1)
		return
	}
	self := &o.self
	switch {
	case equalSelfReports(&s, self.latest) && heartbeat == self.heartbeat:
	case equalSelfReports(&s, self.emitted):
		self.latest, self.heardAt = self.emitted, c.tick-1
	case equalSelfReports(&s, ready):
		self.latest, self.heardAt = ready, c.tick-1
	default:
		self.latest, self.heardAt = new(s), c.tick-1
	}
	self.heartbeat, self.received = heartbeat, heartbeat == nil
	o.markDirty()
}

// StopSelfReports ends the repetition of an instance's self-report.
func (c *Collector) StopSelfReports(numericID uint32) {
	if o := c.instances[numericID]; o != nil {
		o.self.heartbeat = nil
	}
}

// checkSelfReport discards a pending self-report if the instance's health contract does not enable them.
func (c *Collector) checkSelfReport(o *instanceBuffer) {
	if !o.profile.Self && o.self.take() != nil {
		c.counters.Discarded.Add(outcome.Undeclared, 1)
		o.service.lastDroppedTick.self, o.self.emitted = c.tick, nil
	}
}

func equalSelfReports(a, b *eligibility.SelfReport) bool {
	return b != nil && a.Ready == b.Ready && a.Draining == b.Draining && slices.Equal(a.Dependencies, b.Dependencies)
}
