package evidence

import (
	"cmp"
	"slices"

	"github.com/fairlead-platform/fairlead/internal/base/prefetch"
	"github.com/fairlead-platform/fairlead/internal/discovery/eligibility"
	"github.com/fairlead-platform/fairlead/internal/schema/outcome"
)

// Tick is the health evidence of some instances for one completed second. It is immutable.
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
}

func compareInstances(a, b InstanceEvidence) int { return cmp.Compare(a.Instance, b.Instance) }

// Combine returns the evidence that several Collectors emitted for the same tick. parts must not be empty.
func Combine(parts []Tick) Tick {
	all, size := Tick{Number: parts[0].Number, NewLeader: parts[0].NewLeader}, 0
	for _, t := range parts {
		size += len(t.Instances)
	}
	all.Instances = slices.Grow(all.Instances, size)
	for _, t := range parts {
		all.Instances = append(all.Instances, t.Instances...)
	}
	slices.SortFunc(all.Instances, compareInstances)
	return all
}

// EndTick ends the current tick, returns its evidence, and starts the next tick. It calls addOutcomes for each
// service just before it ends the service's tick. Outcomes cost least if they are added then, because the
// service's data stays in the CPU's cache.
func (c *Collector) EndTick(addOutcomes func(service string)) Tick {
	t := Tick{Number: c.tick, NewLeader: c.tick == c.firstTick}
	t.Instances, c.early = slices.Grow(c.early, c.lastTickSize+c.lastTickSize/16), nil
	for name, s := range c.services {
		addOutcomes(name)
		c.compareInstances(s)
		t.Instances = c.emitService(s, t.Instances)
	}
	if c.lastTickSize = len(t.Instances); c.lastTickSize == 0 {
		t.Instances = nil
	}
	slices.SortFunc(t.Instances, compareInstances)
	c.tick++
	return t
}

// compareInstances adds what is known about their peers to the outcomes of a service's instances. Each pass must
// be complete for all instances before the next begins.
func (c *Collector) compareInstances(s *service) {
	called := func(yield func(*instanceBuffer) bool) {
		for _, o := range s.called {
			if o.earlyEjectionTick != c.tick && !yield(o) {
				return
			}
		}
	}
	for o := range called {
		c.recordFailuresByCaller(o)
	}
	if s.lastLabeled == c.tick {
		c.attributeFailures(s)
	}
	for o := range called {
		s.current.Sub(o.mergeBreakdown(c.tick))
		s.total.AddOutcomes(&o.current.Outcomes)
	}
	for o := range called {
		o.fillExpectedFailures()
		o.countPeerRequests()
	}
	if s.current.Results > 0 {
		s.lastOutcomeTick = c.tick
	}
	s.current = outcome.Counts{}
	s.compareLatencies(c.tick)
	c.compareRoutes(s)
}

// emitService appends a service's evidence for this tick to out.
func (c *Collector) emitService(s *service, out []InstanceEvidence) []InstanceEvidence {
	for _, o := range prefetch.All(s.byPhase[c.tick%successBatchTicks]) {
		o.markDirty()
	}
	stillCalled := s.called[:0]
	for _, o := range s.called {
		switch x := o.current; {
		case o.earlyEjectionTick == c.tick: // evidence that arrived after EmitEarly belongs to the next tick
			s.current.AddOutcomes(new(x.total()))
			stillCalled = append(stillCalled, o)
		case o.dirty || x.Failed > 0 || x.callerFault != nil || o.latencyChanged || len(x.routes) > 0:
			o.markDirty()
		default:
			o.batchStart = cmp.Or(o.batchStart, c.tick)
			o.batched.add(&x.Outcomes)
			c.unused, o.current = append(c.unused, x), nil
		}
	}
	s.called = stillCalled
	stillDirty := s.dirty[:0]
	for _, o := range s.dirty {
		if o.numericID != 0 && o.earlyEjectionTick != c.tick {
			out = c.emitInstance(o, out)
		}
		if o.dirty = o.numericID != 0 && (o.earlyEjectionTick == c.tick || c.tick < o.unbatchedUntil || o.awaitsHeartbeat()); o.dirty {
			stillDirty = append(stillDirty, o)
		}
	}
	clear(s.dirty[len(stillDirty):])
	s.dirty = stillDirty
	return out
}

// awaitsHeartbeat reports whether the instance has a new self-report that must be emitted once it is confirmed.
func (b *instanceBuffer) awaitsHeartbeat() bool {
	return b.profile.Self && b.self.heartbeat != nil && b.self.latest != b.self.emitted
}

func (c *Collector) emitInstance(o *instanceBuffer, out []InstanceEvidence) []InstanceEvidence {
	c.checkSelfReport(o)
	if e, batchEnded := c.takeEvidence(o); batchEnded {
		if e.Latency, o.latencyChanged = o.takeLatency(c.tick), false; !isEmpty(&e) {
			out = append(out, InstanceEvidence{o.numericID, e})
		}
	}
	if o.current != nil {
		c.unused, o.current = append(c.unused, o.current), nil
	}
	return out
}

func isEmpty(e *eligibility.Evidence) bool {
	return e.CallerFault == nil && e.Self == nil && len(e.Outcomes)+len(e.Probes)+len(e.Latency) == 0
}

// takeEvidence removes and returns the instance's buffered evidence, except for latency. Routine successes stay
// buffered for up to successBatchTicks, and then batchEnded is false.
func (c *Collector) takeEvidence(b *instanceBuffer) (e eligibility.Evidence, batchEnded bool) {
	var now outcome.Outcomes
	if b.current != nil {
		now, e.CallerFault, e.Routes = b.current.Outcomes, b.current.callerFault, b.current.routes
	}
	unbatched, selfPending := c.tick <= b.unbatchedUntil, b.profile.Self && b.self.isPending()
	if b.current != nil || selfPending || unbatched {
		b.batchStart = cmp.Or(b.batchStart, c.tick)
	}
	if now.Refused != 0 && now.OK > 0 {
		b.unbatchedUntil = c.tick + 2 // further successes would show that the port is open, so emit them at once
	}
	bad := now.Failed > 0 || len(e.Routes) > 0 || unbatched && now.OK == 0 && b.service.lastOutcomeTick == c.tick
	if !bad {
		b.batched.add(&now)
	}
	changed := b.probes.changed() || b.latencyChanged || selfPending && b.self.latest != b.self.emitted
	if !bad && !changed && !unbatched && e.CallerFault == nil && (c.tick+int64(b.numericID))%successBatchTicks != 0 {
		return e, false
	}
	if b.batched.ok > 0 {
		e.Outcomes = append(e.Outcomes, b.batched.outcomes(c.tick-b.batchStart+1))
	}
	if now.Span = 1; bad {
		e.Outcomes = append(e.Outcomes, now)
	}
	e.Probes, b.batched, b.batchStart = b.probes.take(c.isSuspect), successes{}, 0
	if selfPending {
		if e.Self = b.self.take(); b.self.heartbeat != nil { // the next heartbeat starts the next batch
			b.batchStart = c.tick + 1
		}
	}
	return e, true
}

// EmitEarly calls accept with the evidence of each instance that refused a connection, so that it can
// be ejected before the tick ends. If accept returns true, the instance's evidence for this tick is
// final, and later reports count towards the next tick.
func (c *Collector) EmitEarly(accept func(InstanceEvidence) bool) {
	refusals := c.countExclusiveRefusals()
	for _, o := range c.refused {
		o.refused = false
		// Whether the clients are at fault is only known at the end of the tick.
		if o.numericID != 0 && o.earlyEjectionTick != c.tick && !o.mayBeCallerFault(refusals, c.tick) {
			c.offerEarly(o, accept)
		}
	}
	clear(c.refused)
	c.refused = c.refused[:0]
}

// offerEarly works on a copy of the instance's buffer, which replaces it only if accept returns true.
func (c *Collector) offerEarly(o *instanceBuffer, accept func(InstanceEvidence) bool) {
	draft, excluded := *o, outcome.Counts{}
	if o.current != nil {
		draft.current = new(*o.current)
		excluded = draft.mergeBreakdown(c.tick)
		o.service.current.Sub(excluded)
		draft.fillExpectedFailures()
	}
	e, _ := c.takeEvidence(&draft)
	row := InstanceEvidence{o.numericID, e}
	if isEmpty(&e) || !accept(row) {
		o.service.current.Add(excluded)
		return
	}
	if draft.current = o.current; o.current != nil {
		c.recordFailuresByCaller(o)
		*o.current = tickOutcomes{samples: o.current.samples}
	}
	*o = draft
	o.earlyEjectionTick, o.unbatchedUntil = c.tick, 0
	c.early = append(c.early, row)
}

// markRefused queues an instance that refused a connection, for evaluation before the tick ends.
func (c *Collector) markRefused(o *instanceBuffer) {
	if !o.refused {
		o.refused = true
		c.refused = append(c.refused, o)
	}
}
