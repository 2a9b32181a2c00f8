package outcome

// Stream is the state of one reporter's connection to a relay or server.
type Stream struct {
	identity string
	hash     uint64
	last     uint64
	taken    batches
	from     origin
}

// From says where the reporter's calls come from, from its next second on.
func (t *Stream) From(c Caller) { t.from.say(c) }

// NewStream makes the state of a reporter.
func NewStream(identity string) *Stream {
	return &Stream{identity: identity, hash: reporterHash(identity)}
}

// Admit reports whether a batch counts in the current tick. Rejected rows and invalid caller names
// are added to discarded.
func (t *Stream) Admit(number uint64, rows int, now int64, discarded map[Reason]uint64) bool {
	switch {
	case rows > MaxRows:
		discarded[TooLarge] += uint64(rows)
		return false
	case number <= t.last:
		discarded[Repeated] += uint64(rows)
		return false
	}
	t.last = number
	if !t.taken.more(now) {
		discarded[TooMany] += uint64(rows)
		return false
	}
	if t.from.misnamed > 0 {
		discarded[Misnamed] += t.from.misnamed
	}
	return true
}

// batches counts a reporter's batches of a second: many of them buy no more
// weight than many results do.
type batches struct {
	tick  int64
	count int
}

// MaxBatches of a reporter count in a second: two of its own seconds may come
// within one of ours, each longer than a batch.
const MaxBatches = 4

// more says whether one more counts in the second.
func (b *batches) more(tick int64) bool {
	if b.tick != tick {
		*b = batches{tick: tick}
	}
	b.count++
	return b.count <= MaxBatches
}

// reporterHash makes the bit of a reporter the same on every machine: sealed
// rows are compared between them.
func reporterHash(identity string) uint64 {
	const prime = 1099511628211
	h := uint64(14695981039346656037)
	for i := range len(identity) {
		h = (h ^ uint64(identity[i])) * prime
	}
	return h ^ h>>32 // the sketch reads the low bits
}

// Compare rates capped counts against the reporter's results at the service's other instances in
// the same second; against earlier seconds, a shared fault would look like an outlier everywhere.
// The totals in all include this instance.
func (t *Stream) Compare(all Counts, n, failed uint32, refused bool) (x Outcomes) {
	reporter := t.hash
	x.OK, x.Failed, x.Reporters = n-failed, failed, x.Reporters.With(reporter)
	if refused {
		x.Refusing = x.Refusing.With(reporter)
	}
	others := all.Results - uint64(n)
	if others == 0 {
		if failed > 0 {
			x.Hurt = x.Hurt.With(reporter)
		}
		return x
	}
	rate := (all.Failed - uint64(failed)) * 1000 / others
	x.Compared, x.Expected = n, uint64(n)*rate
	if uint64(failed)*1000 > uint64(n)*(rate+hurtBy) {
		x.Hurt = x.Hurt.With(reporter)
	}
	return x
}

// Record adds x to row, or to the per-caller breakdown if most of the reporter's requests to the
// service failed. It names the reporter as the source of any failures.
func (t *Stream) Record(row *Outcomes, apart *[Dimensions]Breakdown, all Counts, x Outcomes) {
	if x.Failed > 0 {
		x.Sources = Sources{{Identity: t.identity, Sample: x.Sample()}}
	}
	if !t.from.named() || !all.fails() {
		Join(row, x)
		return
	}
	for k := range Dimensions {
		apart[k].Add(t.from.names[k], x)
	}
}

// Tally returns the reporter's totals for a service, labeled with its zone or revision.
func (t *Stream) Tally(k Dimension, f Counts) Tally {
	out := Tally{Caller: t.from.names[k], Results: f.Results, Failed: f.Failed, Reporters: Sketch(0).With(t.hash)}
	if f.fails() {
		out.Failing = out.Reporters
	}
	return out
}
