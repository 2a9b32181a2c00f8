package evidence

import (
	"slices"

	"github.com/fairlead-platform/fairlead/internal/model/outcome"
)

// Batch is one reporter's second. Numbers rise; a number that was taken before
// is not taken again.
type Batch struct {
	Number uint64
	Caller outcome.Caller
	Rows   []outcome.Row
}

// Reporter is one stream of one caller, by its identity.
type Reporter struct {
	outcome.Stream
	batch map[*service]outcome.Counts // of the batch in hand; kept to be used again
}

// NewReporter makes the state of a reporter, by its identity.
func NewReporter(identity string) *Reporter {
	return &Reporter{Stream: *outcome.NewStream(identity), batch: map[*service]outcome.Counts{}}
}

// Outcomes takes a batch in. Rows that cannot be attributed are discarded one
// by one; the rest counts.
func (in *Ingest) Outcomes(r *Reporter, b Batch) {
	in.mu.Lock()
	defer in.mu.Unlock()
	r.From(b.Caller)
	if !r.Admit(b.Number, len(b.Rows), in.tick, in.discarded) {
		return
	}
	shared := in.speakers.Shared(&r.Stream, in.tick)
	clear(r.batch)
	in.batches += 2
	in.found = in.found[:0]
	for i := range b.Rows { // in a loop of their own, the cache misses of these lookups overlap
		o, n, failed := in.row(&b.Rows[i])
		in.found = append(in.found, found{o, n, failed})
	}
	// Sum the reporter's results per service, with one map update for each run of a service's rows.
	var current *service
	var total outcome.Counts
	for i, x := range in.found {
		if x.o == nil || !x.o.once(in.batches) {
			continue
		}
		x.o.stats.AddRow(&b.Rows[i])
		if x.o.service != current {
			if current != nil {
				r.batch[current] = total
			}
			current, total = x.o.service, r.batch[x.o.service]
		}
		total.Add(outcome.Counts{Results: uint64(x.n), Failed: uint64(x.failed)})
	}
	if current != nil {
		r.batch[current] = total
	}
	for s, f := range r.batch {
		for k := range outcome.Dimensions {
			if f.Results > 0 {
				in.tell(s, k, r.Tally(k, f))
			}
		}
	}
	for i, x := range in.found {
		switch {
		case x.o == nil:
			in.refuse(&b.Rows[i])
		case !x.o.once(in.batches + 1):
			in.discarded[outcome.TooMany]++
		default:
			if x.o.service != current {
				current, total = x.o.service, r.batch[x.o.service]
			}
			in.add(r, shared, x, total, &b.Rows[i])
		}
	}
}

// found is the instance that a row of the batch in hand is about, and its capped
// counts.
type found struct {
	o         *open
	n, failed uint32
}

// once says whether this is the first row about the instance in a pass over a
// batch: a batch has one of each.
func (o *open) once(pass uint64) bool {
	first := o.pass != pass
	o.pass = pass
	return first
}

// row is the instance that a row is about, and its capped counts.
func (in *Ingest) row(row *outcome.Row) (o *open, n, failed uint32) {
	o = in.instances.Get(row.Instance)
	if o == nil || !o.heard || !row.Valid() {
		return nil, 0, 0
	}
	n, failed = row.Capped()
	return o, n, failed
}

// refuse counts a row that does not count, by the reason.
func (in *Ingest) refuse(row *outcome.Row) {
	switch o := in.instances.Get(row.Instance); {
	case o == nil:
		in.discarded[outcome.UnknownInstance]++
	case !o.Profile.Outcomes:
		in.discarded[outcome.Undeclared]++
		o.service.undeclared.outcomes = in.tick
	default:
		in.discarded[outcome.OutOfRange]++
	}
}

// add puts a row to the instance's open second. Shared says that others report by the
// same identity.
func (in *Ingest) add(r *Reporter, shared bool, f found, all outcome.Counts, row *outcome.Row) {
	if f.n == 0 {
		return
	}
	o := f.o
	x := r.Compare(all, f.n, f.failed, row.Refused > 0)
	x.Unanswered = min(row.Unanswered, f.failed)
	if shared {
		if o.voices == nil {
			o.voices = &outcome.Quota{}
		}
		if x = o.voices.Scale(x, in.tick); x.OK+x.Failed == 0 {
			return
		}
	}
	in.touch(o)
	r.Record(&o.row, &o.parts, all, x)
	if x.Refusing != 0 {
		in.refusal(o)
	}
	if o.early != in.tick {
		o.service.now.AddRow(x)
	}
}

// compare gives what came from reporters that called no sibling in this second
// the siblings' results by all reporters to be compared with.
func (o *open) compare() {
	alone := uint64(o.row.OK + o.row.Failed - o.row.Compared)
	others := o.service.now.Results - uint64(o.row.OK+o.row.Failed)
	if alone == 0 || others == 0 {
		return
	}
	rate := (o.service.now.Failed - uint64(o.row.Failed)) * 1000 / others
	o.row.Compared += uint32(alone)
	o.row.Expected += alone * rate
	o.row.Sources = slices.Clone(o.row.Sources)
	for i := range o.row.Sources {
		s := &o.row.Sources[i]
		s.Compared, s.Expected = s.Results, s.Expected+(s.Results-s.Compared)*rate
	}
}
