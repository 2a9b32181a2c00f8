package evidence

import "github.com/fairlead-platform/fairlead/internal/model/outcome"

// Relay is one relay's stream. It belongs to one goroutine at a time.
type Relay struct{ last uint64 }

// MergedRow is what a relay's reporters saw of one instance, by its handle.
type MergedRow struct {
	Instance uint32
	outcome.Outcomes
	outcome.Apart
	Stats outcome.Stats
}

// MergedBatch is a relay's second, by handles.
type MergedBatch struct {
	Number  uint64
	Reports uint32 // what so many could not have said is discarded
	Callers []string
	Groups  []outcome.Group
	Rows    []MergedRow
}

// mostMerged reporters of a relay in a second are believed: what each may say of
// an instance adds up to less than a row holds.
const mostMerged = 1 << 20

// Merged takes a relay's second in.
func (in *Ingest) Merged(r *Relay, b MergedBatch) {
	in.mu.Lock()
	defer in.mu.Unlock()
	switch {
	case len(b.Rows) > outcome.MaxMerged || len(b.Groups) > outcome.MaxMerged || len(b.Callers) > outcome.MaxCallers:
		in.discarded[outcome.TooLarge] += uint64(len(b.Rows))
		return
	case b.Number <= r.last:
		in.discarded[outcome.Repeated] += uint64(len(b.Rows))
		return
	}
	r.last, b.Reports = b.Number, min(b.Reports, mostMerged)
	names := in.names(b.Callers)
	for i := range b.Groups {
		in.told(&b.Groups[i], b.Reports, names)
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
		case !outcome.Plausible(x, b.Reports) || !b.Rows[i].Apart.SumsTo(x):
			in.discarded[outcome.OutOfRange]++
		default:
			o.stats.Add(&b.Rows[i].Stats)
			if x.OK+x.Failed == 0 {
				continue
			}
			in.touch(o)
			o.merge(x, &b.Rows[i].Apart, names)
			if x.Refusing != 0 {
				in.refusal(o)
			}
			if o.early != in.tick {
				o.service.now.Results += uint64(x.OK + x.Failed)
				o.service.now.Failed += uint64(x.Failed)
			}
		}
	}
}

// names of a relay's second, by their places.
func (in *Ingest) names(texts []string) []outcome.Label {
	out := make([]outcome.Label, len(texts)+1)
	for i, text := range texts {
		ok := false
		if out[i+1], ok = outcome.ParseLabel(text); !ok {
			in.discarded[outcome.Misnamed]++
		}
	}
	return out
}

// told takes in what a relay's reporters of one name saw of a service in all. What
// so many could not have said is discarded.
func (in *Ingest) told(g *outcome.Group, reports uint32, names []outcome.Label) {
	t := outcome.Tally{Results: g.Results, Failed: g.Failed, Reporters: g.Reporters, Failing: g.Failing}
	if g.Caller > 0 && g.Caller < len(names) {
		t.Caller = names[g.Caller]
	}
	s := in.services[g.Service]
	switch {
	case s == nil: // its instances are gone
		return
	case g.Failed > g.Results, g.Results > outcome.Cap*outcome.MaxRows*uint64(reports), g.Failing&^g.Reporters != 0, uint64(g.Reporters.Count()) > uint64(reports):
		in.discarded[outcome.OutOfRange]++
		return
	}
	k := outcome.ByZone
	if g.Revision {
		k = outcome.ByRevision
	}
	in.tell(s, k, t)
}

// merge puts what a relay's reporters saw to what others saw.
func (o *open) merge(x *outcome.Outcomes, apart *outcome.Apart, names []outcome.Label) {
	if len(apart.Zones) == 0 {
		outcome.Join(&o.row, *x)
		return
	}
	outcome.Join(&o.row, apart.Well)
	for k, told := range [outcome.Dimensions][]outcome.Part{apart.Zones, apart.Revisions} {
		for _, p := range told {
			c := outcome.Label{}
			if p.Caller > 0 && p.Caller < len(names) {
				c = names[p.Caller]
			}
			o.parts[k].Add(c, p.Outcomes)
		}
	}
}
