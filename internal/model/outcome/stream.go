package outcome

// Stream is the state of a connection on which a client reports request results to a relay or server.
type Stream struct {
	identity string
	hash     uint64 // of identity
	last     uint64 // highest batch sequence number seen
	limiter  batchLimiter
	from     origin // the reporter's zone and revision
}

// SetCaller sets the reporter's zone and revision for subsequent batches.
func (t *Stream) SetCaller(c Caller) { t.from.set(c) }

// NewStream returns the state for a new connection with the given identity.
func NewStream(identity string) *Stream {
	return &Stream{identity: identity, hash: reporterHash(identity)}
}

// Admit reports whether to accept a batch, given its sequence number, row count and the current
// second. It counts the rows of rejected batches, and invalid caller names, in discarded.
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
	if !t.limiter.allow(now) {
		discarded[TooMany] += uint64(rows)
		return false
	}
	if t.from.invalid > 0 {
		discarded[Misnamed] += t.from.invalid
	}
	return true
}

// batchLimiter limits a client's reports per second, so that it cannot bypass [Cap] by sending more.
type batchLimiter struct {
	tick  int64
	count int
}

// MaxBatches limits the batches of request results accepted from a client per second. It allows for
// two reporting intervals that arrive in the same second, each split into two batches.
const MaxBatches = 4

// allow counts a batch received in the second tick, and reports whether it is within [MaxBatches].
func (b *batchLimiter) allow(tick int64) bool {
	if b.tick != tick {
		*b = batchLimiter{tick: tick}
	}
	b.count++
	return b.count <= MaxBatches
}

// reporterHash hashes a client identity with FNV-1a, so that the result is the same on all machines.
func reporterHash(identity string) uint64 {
	const prime = 1099511628211
	h := uint64(14695981039346656037)
	for i := range len(identity) {
		h = (h ^ uint64(identity[i])) * prime
	}
	return h ^ h>>32 // the sketch reads the low bits
}

// Compare returns the Outcomes of a client's n requests to one instance, judged against its failure
// rate at other instances. refused means that a connection was refused. all is the client's total for
// the service, including these requests. It must cover the same second, or a fault that hits every
// instance would make each look worse than the rest.
func (t *Stream) Compare(all Counts, n, failed uint32, refused bool) (x Outcomes) {
	reporter := t.hash
	x.OK, x.Failed, x.Reporters = n-failed, failed, x.Reporters.With(reporter)
	if refused {
		x.Refused = x.Refused.With(reporter)
	}
	others := all.Results - uint64(n)
	if others == 0 {
		if failed > 0 {
			x.Failing = x.Failing.With(reporter)
		}
		return x
	}
	rate := (all.Failed - uint64(failed)) * 1000 / others
	x.Compared, x.Expected = n, uint64(n)*rate
	if uint64(failed)*1000 > uint64(n)*(rate+failingMargin) {
		x.Failing = x.Failing.With(reporter)
	}
	return x
}

// Record adds the client's results x to an instance's totals in row, naming the client as the source
// of any failures. If the client has a zone or revision, and at least half of its requests to the
// service (all) failed, x is added to breakdown instead.
func (t *Stream) Record(row *Outcomes, breakdown *[Dimensions]Breakdown, all Counts, x Outcomes) {
	if x.Failed > 0 {
		x.Sources = Sources{{Identity: t.identity, Sample: x.Sample()}}
	}
	if !t.from.labeled() || !all.mostlyFailed() {
		Join(row, x)
		return
	}
	for k := range Dimensions {
		breakdown[k].Add(t.from.labels[k], x)
	}
}

// Tally labels f, the client's request totals for a service, with its zone or revision, as k selects.
func (t *Stream) Tally(k Dimension, f Counts) Tally {
	out := Tally{Caller: t.from.labels[k], Results: f.Results, Failed: f.Failed, Reporters: Sketch(0).With(t.hash)}
	if f.mostlyFailed() {
		out.Failing = out.Reporters
	}
	return out
}
