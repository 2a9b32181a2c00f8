package outcome

import (
	"cmp"
	"maps"
	"slices"
)

// Observation is one client's request results for one instance in one second, as a relay sees them.
type Observation struct {
	Instance                        string
	OK, Failed, Refused, Unanswered uint32  // Failed includes Refused and Unanswered
	Timing                          *Timing // nil if not measured
}

// MergedOutcomes sums one second of request results for an instance from all clients of a relay.
type MergedOutcomes struct {
	Instance  string
	Outcomes            // totals, capped per client
	Partition           // the same totals, split by whether most of a client's requests failed
	Stats     Stats     // uncapped request counts and timings
	Samples   SampleSet // latencies, capped per client
}

// Partition splits an instance's request results between failing and healthy clients. A client is
// failing if at least half of its requests to the service failed. Without failing clients, all fields
// are zero.
type Partition struct {
	Zones, Revisions []Subtotal // the failing clients' results, grouped in two ways
	Healthy          Outcomes   // all other clients' results
}

// Subtotal holds an instance's request results from callers in one zone or revision.
type Subtotal struct {
	LabelIndex int // 1-based index of the name in MergedBatch.Labels, or 0 if unknown
	Outcomes
}

// ServiceSubtotal sums a service's request results from callers in one zone or revision.
type ServiceSubtotal struct {
	Service            string
	IsRevision         bool // the callers share a revision rather than a zone
	LabelIndex         int  // 1-based index into MergedBatch.Labels; 0 is a placeholder for unnamed callers
	Results, Failed    uint64
	Reporters, Failing ClientSet // all clients, and those with at least 50% errors
}

// MergedBatch is what a relay sends each second: the sum of its clients' request results.
type MergedBatch struct {
	Sequence         uint64            // increases on a stream; set by the sender
	Instances        []MergedOutcomes  // totals per instance, in order of first report
	ServiceSubtotals []ServiceSubtotal // one entry per service and caller zone or revision, sorted by service
	Labels           []string          // zone and revision names, referred to by index
	Loads            []Load            // one entry per revision; set by the sender
	RevisionSamples  []RevisionSample  // only for services with several revisions; set by the sender
	Reports          int               // number of client reports merged
}

// MaxBatchLabels limits the zone and revision names in a [MergedBatch]. Further names are omitted.
const MaxBatchLabels = 10_000

// Merger sums the request results that clients report to a relay. It uses the server's rules, so that
// totals are the same with or without a relay. Its memory use is proportional to the number of
// instances. It is not safe for concurrent use.
type Merger struct {
	// ServiceOf returns an instance's service according to the relay's cached views.
	ServiceOf func(instance string) (service string, known bool)

	pending      map[string]*pendingTotals // this second's totals, by instance ID
	order        []*pendingTotals          // values of pending, in order of first report
	tick         int64                     // the current second; Flush advances it
	reports      int                       // reports merged in this second
	passID       uint64                    // numbers each pass over a report, to detect duplicates
	discarded    map[DiscardReason]uint64
	reportTotals map[string]Counts                  // the current report's totals, keyed by service
	tallies      map[string]*[NumDimensions][]Tally // totals per caller zone and revision, by service
	unlabeled    map[string]*[NumDimensions]bool    // services with callers of unknown zone or revision
	identities   IdentityTracker
	quotas       map[string]*Quota // per-client limits on results, by instance ID
}

// pendingTotals accumulates an instance's request results for the current second.
type pendingTotals struct {
	MergedOutcomes
	stats         Accumulator
	failingTotals [NumDimensions]Breakdown // results from clients whose requests mostly failed
	lastPassID    uint64                   // used to detect an instance listed twice in one report
}

// NewMerger returns an empty Merger. service looks up the service that an instance belongs to.
func NewMerger(service func(instance string) (string, bool)) *Merger {
	return &Merger{ServiceOf: service, pending: map[string]*pendingTotals{}, discarded: map[DiscardReason]uint64{}, reportTotals: map[string]Counts{}, tallies: map[string]*[NumDimensions][]Tally{}, unlabeled: map[string]*[NumDimensions]bool{}, identities: IdentityTracker{}, quotas: map[string]*Quota{}}
}

// Add merges one client report. It skips observations that are invalid or name unknown instances.
// It returns false if it rejects the whole report; see [Stream.Admit].
func (m *Merger) Add(stream *Stream, sequence uint64, observations []Observation) (admitted bool) {
	if !stream.Admit(sequence, len(observations), m.tick, m.discarded) {
		return false
	}
	m.reports++
	shared := m.identities.RecordReport(stream, m.tick)
	clear(m.reportTotals)
	m.passID += 2
	for i := range observations { // first pass: per-service totals for the peer comparison
		if service, row, ok := m.parseObservation(&observations[i]); ok && m.markSeen(observations[i].Instance, m.passID) {
			n, failed := row.Capped()
			f := m.reportTotals[service]
			m.reportTotals[service] = Counts{f.Results + uint64(n), f.Failed + uint64(failed)}
		}
	}
	for service, f := range m.reportTotals {
		for k := range NumDimensions {
			if f.Results > 0 {
				m.addTally(service, k, stream.NewTally(k, f))
			}
		}
	}
	for i := range observations {
		switch service, row, ok := m.parseObservation(&observations[i]); {
		case !ok && row.Valid():
			m.discarded[UnknownInstance]++
		case !ok:
			m.discarded[OutOfRange]++
		case !m.markSeen(observations[i].Instance, m.passID+1):
			m.discarded[TooMany]++
		default:
			m.addCounts(stream, shared, observations[i].Instance, m.reportTotals[service], row)
		}
	}
	return true
}

// parseObservation returns an observation's service and request counts. ok is false if the counts are
// invalid or the instance is unknown.
func (m *Merger) parseObservation(s *Observation) (service string, row InstanceCounts, ok bool) {
	row = InstanceCounts{OK: s.OK, Failed: s.Failed, Refused: s.Refused, Unanswered: s.Unanswered, Timing: s.Timing}
	service, ok = m.ServiceOf(s.Instance)
	return service, row, ok && row.Valid()
}

// markSeen marks an instance as seen in one pass over a client's report, and reports whether this
// is its first occurrence in that pass. It creates the instance's totals for this second if needed.
func (m *Merger) markSeen(instance string, passID uint64) bool {
	x := m.pending[instance]
	if x == nil {
		x = &pendingTotals{MergedOutcomes: MergedOutcomes{Instance: instance}}
		m.pending[instance] = x
		m.order = append(m.order, x)
	}
	first := x.lastPassID != passID
	x.lastPassID = passID
	return first
}

// addCounts merges a client's request counts for one instance. serviceTotal is that client's total
// across all instances. sharesQuota is true if other streams use the same client identity.
func (m *Merger) addCounts(stream *Stream, sharesQuota bool, instance string, serviceTotal Counts, counts InstanceCounts) {
	n, failed := counts.Capped()
	o := m.pending[instance]
	o.stats.AddCounts(&counts)
	stream.SampleLatency(&o.Samples, &counts)
	if n == 0 {
		return
	}
	x := stream.CompareWithPeers(serviceTotal, n, failed, counts.Refused > 0)
	x.Unanswered = min(counts.Unanswered, failed)
	if sharesQuota {
		if m.quotas[instance] == nil {
			m.quotas[instance] = &Quota{}
		}
		x = m.quotas[instance].Scale(x, m.tick)
	}
	if x.OK+x.Failed > 0 {
		stream.Record(&o.Outcomes, &o.failingTotals, serviceTotal, x)
	}
}

// addTally adds a client's request totals for a service to those of its zone or revision.
func (m *Merger) addTally(service string, k Dimension, t Tally) {
	if t.Caller == (Label{}) {
		if m.unlabeled[service] == nil {
			m.unlabeled[service] = &[NumDimensions]bool{}
		}
		m.unlabeled[service][k] = true
		return
	}
	if m.tallies[service] == nil {
		m.tallies[service] = &[NumDimensions][]Tally{}
	}
	all := &m.tallies[service][k]
	if at, _ := FindOrInsert(all, t.Caller, func(x Tally) Label { return x.Caller }, func() Tally { return Tally{Caller: t.Caller} }); at >= 0 {
		(*all)[at].Add(&t)
	}
}

// Flush ends the current second and returns the reports merged during it as one batch.
func (m *Merger) Flush() MergedBatch {
	out := MergedBatch{Reports: m.reports}
	indexes := map[Label]int{} // 1-based index into Labels
	for _, x := range m.order {
		healthy := x.Outcomes
		x.Outcomes, x.Stats = Total(healthy, &x.failingTotals), x.stats.Stats()
		if x.stats.Empty() {
			continue
		}
		if len(x.failingTotals[ByZone]) > 0 {
			x.Partition = Partition{out.encodeBreakdown(x.failingTotals[ByZone], indexes), out.encodeBreakdown(x.failingTotals[ByRevision], indexes), healthy}
		}
		out.Instances = append(out.Instances, x.MergedOutcomes)
	}
	for service, all := range m.tallies {
		for k := range NumDimensions {
			for _, t := range all[k] {
				out.ServiceSubtotals = append(out.ServiceSubtotals, ServiceSubtotal{service, k == ByRevision, out.labelIndex(t.Caller, indexes), t.Results, t.Failed, t.Reporters, t.Failing})
			}
		}
	}
	for service, some := range m.unlabeled {
		for k := range NumDimensions {
			if some[k] && m.tallies[service] != nil {
				out.ServiceSubtotals = append(out.ServiceSubtotals, ServiceSubtotal{Service: service, IsRevision: k == ByRevision})
			}
		}
	}
	slices.SortStableFunc(out.ServiceSubtotals, func(a, b ServiceSubtotal) int { return cmp.Compare(a.Service, b.Service) })
	m.pending, m.order, m.reports = map[string]*pendingTotals{}, nil, 0
	clear(m.tallies)
	clear(m.unlabeled)
	m.identities.Expire(m.tick)
	maps.DeleteFunc(m.quotas, func(_ string, v *Quota) bool { return m.tick-v.tick > expiryInterval })
	m.tick++
	return out
}

// labelIndex returns the 1-based index of a zone or revision name in b.Labels, adding it if needed.
// It returns 0 if the name is empty or b.Labels is full. indexes caches earlier results.
func (b *MergedBatch) labelIndex(name Label, indexes map[Label]int) int {
	at, known := indexes[name]
	if !known && name != (Label{}) && len(b.Labels) < MaxBatchLabels {
		b.Labels = append(b.Labels, name.Value())
		at = len(b.Labels)
		indexes[name] = at
	}
	return at
}

// encodeBreakdown converts request results per caller zone or revision to their wire form, in which
// each name is an index into b.Labels.
func (b *MergedBatch) encodeBreakdown(breakdown Breakdown, indexes map[Label]int) (out []Subtotal) {
	for _, p := range breakdown {
		out = append(out, Subtotal{b.labelIndex(p.Caller, indexes), p.Outcomes})
	}
	return out
}

// Discarded returns the number of discarded observations by reason.
func (m *Merger) Discarded() map[DiscardReason]uint64 { return m.discarded }
