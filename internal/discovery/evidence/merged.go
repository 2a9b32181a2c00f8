package evidence

import "github.com/fairlead-platform/fairlead/internal/model/outcome"

// Relay detects duplicate batches of request results from one relay. Not safe for concurrent use.
type Relay struct{ last uint64 } // last is the sequence number of the latest batch

// MergedRow holds the request results for one instance, summed by a relay over its clients.
type MergedRow struct {
	Instance uint32
	outcome.Outcomes
	outcome.Partition
	Stats outcome.Stats
}

// MergedBatch is one second of request results from a relay, with instances identified by number.
type MergedBatch struct {
	Number  uint64
	Reports uint32 // number of reports merged; bounds the plausible counts
	Callers []string
	Groups  []outcome.Group
	Rows    []MergedRow
}

// maxMergedReports limits a batch's claimed report count so that row totals cannot overflow.
const maxMergedReports = 1 << 20

// AddMerged records request results that a relay has summed over its clients, discarding invalid
// ones.
func (in *Ingest) AddMerged(r *Relay, b MergedBatch) {
	in.mu.Lock()
	defer in.mu.Unlock()
	switch {
	case len(b.Rows) > outcome.MaxMergedRows || len(b.Groups) > outcome.MaxMergedRows || len(b.Callers) > outcome.MaxCallers:
		in.discarded[outcome.TooLarge] += uint64(len(b.Rows))
		return
	case b.Number <= r.last:
		in.discarded[outcome.Repeated] += uint64(len(b.Rows))
		return
	}
	r.last, b.Reports = b.Number, min(b.Reports, maxMergedReports)
	names := in.parseLabels(b.Callers)
	for i := range b.Groups {
		in.addGroup(&b.Groups[i], b.Reports, names)
	}
	for i := range b.Rows {
		x := &b.Rows[i].Outcomes
		o := in.instances.Get(b.Rows[i].Instance)
		switch {
		case o == nil:
			in.discarded[outcome.UnknownInstance]++
		case !o.Profile.Outcomes:
			in.discarded[outcome.Undeclared]++
			o.service.undeclared.outcomes = in.tick
		case !outcome.Plausible(x, b.Reports) || !b.Rows[i].Partition.SumsTo(x):
			in.discarded[outcome.OutOfRange]++
		default:
			o.stats.Add(&b.Rows[i].Stats)
			if x.OK+x.Failed == 0 {
				continue
			}
			in.markDirty(o)
			o.merge(x, &b.Rows[i].Partition, names)
			if x.Refused != 0 {
				in.markRefused(o)
			}
			if o.early != in.tick {
				o.service.current.Results += uint64(x.OK + x.Failed)
				o.service.current.Failed += uint64(x.Failed)
			}
		}
	}
}

// parseLabels parses callers' zone and revision names. texts[i] is at index i+1; index 0 means none.
func (in *Ingest) parseLabels(texts []string) []outcome.Label {
	out := make([]outcome.Label, len(texts)+1)
	for i, text := range texts {
		ok := false
		if out[i+1], ok = outcome.ParseLabel(text); !ok {
			in.discarded[outcome.Misnamed]++
		}
	}
	return out
}

// addGroup records a relay's request totals for one client zone or revision, names[g.Caller]. It
// discards totals that are inconsistent, or too large for the given number of client reports.
func (in *Ingest) addGroup(g *outcome.Group, reports uint32, names []outcome.Label) {
	t := outcome.Tally{Results: g.Results, Failed: g.Failed, Reporters: g.Reporters, Failing: g.Failing}
	if g.Caller > 0 && g.Caller < len(names) {
		t.Caller = names[g.Caller]
	}
	s := in.services[g.Service]
	switch {
	case s == nil: // the service has no instances
		return
	case g.Failed > g.Results, g.Results > outcome.Cap*outcome.MaxRows*uint64(reports), g.Failing&^g.Reporters != 0, uint64(g.Reporters.Count()) > uint64(reports):
		in.discarded[outcome.OutOfRange]++
		return
	}
	k := outcome.ByZone
	if g.Revision {
		k = outcome.ByRevision
	}
	in.addTally(s, k, t)
}

// merge adds request results x from a relay. partition breaks x down by client zone and revision,
// which it identifies by their indexes in names.
func (o *entry) merge(x *outcome.Outcomes, partition *outcome.Partition, names []outcome.Label) {
	if len(partition.Zones) == 0 {
		outcome.Join(&o.row, *x)
		return
	}
	outcome.Join(&o.row, partition.Healthy)
	for k, parts := range [outcome.Dimensions][]outcome.Part{partition.Zones, partition.Revisions} {
		for _, p := range parts {
			c := outcome.Label{}
			if p.Caller > 0 && p.Caller < len(names) {
				c = names[p.Caller]
			}
			o.parts[k].Add(c, p.Outcomes)
		}
	}
}
