package outcome

import "github.com/fairlead-platform/fairlead/internal/base/authz"

// Stream is the state of a connection on which a client reports request results to a relay or server.
type Stream struct {
	identity  string
	caller    authz.Caller // identity, parsed
	hash      uint64       // of identity
	isGateway bool
	group     string

	lastSequence uint64       // highest batch number seen
	tick         int64        // of the latest batch
	batches      int          // number of batches in that tick
	labels       callerLabels // the client's zone and revision
}

// NewStream returns the state for a new connection. identity has the form ROLE/NAME or agent/NAME/WORKLOAD.
// group names the clients whose requests are summed with this one's for the comparison of revisions. If it is
// empty, they do not count there.
func NewStream(identity, group string) *Stream {
	return &Stream{
		identity: identity, caller: authz.ParseCaller(identity), hash: stableHash(identity), group: group,
		isGateway: ClientFailures{Identity: identity}.IsGateway(),
	}
}

// admit reports whether to accept a report. It rejects those that are too large, repeated or too frequent, and
// counts their rows.
func (s *Stream) admit(r Report, tick int64, discarded *Discards) bool {
	switch {
	case len(r.Rows) > MaxBatchInstances:
		discarded.Add(TooLarge, len(r.Rows))
		return false
	case r.Sequence <= s.lastSequence:
		discarded.Add(Repeated, len(r.Rows))
		return false
	}
	s.lastSequence = r.Sequence
	if s.tick != tick {
		s.tick, s.batches = tick, 0
	}
	if s.batches++; s.batches > MaxBatches {
		discarded.Add(TooMany, len(r.Rows))
		return false
	}
	s.labels.set(r.Caller)
	discarded.Add(Misnamed, s.labels.invalid) // an invalid zone or revision name is counted, but rejects nothing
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

// compareWithPeers converts a client's request counts for one instance to Outcomes. It fills in how
// many failures to expect, given the client's failure rate at other instances. serviceTotal counts
// the client's requests to all instances, during the same second as these requests.
func (s *Stream) compareWithPeers(serviceTotal Counts, requests, failed uint32, connRefused bool) (x Outcomes) {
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

// record adds the client's results for one instance to its row. serviceTotal counts the client's requests to
// all instances. If at least half of those failed, the results are kept under the client's zone and revision,
// which may be at fault.
func (s *Stream) record(row *Row, serviceTotal Counts, results Outcomes) {
	if results.Failed > 0 {
		results.TopFailingClients = FailuresByClient{{Identity: s.identity, Sample: results.Sample()}}
	}
	if !s.labels.hasLabel() || !serviceTotal.mostlyFailed() { // unlabeled clients cannot be grouped
		Accumulate(&row.Healthy, &results)
		return
	}
	if row.Failing == nil {
		row.Failing = new(FailingCallers)
	}
	for k := range NumDimensions {
		row.Failing[k].Add(s.labels.labels[k], results)
	}
}

// newTally returns the client's request totals for a service, labeled with its zone or revision.
func (s *Stream) newTally(groupBy Dimension, serviceTotal Counts) Tally {
	out := Tally{Caller: s.labels.labels[groupBy], Results: serviceTotal.Results, Failed: serviceTotal.Failed, Reporters: ClientSet(0).With(s.hash)}
	if serviceTotal.mostlyFailed() {
		out.Failing = out.Reporters
	}
	return out
}
