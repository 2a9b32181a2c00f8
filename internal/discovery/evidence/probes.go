package evidence

import (
	"cmp"
	"slices"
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
	Suspect          bool      // it is a failure, and the prober has lost the instance's network
	FailedAt         time.Time // zero for a success
}

// AddProbes is like [Collector.AddProbe] for each report.
func (c *Collector) AddProbes(reports []ProbeReport) {
	for r, o := range prefetch.Each(reports, func(r *ProbeReport) *instanceBuffer { return c.instances[r.Instance] }) {
		c.addProbe(o, eligibility.Probe{Prober: r.Prober, Result: r.Result, Count: 1, Suspect: r.Suspect})
	}
}

// AddProbe records a result from a prober that is assigned to the instance.
func (c *Collector) AddProbe(numericID, prober uint32, result eligibility.ProbeResult) {
	c.addProbe(c.instances[numericID], eligibility.Probe{Prober: prober, Result: result, Count: 1})
}

func (c *Collector) addProbe(o *instanceBuffer, p eligibility.Probe) {
	switch {
	case o == nil:
		c.counters.Discarded.Add(outcome.UnknownInstance, 1)
	case !o.profile.Probe:
		c.counters.Discarded.Add(outcome.Undeclared, 1)
	case o.probes.count(p.Prober) >= maxProbesPerTick:
		c.counters.Discarded.Add(outcome.TooMany, 1)
	default:
		o.probes.add(p)
		o.batchStart = cmp.Or(o.batchStart, c.tick)
		if o.probes.changed() {
			o.markDirty()
		}
		if p.Result == eligibility.Refused {
			c.markRefused(o)
		}
	}
}

// probeBuffer holds an instance's probe results until they are emitted. It only counts the successes that repeat a
// prober's last result, which are nearly all.
type probeBuffer struct {
	// passing has the probers whose last emitted result was a success, each with its successes since. An unused
	// element has no prober.
	passing [2]eligibility.Probe
	// changes is nil until a probe fails, or is a prober's first success. It then has all results, in order.
	changes []eligibility.Probe
}

// changed reports whether the results must be emitted in this tick.
func (b *probeBuffer) changed() bool { return b.changes != nil }

// passingEntry returns a prober's element of b.passing, or nil.
func (b *probeBuffer) passingEntry(prober uint32) *eligibility.Probe {
	for i := range b.passing {
		if b.passing[i].Prober == prober {
			return &b.passing[i]
		}
	}
	return nil
}

func (b *probeBuffer) add(p eligibility.Probe) {
	entry := b.passingEntry(p.Prober)
	if repeats := entry != nil && p.Result == eligibility.Good; repeats && !b.changed() {
		entry.Count++
		return
	}
	b.listSuccesses()
	b.changes = append(b.changes, p)
}

// listSuccesses moves the counted successes to b.changes.
func (b *probeBuffer) listSuccesses() {
	for i, p := range b.passing {
		if p.Count > 0 {
			b.changes = append(b.changes, p)
			b.passing[i].Count = 0
		}
	}
}

// count returns how many of a prober's results are buffered.
func (b *probeBuffer) count(prober uint32) (n int) {
	if entry := b.passingEntry(prober); entry != nil {
		n = int(entry.Count)
	}
	for _, p := range b.changes {
		if p.Prober == prober {
			n += int(p.Count)
		}
	}
	return n
}

// take removes and returns the results, in which each prober's successes are combined. Failures stay separate, and are
// flagged as unreliable if most of their prober's targets are failing.
func (b *probeBuffer) take(isSuspect func(prober uint32) bool) (out []eligibility.Probe) {
	changed := b.changed()
	b.listSuccesses()
	results := b.changes
	b.changes = nil
	if !changed {
		return results
	}
	for _, p := range results {
		b.noteEmitted(p)
		passed := p.Result == eligibility.Good
		i := slices.IndexFunc(out, func(q eligibility.Probe) bool { return q.Prober == p.Prober })
		if i >= 0 && passed && out[i].Result == eligibility.Good {
			out[i].Count += p.Count
			continue
		}
		p.Suspect = !passed && (p.Suspect || isSuspect(p.Prober))
		out = append(out, p)
	}
	return out
}

// noteEmitted updates which probers' next successes can be counted.
func (b *probeBuffer) noteEmitted(p eligibility.Probe) {
	switch entry, passed := b.passingEntry(p.Prober), p.Result == eligibility.Good; {
	case passed && entry == nil:
		b.passing = [...]eligibility.Probe{{Prober: p.Prober}, cmp.Or(b.passing[:]...)}
	case !passed && entry != nil:
		*entry = eligibility.Probe{}
	}
}
