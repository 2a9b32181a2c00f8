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
	Rows      []TickRow // sorted by numeric instance ID
}

// TickRow is the health evidence recorded for one instance in a one-second Tick.
type TickRow struct {
	Instance uint32
	eligibility.Evidence
	// Stats covers the requests since the instance's previous row; nil if there were none. It is
	// outside Evidence so that it cannot affect verdicts.
	Stats *outcome.Stats
}

// Seal ends the current one-second tick, returns its health evidence, and starts the next tick.
func (in *Ingest) Seal() Tick {
	in.mu.Lock()
	defer in.mu.Unlock()
	t := Tick{Number: in.tick, NewLeader: in.tick == in.first}
	t.Rows, in.early = slices.Grow(in.early, in.lastRows+in.lastRows/16), nil
	for _, s := range in.services {
		t.Rows = in.sealService(s, t.Rows)
	}
	if in.lastRows = len(t.Rows); in.lastRows == 0 {
		t.Rows = nil
	}
	slices.SortFunc(t.Rows, func(a, b TickRow) int { return cmp.Compare(a.Instance, b.Instance) })
	in.identities.Expire(in.tick)
	in.tick++
	return t
}

// sealService finalizes a service's evidence for this second and appends it to rows. This takes
// several passes, so working on one service at a time keeps the data in the CPU cache.
func (in *Ingest) sealService(s *service, rows []TickRow) []TickRow {
	for _, o := range s.dirty {
		if o.early != in.tick {
			in.observeGroups(o)
		}
	}
	if s.lastLabeled == in.tick {
		in.attributeFailures(s)
	}
	for _, o := range s.dirty {
		if o.early != in.tick {
			o.service.current.Sub(o.mergeBreakdown(in.tick))
			o.service.total.AddRow(o.row)
		}
	}
	for _, o := range s.dirty {
		if o.early != in.tick {
			o.fillPeerBaseline()
			o.countPeers()
		}
	}
	if s.current.Results > 0 {
		s.last = in.tick
	}
	s.current = outcome.Counts{}
	stillDirty := s.dirty[:0]
	for _, o := range s.dirty {
		if o.Handle == 0 { // removed
			s.free = append(s.free, o)
			continue
		}
		if o.early == in.tick { // evidence after an early seal belongs to the next tick
			o.service.current.AddRow(outcome.Total(o.row, &o.parts))
			stillDirty = append(stillDirty, o)
			continue
		}
		in.markSuspectProbes(o)
		if e, ok := o.seal(in.tick); ok {
			rows = append(rows, TickRow{o.Handle, e, o.sealStats(in.tick)})
		}
		if o.dirty {
			stillDirty = append(stillDirty, o)
		}
	}
	clear(s.dirty[len(stillDirty):])
	s.dirty = stillDirty
	return rows
}

// SealEarly lets instances that refused a connection be ejected before the current second ends. It
// calls accept with the evidence of each. If accept returns true, that evidence is final and later
// reports count towards the next second, so a replay sees the same data. Refusals that may be the
// callers' fault wait for Seal.
func (in *Ingest) SealEarly(accept func(TickRow) bool) {
	in.mu.Lock()
	defer in.mu.Unlock()
	refusals := in.refusalsByGroup()
	for _, o := range in.refused {
		o.refused = false
		if o.Handle == 0 || o.early == in.tick || o.mayBeCallerFault(refusals, in.tick) {
			continue
		}
		p := *o
		p.probes, p.passing = slices.Clone(o.probes), slices.Clone(o.passing)
		excluded := p.mergeBreakdown(in.tick)
		o.service.current.Sub(excluded)
		p.fillPeerBaseline()
		in.markSuspectProbes(&p)
		e, ok := p.seal(in.tick)
		row := TickRow{Instance: o.Handle, Evidence: e}
		if !ok || !accept(row) {
			o.service.current.Add(excluded)
			continue
		}
		in.observeGroups(o)
		*o = p
		row.Stats = o.sealStats(in.tick)
		o.early, o.dirty, o.unbatchedUntil = in.tick, false, 0
		in.early = append(in.early, row)
		o.service.dirty = slices.DeleteFunc(o.service.dirty, func(x *entry) bool { return x == o })
	}
	clear(in.refused)
	in.refused = in.refused[:0]
}

// markRefused queues an instance that refused a connection, for evaluation before this second ends.
func (in *Ingest) markRefused(o *entry) {
	if !o.refused {
		o.refused = true
		in.refused = append(in.refused, o)
	}
}

// markSuspectProbes flags the instance's failed probes as unreliable if most of their prober's
// targets are failing. It runs when the tick's evidence is finalized, after the results arrived.
func (in *Ingest) markSuspectProbes(o *entry) {
	if !o.probeChanged {
		return
	}
	for i := range o.probes {
		p := &o.probes[i]
		p.Suspect = p.Result != eligibility.Good && in.proberHealth[p.Prober].Suspect(in.tick)
	}
}

// seal removes and returns the instance's buffered evidence at the end of second now. Routine
// successes are held back (ok is false) and returned in periodic batches. Batching pauses for two
// seconds after a mix of refused and successful requests, as successes show that the port is open.
func (o *entry) seal(now int64) (e eligibility.Evidence, ok bool) {
	if o.batchStart == 0 {
		o.batchStart = now
	}
	unbatched := now <= o.unbatchedUntil
	if o.row.Refused != 0 && o.row.OK > 0 {
		o.unbatchedUntil = now + 2
	}
	bad := o.row.Failed > 0 || unbatched && o.row.OK == 0 && o.service.last == now
	if !bad {
		addSuccesses(&o.successes, o.row)
		o.row = outcome.Outcomes{}
	}
	e.CallerFault, o.callerFault = o.callerFault, nil
	if !bad && !o.probeChanged && !o.selfChanged && !unbatched && e.CallerFault == nil && (now+int64(o.Handle))%successBatchTicks != 0 {
		return e, false
	}
	if o.successes.OK > 0 {
		o.successes.Span = uint8(min(now-o.batchStart+1, successBatchTicks))
		e.Outcomes = append(e.Outcomes, o.successes)
	}
	if bad {
		o.row.Span = 1
		e.Outcomes = append(e.Outcomes, o.row)
	}
	e.Probes = coalesceProbes(o.probes)
	o.updatePassing()
	if o.self != nil {
		e.Self, o.sealedSelf, o.selfAt = o.self, *o.self, now
	}
	o.row, o.successes, o.probes, o.self, o.batchStart = outcome.Outcomes{}, outcome.Outcomes{}, o.probes[:0], nil, 0
	o.probeChanged, o.selfChanged = false, false
	o.dirty = now < o.unbatchedUntil
	return e, e.CallerFault != nil || len(e.Outcomes) > 0 || len(e.Probes) > 0 || e.Self != nil
}

// updatePassing records which probers last succeeded, so that their next successes can be batched.
func (o *entry) updatePassing() {
	for _, p := range o.probes {
		at := slices.Index(o.passing, p.Prober)
		switch {
		case p.Result == eligibility.Good && at < 0:
			o.passing = append(o.passing, p.Prober)
		case p.Result != eligibility.Good && at >= 0:
			o.passing = slices.Delete(o.passing, at, at+1)
		}
	}
	if len(o.passing) > len(o.Probers)+len(o.PreviousProbers) { // drop probers that are no longer assigned
		o.passing = slices.DeleteFunc(o.passing, func(p uint32) bool { return !slices.Contains(o.Probers, p) && !slices.Contains(o.PreviousProbers, p) })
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

// addSuccesses adds the failure-free request results in row to the running total run.
func addSuccesses(run *outcome.Outcomes, row outcome.Outcomes) {
	run.OK += row.OK
	run.PeerResults += row.PeerResults
	run.PeerFailed += row.PeerFailed
	run.Compared += row.Compared
	run.Expected += row.Expected
	run.Reporters |= row.Reporters
	run.Failing |= row.Failing
}
