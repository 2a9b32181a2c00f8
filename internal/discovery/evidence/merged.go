package evidence

import "github.com/fairlead-platform/fairlead/internal/schema/outcome"

// RelayDeduplicator detects repeated batches of outcomes from one relay. Not safe for concurrent use.
type RelayDeduplicator struct{ lastSequence uint64 }

// MergedOutcomes holds the outcomes for one instance, summed by a relay over its clients.
type MergedOutcomes struct {
	Instance          uint32            // numeric ID
	outcome.Outcomes                    // request counts for health decisions, capped per client
	outcome.Partition                   // the same counts, split between failing and healthy clients
	Stats             outcome.Stats     // uncapped counts and latencies; not used for health decisions
	Samples           outcome.SampleSet // latencies for health decisions, capped per client
}

// MergedBatch is one second of outcomes that a relay has summed over its clients, or a part of them.
type MergedBatch struct {
	Sequence  uint64
	Reports   uint32                    // number of client reports merged; bounds the plausible counts
	Labels    []string                  // client zone and revision names; a subtotal's LabelIndex n means Labels[n-1]
	Subtotals []outcome.ServiceSubtotal // request totals per client zone or revision
	Instances []MergedOutcomes
}

// maxMergedReports caps MergedBatch.Reports so that request totals cannot overflow.
const maxMergedReports = 1 << 20

// AddMerged records outcomes that a relay has summed over its clients, discarding invalid ones.
// It returns false if it rejects the whole batch.
func (c *Collector) AddMerged(r *RelayDeduplicator, b MergedBatch) (admitted bool) {
	c.sealing.Lock()
	defer c.sealing.Unlock()
	c.mu.Lock()
	defer c.mu.Unlock()
	switch {
	case len(b.Instances) > outcome.MaxRelayBatchInstances || len(b.Subtotals) > outcome.MaxRelayBatchInstances || len(b.Labels) > outcome.MaxBatchLabels:
		c.counters.Discarded[outcome.TooLarge] += uint64(len(b.Instances))
		return false
	case b.Sequence <= r.lastSequence:
		c.counters.Discarded[outcome.Repeated] += uint64(len(b.Instances))
		return false
	}
	r.lastSequence, b.Reports = b.Sequence, min(b.Reports, maxMergedReports)
	labels := c.parseLabels(b.Labels)
	for i := range b.Subtotals {
		c.addSubtotal(&b.Subtotals[i], b.Reports, labels)
	}
	c.scratch = c.scratch[:0]
	for i := range b.Instances { // in a loop of their own, the cache misses of these lookups overlap
		o := c.instances.Get(b.Instances[i].Instance)
		if o != nil && !o.acceptsOutcomes {
			o = nil
		}
		c.scratch = append(c.scratch, cappedCounts{buffer: o})
	}
	for i := range b.Instances {
		switch x, o := &b.Instances[i].Outcomes, c.scratch[i].buffer; {
		case o == nil:
			c.discardReport(&outcome.InstanceCounts{Instance: b.Instances[i].Instance})
		case !outcome.Plausible(x, b.Reports) || !b.Instances[i].Partition.SumsTo(x):
			c.counters.Discarded[outcome.OutOfRange]++
		default:
			c.counters.AcceptedRows++
			o.stats.Add(&b.Instances[i].Stats)
			if o.samples.AddMerged(b.Instances[i].Samples, b.Reports); len(o.samples) > 0 {
				c.markDirty(o)
			}
			if x.OK+x.Failed == 0 {
				continue
			}
			c.markDirty(o)
			o.addRelayOutcomes(x, &b.Instances[i].Partition, labels)
			if x.Refused != 0 {
				c.markRefused(o)
			}
			if o.earlyEjectionTick != c.tick {
				o.service.current.Results += uint64(x.OK + x.Failed)
				o.service.current.Failed += uint64(x.Failed)
			}
		}
	}
	return true
}

// parseLabels parses client zone and revision names. Index 0 of the result is an extra, empty label.
func (c *Collector) parseLabels(texts []string) []outcome.Label {
	out := make([]outcome.Label, len(texts)+1)
	for i, text := range texts {
		ok := false
		if out[i+1], ok = outcome.ParseLabel(text); !ok {
			c.counters.Discarded[outcome.Misnamed]++
		}
	}
	return out
}

// addSubtotal records a relay's request totals for one client zone or revision, whose name is in
// labels. It discards totals that are inconsistent, or too large for the number of client reports.
func (c *Collector) addSubtotal(g *outcome.ServiceSubtotal, reports uint32, labels []outcome.Label) {
	t := outcome.Tally{Results: g.Results, Failed: g.Failed, Reporters: g.Reporters, Failing: g.Failing}
	if g.LabelIndex > 0 && g.LabelIndex < len(labels) {
		t.Caller = labels[g.LabelIndex]
	}
	s := c.services[g.Service]
	switch {
	case s == nil: // the service has no instances
		return
	case g.Failed > g.Results, g.Results > outcome.MaxResultsPerClient*outcome.MaxBatchInstances*uint64(reports), g.Failing&^g.Reporters != 0, uint64(g.Reporters.Count()) > uint64(reports):
		c.counters.Discarded[outcome.OutOfRange]++
		return
	}
	k := outcome.ByZone
	if g.IsRevision {
		k = outcome.ByRevision
	}
	c.addTally(s, k, t)
}

// addRelayOutcomes adds outcomes that a relay summed over its clients. breakdown splits the same
// outcomes by client zone and revision. labels holds the zone and revision names.
func (b *instanceBuffer) addRelayOutcomes(x *outcome.Outcomes, breakdown *outcome.Partition, labels []outcome.Label) {
	if len(breakdown.Zones) == 0 {
		outcome.Accumulate(&b.outcomes, *x)
		return
	}
	outcome.Accumulate(&b.outcomes, breakdown.Healthy)
	for k, parts := range [outcome.NumDimensions][]outcome.Subtotal{breakdown.Zones, breakdown.Revisions} {
		for _, p := range parts {
			c := outcome.Label{}
			if p.LabelIndex > 0 && p.LabelIndex < len(labels) {
				c = labels[p.LabelIndex]
			}
			b.breakdown[k].Add(c, p.Outcomes)
		}
	}
}
