package evidence

import (
	"cmp"
	"slices"

	"github.com/fairlead-platform/fairlead/internal/discovery/eligibility"
	"github.com/fairlead-platform/fairlead/internal/schema/outcome"
)

// Tick is the health evidence of all instances for one completed second. It is immutable.
type Tick struct {
	Number int64
	// NewLeader marks a leader's first tick, when reporters may not have reconnected yet.
	NewLeader bool
	Instances []InstanceEvidence // sorted by numeric instance ID
}

// InstanceEvidence is the evidence recorded for one instance in a [Tick].
type InstanceEvidence struct {
	Instance uint32 // numeric ID
	eligibility.Evidence
	// Stats covers the requests since the instance last appeared in a Tick; nil if there were none. It
	// is outside Evidence so that it cannot affect verdicts.
	Stats *outcome.Stats
}

// instancesPerLock is about how many instances EndTick handles before it lets other callers run.
const instancesPerLock = 8192

// EndTick ends the current tick, returns its evidence, and starts the next tick.
func (c *Collector) EndTick() Tick {
	c.sealing.Lock()
	defer c.sealing.Unlock()
	c.mu.Lock()
	defer c.mu.Unlock()
	t := Tick{Number: c.tick, NewLeader: c.tick == c.firstTick}
	t.Instances, c.early = slices.Grow(c.early, c.lastTickSize+c.lastTickSize/16), nil
	handled := 0
	for _, s := range c.services {
		handled += len(s.dirty)
		if t.Instances = c.emitService(s, t.Instances); handled >= instancesPerLock {
			handled = 0
			c.mu.Unlock() // see Collector.sealing
			c.mu.Lock()
		}
	}
	if c.lastTickSize = len(t.Instances); c.lastTickSize == 0 {
		t.Instances = nil
	}
	slices.SortFunc(t.Instances, func(a, b InstanceEvidence) int { return cmp.Compare(a.Instance, b.Instance) })
	c.identities.Expire(c.tick)
	c.tick++
	return t
}

// emitService appends a service's evidence for this tick to out. It takes several passes, so working
// on one service at a time keeps the data in the CPU cache.
func (c *Collector) emitService(s *service, out []InstanceEvidence) []InstanceEvidence {
	for _, o := range s.dirty {
		if o.earlyEjectionTick != c.tick {
			c.recordFailuresByCaller(o)
		}
	}
	if s.lastLabeled == c.tick {
		c.attributeFailures(s)
	}
	for _, o := range s.dirty {
		if o.earlyEjectionTick != c.tick {
			o.service.current.Sub(o.mergeBreakdown(c.tick))
			o.service.total.AddOutcomes(o.outcomes)
		}
	}
	for _, o := range s.dirty {
		if o.earlyEjectionTick != c.tick {
			o.fillExpectedFailures()
			o.countPeerRequests()
		}
	}
	if s.current.Results > 0 {
		s.lastOutcomeTick = c.tick
	}
	s.current = outcome.Counts{}
	s.compareLatencies(c.tick)
	stillDirty := s.dirty[:0]
	for _, o := range s.dirty {
		if o.NumericID == 0 { // removed
			s.free = append(s.free, o)
			continue
		}
		if o.earlyEjectionTick == c.tick { // evidence that arrived after EmitEarly belongs to the next tick
			o.service.current.AddOutcomes(outcome.Total(o.outcomes, &o.breakdown))
			stillDirty = append(stillDirty, o)
			continue
		}
		c.markSuspectProbes(o)
		e, ok := o.takeEvidence(c.tick)
		if o.batchStart == 0 { // the batch has ended
			e.Latency, o.latencyChanged = o.takeLatency(c.tick), false
		}
		if ok || len(e.Latency) > 0 {
			out = append(out, InstanceEvidence{o.NumericID, e, o.takeStats(c.tick)})
		}
		if o.dirty {
			stillDirty = append(stillDirty, o)
		}
	}
	clear(s.dirty[len(stillDirty):])
	s.dirty = stillDirty
	return out
}

// EmitEarly calls accept with the evidence of each instance that refused a connection, so that it can
// be ejected before the tick ends. If accept returns true, the instance's evidence for this tick is
// final, and later reports count towards the next tick.
func (c *Collector) EmitEarly(accept func(InstanceEvidence) bool) {
	c.sealing.Lock()
	defer c.sealing.Unlock()
	c.mu.Lock()
	defer c.mu.Unlock()
	refusals := c.countExclusiveRefusals()
	for _, o := range c.refused {
		o.refused = false
		// Whether the clients are at fault is only known at the end of the tick.
		if o.NumericID == 0 || o.earlyEjectionTick == c.tick || o.mayBeCallerFault(refusals, c.tick) {
			continue
		}
		p := *o
		p.probes, p.passingProbers = slices.Clone(o.probes), slices.Clone(o.passingProbers)
		excluded := p.mergeBreakdown(c.tick)
		o.service.current.Sub(excluded)
		p.fillExpectedFailures()
		c.markSuspectProbes(&p)
		e, ok := p.takeEvidence(c.tick)
		row := InstanceEvidence{Instance: o.NumericID, Evidence: e}
		if !ok || !accept(row) {
			o.service.current.Add(excluded)
			continue
		}
		c.recordFailuresByCaller(o)
		*o = p
		row.Stats = o.takeStats(c.tick)
		o.earlyEjectionTick, o.dirty, o.unbatchedUntil = c.tick, false, 0
		c.early = append(c.early, row)
		o.service.dirty = slices.DeleteFunc(o.service.dirty, func(x *instanceBuffer) bool { return x == o })
	}
	clear(c.refused)
	c.refused = c.refused[:0]
}

// markRefused queues an instance that refused a connection, for evaluation before the tick ends.
func (c *Collector) markRefused(o *instanceBuffer) {
	if !o.refused {
		o.refused = true
		c.refused = append(c.refused, o)
	}
}

// markSuspectProbes flags the instance's failed probes as unreliable if most of their prober's
// targets are failing.
func (c *Collector) markSuspectProbes(o *instanceBuffer) {
	if !o.probeChanged {
		return
	}
	for i := range o.probes {
		p := &o.probes[i]
		p.Suspect = p.Result != eligibility.Good && c.proberHealth[p.Prober].Suspect(c.tick)
	}
}

// takeEvidence removes and returns the instance's buffered evidence at the end of a tick. ok is false
// if there is nothing to emit yet. Routine successes stay buffered for up to successBatchTicks.
func (b *instanceBuffer) takeEvidence(nowTick int64) (e eligibility.Evidence, ok bool) {
	if b.batchStart == 0 {
		b.batchStart = nowTick
	}
	unbatched := nowTick <= b.unbatchedUntil
	if b.outcomes.Refused != 0 && b.outcomes.OK > 0 {
		b.unbatchedUntil = nowTick + 2 // further successes would show that the port is open, so emit them at once
	}
	bad := b.outcomes.Failed > 0 || unbatched && b.outcomes.OK == 0 && b.service.lastOutcomeTick == nowTick
	if !bad {
		addSuccesses(&b.batchedSuccesses, b.outcomes)
		b.outcomes = outcome.Outcomes{}
	}
	e.CallerFault, b.callerFault = b.callerFault, nil
	if !bad && !b.probeChanged && !b.selfChanged && !b.latencyChanged && !unbatched && e.CallerFault == nil && (nowTick+int64(b.NumericID))%successBatchTicks != 0 {
		return e, false
	}
	if b.batchedSuccesses.OK > 0 {
		b.batchedSuccesses.Span = uint8(min(nowTick-b.batchStart+1, successBatchTicks))
		e.Outcomes = append(e.Outcomes, b.batchedSuccesses)
	}
	if bad {
		b.outcomes.Span = 1
		e.Outcomes = append(e.Outcomes, b.outcomes)
	}
	e.Probes = coalesceProbes(b.probes)
	b.updatePassingProbers()
	if b.selfReport != nil {
		e.Self, b.lastSelfReport, b.lastSelfReportTick = b.selfReport, *b.selfReport, nowTick
	}
	b.outcomes, b.batchedSuccesses, b.probes, b.selfReport, b.batchStart = outcome.Outcomes{}, outcome.Outcomes{}, b.probes[:0], nil, 0
	b.probeChanged, b.selfChanged = false, false
	b.dirty = nowTick < b.unbatchedUntil
	return e, e.CallerFault != nil || len(e.Outcomes) > 0 || len(e.Probes) > 0 || e.Self != nil
}

// updatePassingProbers records which probers last succeeded, so that their next successes can be batched.
func (b *instanceBuffer) updatePassingProbers() {
	for _, p := range b.probes {
		at := slices.Index(b.passingProbers, p.Prober)
		switch {
		case p.Result == eligibility.Good && at < 0:
			b.passingProbers = append(b.passingProbers, p.Prober)
		case p.Result != eligibility.Good && at >= 0:
			b.passingProbers = slices.Delete(b.passingProbers, at, at+1)
		}
	}
	if len(b.passingProbers) > len(b.Probers)+len(b.PreviousProbers) { // drop probers that are no longer assigned
		b.passingProbers = slices.DeleteFunc(b.passingProbers, func(p uint32) bool { return !slices.Contains(b.Probers, p) && !slices.Contains(b.PreviousProbers, p) })
	}
}

func equalSelfReports(a, b eligibility.SelfReport) bool {
	return a.Ready == b.Ready && a.Draining == b.Draining && slices.Equal(a.Dependencies, b.Dependencies)
}

// coalesceProbes combines each prober's successes into one result. Failures stay separate.
func coalesceProbes(probes []eligibility.Probe) (out []eligibility.Probe) {
	for _, p := range probes {
		i := slices.IndexFunc(out, func(q eligibility.Probe) bool { return q.Prober == p.Prober })
		if i >= 0 && p.Result == eligibility.Good && out[i].Result == eligibility.Good {
			out[i].Count++
			continue
		}
		out = append(out, p)
	}
	return out
}

func addSuccesses(total *outcome.Outcomes, outcomes outcome.Outcomes) {
	total.OK += outcomes.OK
	total.PeerResults += outcomes.PeerResults
	total.PeerFailed += outcomes.PeerFailed
	total.Compared += outcomes.Compared
	total.ExpectedMilliFailures += outcomes.ExpectedMilliFailures
	total.Reporters |= outcomes.Reporters
	total.Failing |= outcomes.Failing
}
