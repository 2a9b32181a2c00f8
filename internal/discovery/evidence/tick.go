package evidence

import (
	"cmp"
	"slices"

	"github.com/fairlead-platform/fairlead/internal/discovery/eligibility"
	"github.com/fairlead-platform/fairlead/internal/model/outcome"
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
	Instance uint32
	eligibility.Evidence
	// Stats covers the requests since the instance last appeared in a Tick; nil if there were none. It
	// is outside Evidence so that it cannot affect verdicts.
	Stats *outcome.Stats
}

// EndTick ends the current tick, returns its evidence, and starts the next tick.
func (in *Collector) EndTick() Tick {
	in.mu.Lock()
	defer in.mu.Unlock()
	t := Tick{Number: in.tick, NewLeader: in.tick == in.firstTick}
	t.Instances, in.early = slices.Grow(in.early, in.lastTickSize+in.lastTickSize/16), nil
	for _, s := range in.services {
		t.Instances = in.emitService(s, t.Instances)
	}
	if in.lastTickSize = len(t.Instances); in.lastTickSize == 0 {
		t.Instances = nil
	}
	slices.SortFunc(t.Instances, func(a, b InstanceEvidence) int { return cmp.Compare(a.Instance, b.Instance) })
	in.identities.Expire(in.tick)
	in.tick++
	return t
}

// emitService appends a service's evidence for this tick to out. It takes several passes, so working
// on one service at a time keeps the data in the CPU cache.
func (in *Collector) emitService(s *service, out []InstanceEvidence) []InstanceEvidence {
	for _, o := range s.dirty {
		if o.earlyEjectionTick != in.tick {
			in.observeGroups(o)
		}
	}
	if s.lastLabeled == in.tick {
		in.attributeFailures(s)
	}
	for _, o := range s.dirty {
		if o.earlyEjectionTick != in.tick {
			o.service.current.Sub(o.mergeBreakdown(in.tick))
			o.service.total.AddOutcomes(o.outcomes)
		}
	}
	for _, o := range s.dirty {
		if o.earlyEjectionTick != in.tick {
			o.fillExpectedFailures()
			o.countPeerRequests()
		}
	}
	if s.current.Results > 0 {
		s.lastOutcomeTick = in.tick
	}
	s.current = outcome.Counts{}
	stillDirty := s.dirty[:0]
	for _, o := range s.dirty {
		if o.NumericID == 0 { // removed
			s.free = append(s.free, o)
			continue
		}
		if o.earlyEjectionTick == in.tick { // evidence that arrived after EmitEarly belongs to the next tick
			o.service.current.AddOutcomes(outcome.Total(o.outcomes, &o.breakdown))
			stillDirty = append(stillDirty, o)
			continue
		}
		in.markSuspectProbes(o)
		if e, ok := o.takeEvidence(in.tick); ok {
			out = append(out, InstanceEvidence{o.NumericID, e, o.takeStats(in.tick)})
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
func (in *Collector) EmitEarly(accept func(InstanceEvidence) bool) {
	in.mu.Lock()
	defer in.mu.Unlock()
	refusals := in.countExclusiveRefusals()
	for _, o := range in.refused {
		o.refused = false
		// Whether the clients are at fault is only known at the end of the tick.
		if o.NumericID == 0 || o.earlyEjectionTick == in.tick || o.mayBeCallerFault(refusals, in.tick) {
			continue
		}
		p := *o
		p.probes, p.passingProbers = slices.Clone(o.probes), slices.Clone(o.passingProbers)
		excluded := p.mergeBreakdown(in.tick)
		o.service.current.Sub(excluded)
		p.fillExpectedFailures()
		in.markSuspectProbes(&p)
		e, ok := p.takeEvidence(in.tick)
		row := InstanceEvidence{Instance: o.NumericID, Evidence: e}
		if !ok || !accept(row) {
			o.service.current.Add(excluded)
			continue
		}
		in.observeGroups(o)
		*o = p
		row.Stats = o.takeStats(in.tick)
		o.earlyEjectionTick, o.dirty, o.unbatchedUntil = in.tick, false, 0
		in.early = append(in.early, row)
		o.service.dirty = slices.DeleteFunc(o.service.dirty, func(x *instanceBuffer) bool { return x == o })
	}
	clear(in.refused)
	in.refused = in.refused[:0]
}

// markRefused queues an instance that refused a connection, for evaluation before the tick ends.
func (in *Collector) markRefused(o *instanceBuffer) {
	if !o.refused {
		o.refused = true
		in.refused = append(in.refused, o)
	}
}

// markSuspectProbes flags the instance's failed probes as unreliable if most of their prober's
// targets are failing.
func (in *Collector) markSuspectProbes(o *instanceBuffer) {
	if !o.probeChanged {
		return
	}
	for i := range o.probes {
		p := &o.probes[i]
		p.Suspect = p.Result != eligibility.Good && in.proberHealth[p.Prober].Suspect(in.tick)
	}
}

// takeEvidence removes and returns the instance's buffered evidence at the end of a tick. ok is false
// if there is nothing to emit yet. Routine successes stay buffered for up to successBatchTicks.
func (o *instanceBuffer) takeEvidence(now int64) (e eligibility.Evidence, ok bool) {
	if o.batchStart == 0 {
		o.batchStart = now
	}
	unbatched := now <= o.unbatchedUntil
	if o.outcomes.Refused != 0 && o.outcomes.OK > 0 {
		o.unbatchedUntil = now + 2 // further successes would show that the port is open, so emit them at once
	}
	bad := o.outcomes.Failed > 0 || unbatched && o.outcomes.OK == 0 && o.service.lastOutcomeTick == now
	if !bad {
		addSuccesses(&o.batchedSuccesses, o.outcomes)
		o.outcomes = outcome.Outcomes{}
	}
	e.CallerFault, o.callerFault = o.callerFault, nil
	if !bad && !o.probeChanged && !o.selfChanged && !unbatched && e.CallerFault == nil && (now+int64(o.NumericID))%successBatchTicks != 0 {
		return e, false
	}
	if o.batchedSuccesses.OK > 0 {
		o.batchedSuccesses.Span = uint8(min(now-o.batchStart+1, successBatchTicks))
		e.Outcomes = append(e.Outcomes, o.batchedSuccesses)
	}
	if bad {
		o.outcomes.Span = 1
		e.Outcomes = append(e.Outcomes, o.outcomes)
	}
	e.Probes = coalesceProbes(o.probes)
	o.updatePassingProbers()
	if o.selfReport != nil {
		e.Self, o.lastSelfReport, o.lastSelfReportTick = o.selfReport, *o.selfReport, now
	}
	o.outcomes, o.batchedSuccesses, o.probes, o.selfReport, o.batchStart = outcome.Outcomes{}, outcome.Outcomes{}, o.probes[:0], nil, 0
	o.probeChanged, o.selfChanged = false, false
	o.dirty = now < o.unbatchedUntil
	return e, e.CallerFault != nil || len(e.Outcomes) > 0 || len(e.Probes) > 0 || e.Self != nil
}

// updatePassingProbers records which probers last succeeded, so that their next successes can be batched.
func (o *instanceBuffer) updatePassingProbers() {
	for _, p := range o.probes {
		at := slices.Index(o.passingProbers, p.Prober)
		switch {
		case p.Result == eligibility.Good && at < 0:
			o.passingProbers = append(o.passingProbers, p.Prober)
		case p.Result != eligibility.Good && at >= 0:
			o.passingProbers = slices.Delete(o.passingProbers, at, at+1)
		}
	}
	if len(o.passingProbers) > len(o.Probers)+len(o.PreviousProbers) { // drop probers that are no longer assigned
		o.passingProbers = slices.DeleteFunc(o.passingProbers, func(p uint32) bool { return !slices.Contains(o.Probers, p) && !slices.Contains(o.PreviousProbers, p) })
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
