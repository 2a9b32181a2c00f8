package evidence

import (
	"cmp"
	"slices"
	"sync/atomic"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/prefetch"
	"github.com/fairlead-platform/fairlead/internal/discovery/eligibility"
	"github.com/fairlead-platform/fairlead/internal/schema/outcome"
)

// maxProbesPerTick limits one prober's buffered results for an instance. It allows for two
// scheduled probes, three follow-up probes after a refusal, and a stalled stream's backlog.
const maxProbesPerTick = 8

// ProbeReport is a result from a prober that is assigned to the instance.
type ProbeReport struct {
	Instance, Prober uint32 // numeric IDs
	Result           eligibility.ProbeResult
	FailedAt         time.Time // zero for a success
	Suspect          bool      // it is a failure, and the prober has lost the instance's network
}

// AddProbes is like [Collector.AddProbe] for each report.
func (c *Collector) AddProbes(reports []ProbeReport) {
	for r := range prefetch.Each(reports, func(r *ProbeReport) *instanceBuffer { return c.instances[r.Instance] }) {
		c.addProbe(r.Instance, r.Prober, r.Result, r.Suspect)
	}
}

// AddProbe records a result from a prober that is assigned to the instance.
func (c *Collector) AddProbe(numericID, prober uint32, result eligibility.ProbeResult) {
	c.addProbe(numericID, prober, result, false)
}

func (c *Collector) addProbe(numericID, prober uint32, result eligibility.ProbeResult, suspect bool) {
	switch o := c.instances[numericID]; {
	case o == nil:
		c.counters.Discarded.Add(outcome.UnknownInstance, 1)
	case !o.profile.Probe:
		c.counters.Discarded.Add(outcome.Undeclared, 1)
	case o.probeCount(prober) >= maxProbesPerTick:
		c.counters.Discarded.Add(outcome.TooMany, 1)
	default:
		o.probes = append(o.probes, eligibility.Probe{Prober: prober, Result: result, Count: 1, Suspect: suspect})
		if o.batchStart = cmp.Or(o.batchStart, c.tick); result != eligibility.Good || !slices.Contains(o.passingProbers[:], prober) {
			o.probeChanged = true
			o.markDirty()
		}
		if result == eligibility.Refused {
			c.markRefused(o)
		}
	}
}

// probeCount returns how many of a prober's results are buffered for the instance.
func (b *instanceBuffer) probeCount(prober uint32) (n int) {
	for _, p := range b.probes {
		if p.Prober == prober {
			n++
		}
	}
	return n
}

// takeProbes returns the buffered results, in which each prober's successes are combined. Failures stay
// separate, and are flagged as unreliable if most of their prober's targets are failing.
func (b *instanceBuffer) takeProbes(isSuspect func(prober uint32) bool) (out []eligibility.Probe) {
	for _, p := range b.probes {
		at, passed := slices.Index(b.passingProbers[:], p.Prober), p.Result == eligibility.Good
		switch {
		case passed && at < 0: // its next successes can be batched
			b.passingProbers = [...]uint32{p.Prober, cmp.Or(b.passingProbers[:]...)}
		case !passed && at >= 0:
			b.passingProbers[at] = 0
		}
		i := slices.IndexFunc(out, func(q eligibility.Probe) bool { return q.Prober == p.Prober })
		if i >= 0 && passed && out[i].Result == eligibility.Good {
			out[i].Count++
			continue
		}
		p.Suspect = !passed && (p.Suspect || isSuspect(p.Prober))
		out = append(out, p)
	}
	b.probes, b.probeChanged = b.probes[:0], false
	return out
}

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
