package outcome

// Stream is the state of a connection on which a client reports request results to a relay or server.
type Stream struct {
	identity     string
	hash         uint64       // of identity
	lastSequence uint64       // highest batch number seen
	tick         int64        // of the latest batch
	batches      int          // number of batches in that tick
	caller       callerLabels // the client's zone and revision
}

// SetCaller sets the reporter's zone and revision for subsequent batches.
func (s *Stream) SetCaller(c Caller) { s.caller.set(c) }

// NewStream returns the state for a new connection with the given identity.
func NewStream(identity string) *Stream {
	return &Stream{identity: identity, hash: stableHash(identity)}
}

// Admit reports whether to accept a batch of request results. It rejects batches that are too large,
// repeated or too frequent. For a rejected batch, it adds batchSize to discarded[reason].
func (s *Stream) Admit(sequence uint64, batchSize int, tick int64, discarded map[DiscardReason]uint64) bool {
	switch {
	case batchSize > MaxBatchInstances:
		discarded[TooLarge] += uint64(batchSize)
		return false
	case sequence <= s.lastSequence:
		discarded[Repeated] += uint64(batchSize)
		return false
	}
	s.lastSequence = sequence
	if s.tick != tick {
		s.tick, s.batches = tick, 0
	}
	if s.batches++; s.batches > MaxBatches {
		discarded[TooMany] += uint64(batchSize)
		return false
	}
	if s.caller.invalid > 0 { // an invalid zone or revision name is counted, but rejects nothing
		discarded[Misnamed] += s.caller.invalid
	}
	return true
}

// MaxBatches limits the batches of request results accepted from a client per second. It allows for
// two reporting intervals that arrive in the same second, each split into two batches.
const MaxBatches = 4

// stableHash hashes text with FNV-1a, so that the result is the same on all machines.
func stableHash(text string) uint64 {
	const prime = 1099511628211
	h := uint64(14695981039346656037)
	for i := range len(text) {
		h = (h ^ uint64(text[i])) * prime
	}
	return h ^ h>>32 // ClientSet uses the low bits
}

// CompareWithPeers converts a client's request counts for one instance to Outcomes. It fills in how
// many failures to expect, given the client's failure rate at other instances. serviceTotal counts
// the client's requests to all instances, during the same second as these requests.
func (s *Stream) CompareWithPeers(serviceTotal Counts, requests, failed uint32, connRefused bool) (x Outcomes) {
	reporter := s.hash
	x.OK, x.Failed, x.Reporters = requests-failed, failed, x.Reporters.With(reporter)
	if connRefused {
		x.Refused = x.Refused.With(reporter)
	}
	others := serviceTotal.Results - uint64(requests)
	if others == 0 {
		if failed > 0 {
			x.Failing = x.Failing.With(reporter)
		}
		return x
	}
	rate := (serviceTotal.Failed - uint64(failed)) * 1000 / others
	x.Compared, x.ExpectedMilliFailures = requests, uint64(requests)*rate
	if uint64(failed)*1000 > uint64(requests)*(rate+failingMargin) {
		x.Failing = x.Failing.With(reporter)
	}
	return x
}

// Record adds the client's results for one instance to either healthyTotal or failingTotals.
// serviceTotal counts the client's requests to all instances. If at least half of those failed, the
// results go to failingTotals, under the client's zone and revision, which may be at fault.
func (s *Stream) Record(healthyTotal *Outcomes, failingTotals *[NumDimensions]Breakdown, serviceTotal Counts, results Outcomes) {
	if results.Failed > 0 {
		results.TopFailingClients = FailuresByClient{{Identity: s.identity, Sample: results.Sample()}}
	}
	if !s.caller.hasLabel() || !serviceTotal.mostlyFailed() { // unlabeled clients cannot be grouped
		Accumulate(healthyTotal, results)
		return
	}
	for k := range NumDimensions {
		failingTotals[k].Add(s.caller.labels[k], results)
	}
}

// NewTally returns the client's request totals for a service, labeled with its zone or revision.
func (s *Stream) NewTally(groupBy Dimension, serviceTotal Counts) Tally {
	out := Tally{Caller: s.caller.labels[groupBy], Results: serviceTotal.Results, Failed: serviceTotal.Failed, Reporters: ClientSet(0).With(s.hash)}
	if serviceTotal.mostlyFailed() {
		out.Failing = out.Reporters
	}
	return out
}
