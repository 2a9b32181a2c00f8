package outcome

import (
	"cmp"
	"maps"
	"slices"
	"strings"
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
	Instances        []MergedOutcomes  // totals per instance, grouped by service
	ServiceSubtotals []ServiceSubtotal // one entry per service and caller zone or revision, sorted by service
	Labels           []string          // zone and revision names, referred to by index
	Loads            []Load            // one entry per revision; set by the sender
	RevisionSamples  []RevisionSample  // only for services with several revisions; set by the sender
	Calls            []Calls           // of the last CallPeriodTicks seconds, or none; set by the sender
	Reports          int               // number of client reports merged
}

// MaxBatchLabels limits the zone and revision names in a [MergedBatch]. Further names are omitted.
const MaxBatchLabels = 10_000

// Merger sums the request results that clients report to a relay. It uses the server's rules, so that
// totals are the same with or without a relay. Its memory use is proportional to the number of
// instances. It is not safe for concurrent use.
type Merger struct {
	serviceOf func(instance string) (service string, known bool)

	instances  map[string]*instanceTotals // recently reported instances, by ID
	services   map[string]*serviceTotals  // their services, by name
	active     []*serviceTotals           // services reported in this second, in order of first report
	tick       int64                      // the current second; Flush advances it
	reports    int                        // reports merged in this second
	passID     uint64                     // numbers each pass over a report, to detect duplicates
	accepted   uint64
	discarded  map[DiscardReason]uint64
	identities IdentityTracker

	// Reused by Add.
	reported         []*instanceTotals
	reportedServices []*serviceTotals
	// Reused by Flush.
	rows       []MergedOutcomes
	histograms Histogram
}

// serviceTotals accumulates a service's request results for the current second.
type serviceTotals struct {
	name       string
	known      int               // its entries in Merger.instances
	instances  []*instanceTotals // those reported in this second
	report     Counts            // totals of the report that lastPassID identifies
	lastPassID uint64
	tallies    [NumDimensions][]Tally // totals per caller zone and revision
	unlabeled  [NumDimensions]bool    // some caller's zone or revision is unknown
}

// instanceTotals accumulates an instance's request results for one second.
type instanceTotals struct {
	id         string
	service    *serviceTotals
	tick       int64  // the second that the totals cover
	lastPassID uint64 // used to detect an instance listed twice in one report
	quota      Quota

	healthy       Outcomes
	failingTotals [NumDimensions]Breakdown // results from clients whose requests mostly failed
	samples       SampleSet
	samplesBuf    [2]LatencySamples // inline storage for samples
	stats         Accumulator
}

// NewMerger returns an empty Merger. serviceOf looks up the service that an instance belongs to. The
// Merger remembers the result until [Merger.Forget] is called.
func NewMerger(serviceOf func(instance string) (string, bool)) *Merger {
	return &Merger{
		serviceOf: serviceOf, instances: map[string]*instanceTotals{}, services: map[string]*serviceTotals{},
		discarded: map[DiscardReason]uint64{}, identities: IdentityTracker{},
	}
}

// Service returns the service of an instance, or "" if the instance is unknown.
func (m *Merger) Service(instance string) string {
	if x := m.lookUp(instance); x != nil {
		return x.service.name
	}
	return ""
}

// lookUp returns an instance's totals, or nil if the instance is unknown.
func (m *Merger) lookUp(instance string) *instanceTotals {
	if x := m.instances[instance]; x != nil {
		return x
	}
	name, known := m.serviceOf(instance)
	if !known {
		return nil
	}
	s := m.services[name]
	if s == nil {
		s = &serviceTotals{name: name}
		m.services[name] = s
	}
	s.known++
	x := &instanceTotals{id: strings.Clone(instance), service: s, tick: m.tick - 1}
	x.samples, m.instances[x.id] = x.samplesBuf[:0], x
	return x
}

// Forget makes the Merger look up an instance's service again. Results that it has merged are kept.
func (m *Merger) Forget(instance string) {
	if x := m.instances[instance]; x != nil {
		delete(m.instances, instance)
		x.service.known--
	}
}

// Add merges one client report. It skips observations that are invalid or name unknown instances.
// It returns false if it rejects the whole report; see [Stream.Admit].
func (m *Merger) Add(stream *Stream, sequence uint64, observations []Observation) (admitted bool) {
	if !stream.Admit(sequence, len(observations), m.tick, m.discarded) {
		return false
	}
	m.reports++
	shared := m.identities.RecordReport(stream, m.tick)
	m.passID += 2
	m.reported, m.reportedServices = m.reported[:0], m.reportedServices[:0]
	for i := range observations { // first pass: per-service totals for the peer comparison
		x, row := m.lookUp(observations[i].Instance), observations[i].counts()
		m.reported = append(m.reported, x)
		if x == nil || !row.Valid() || !m.markSeen(x, m.passID) {
			continue
		}
		s := x.service
		if s.lastPassID != m.passID {
			s.lastPassID, s.report = m.passID, Counts{}
			m.reportedServices = append(m.reportedServices, s)
		}
		n, failed := row.Capped()
		s.report.Add(Counts{uint64(n), uint64(failed)})
	}
	for _, s := range m.reportedServices {
		for k := range NumDimensions {
			if s.report.Results > 0 {
				s.addTally(k, stream.NewTally(k, s.report))
			}
		}
	}
	for i, x := range m.reported {
		switch row := observations[i].counts(); {
		case !row.Valid():
			m.discarded[OutOfRange]++
		case x == nil:
			m.discarded[UnknownInstance]++
		case !m.markSeen(x, m.passID+1):
			m.discarded[TooMany]++
		default:
			m.accepted++
			x.add(stream, shared, &row)
		}
	}
	return true
}

func (o *Observation) counts() InstanceCounts {
	return InstanceCounts{OK: o.OK, Failed: o.Failed, Refused: o.Refused, Unanswered: o.Unanswered, Timing: o.Timing}
}

// markSeen marks an instance as seen in one pass over a client's report, and reports whether this
// is its first occurrence in that pass. It starts the instance's totals for this second if needed.
func (m *Merger) markSeen(x *instanceTotals, passID uint64) bool {
	if x.tick != m.tick {
		x.tick, x.healthy, x.failingTotals, x.samples, x.stats = m.tick, Outcomes{}, [NumDimensions]Breakdown{}, x.samples[:0], Accumulator{}
		if len(x.service.instances) == 0 {
			m.active = append(m.active, x.service)
		}
		x.service.instances = append(x.service.instances, x)
	}
	first := x.lastPassID != passID
	x.lastPassID = passID
	return first
}

// add merges a client's request counts. sharesQuota is true if other streams use the same client
// identity.
func (t *instanceTotals) add(stream *Stream, sharesQuota bool, counts *InstanceCounts) {
	n, failed := counts.Capped()
	t.stats.AddCounts(counts)
	stream.SampleLatency(&t.samples, counts)
	if n == 0 {
		return
	}
	x := stream.CompareWithPeers(t.service.report, n, failed, counts.Refused > 0)
	x.Unanswered = min(counts.Unanswered, failed)
	if sharesQuota {
		x = t.quota.Scale(x, t.tick)
	}
	if x.OK+x.Failed > 0 {
		stream.Record(&t.healthy, &t.failingTotals, t.service.report, x)
	}
}

// addTally adds a client's request totals for the service to those of its zone or revision.
func (s *serviceTotals) addTally(k Dimension, t Tally) {
	if t.Caller == (Label{}) {
		s.unlabeled[k] = true
		return
	}
	if at, _ := FindOrInsert(&s.tallies[k], t.Caller, func(x Tally) Label { return x.Caller }, func() Tally { return Tally{Caller: t.Caller} }); at >= 0 {
		s.tallies[k][at].Add(&t)
	}
}

// Flush ends the current second and returns the reports merged during it as one batch. The batch is
// valid until the next call to Add or Flush.
func (m *Merger) Flush() MergedBatch {
	out := MergedBatch{Reports: m.reports, Instances: m.rows[:0]}
	indexes := map[Label]int{} // 1-based index into Labels
	m.histograms = m.histograms[:0]
	for _, s := range m.active {
		for _, x := range s.instances {
			if x.stats.Empty() {
				continue
			}
			row := MergedOutcomes{Instance: x.id, Outcomes: Total(x.healthy, &x.failingTotals), Stats: x.stats.AppendStats(&m.histograms), Samples: x.samples}
			if len(x.failingTotals[ByZone]) > 0 {
				row.Partition = Partition{out.encodeBreakdown(x.failingTotals[ByZone], indexes), out.encodeBreakdown(x.failingTotals[ByRevision], indexes), x.healthy}
			}
			out.Instances = append(out.Instances, row)
		}
		s.instances = s.instances[:0]
		s.flushTallies(&out, indexes)
	}
	slices.SortStableFunc(out.ServiceSubtotals, func(a, b ServiceSubtotal) int { return cmp.Compare(a.Service, b.Service) })
	m.rows, m.active, m.reports = out.Instances, nil, 0
	m.expire()
	m.tick++
	return out
}

// flushTallies moves the service's totals per caller zone and revision to out.
func (s *serviceTotals) flushTallies(out *MergedBatch, labelIndexes map[Label]int) {
	labeled := len(s.tallies[ByZone])+len(s.tallies[ByRevision]) > 0
	for k := range NumDimensions {
		for _, t := range s.tallies[k] {
			out.ServiceSubtotals = append(out.ServiceSubtotals, ServiceSubtotal{s.name, k == ByRevision, out.labelIndex(t.Caller, labelIndexes), t.Results, t.Failed, t.Reporters, t.Failing})
		}
		if s.unlabeled[k] && labeled {
			out.ServiceSubtotals = append(out.ServiceSubtotals, ServiceSubtotal{Service: s.name, IsRevision: k == ByRevision})
		}
		s.tallies[k], s.unlabeled[k] = s.tallies[k][:0], false
	}
}

// expire forgets idle clients, instances and services. It acts once every expiryInterval ticks.
func (m *Merger) expire() {
	if m.identities.Expire(m.tick); m.tick%expiryInterval != 0 {
		return
	}
	for id, x := range m.instances {
		if m.tick-x.tick > expiryInterval {
			m.Forget(id)
		}
	}
	maps.DeleteFunc(m.services, func(_ string, s *serviceTotals) bool { return s.known == 0 })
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

// Accepted returns the number of observations that were merged.
func (m *Merger) Accepted() uint64 { return m.accepted }
