package outcome

import (
	"cmp"
	"maps"
	"slices"
)

// Observation is one client's request results for one instance in one second. Unlike [Row], it names
// the instance by ID, because relays do not know the numbers that the server assigns to instances.
type Observation struct {
	Instance                        string
	OK, Failed, Refused, Unanswered uint32  // Failed includes Refused and Unanswered
	Timing                          *Timing // nil if not measured
}

// Merged sums one second of request results for an instance from all clients of a relay.
type Merged struct {
	Instance string
	Outcomes
	Partition
	Stats Stats
}

// Partition splits an instance's request results by client. Those from clients whose requests mostly
// failed are grouped once by zone and once by revision, and the rest are in Healthy. It is empty if
// there are no such clients.
type Partition struct {
	Zones, Revisions []Part
	Healthy          Outcomes
}

// Part holds an instance's request results from callers in one zone or revision. Caller is the
// 1-based index of that name in [MergedBatch.Callers], or 0 if the name is unknown.
type Part struct {
	Caller int
	Outcomes
}

// Group sums a service's request results from callers in one zone or revision. A group with Caller 0
// only indicates that some callers reported no zone or revision.
type Group struct {
	Service            string
	Revision           bool // Caller names a revision rather than a zone
	Caller             int  // 1-based index into MergedBatch.Callers
	Results, Failed    uint64
	Reporters, Failing Sketch // all clients, and those with at least 50% errors
}

// MergedBatch is what a relay sends each second: the sum of its clients' request results.
type MergedBatch struct {
	Number  uint64   // increases on a stream; set by the sender
	Rows    []Merged // in order of first report
	Groups  []Group  // sorted by service
	Callers []string // zone and revision names, which Rows and Groups refer to by index
	Reports int      // number of reports merged
}

// MaxCallers limits the zone and revision names in a [MergedBatch]. Further names are omitted.
const MaxCallers = 10_000

// Merger sums the request results that clients report to a relay. It uses the server's rules, so that
// totals are the same with or without a relay. Its memory use is proportional to the number of
// instances. It is not safe for concurrent use.
type Merger struct {
	// Service returns an instance's service according to the relay's cached views.
	Service func(instance string) (service string, known bool)

	rows       map[string]*pendingRow // keyed by instance ID
	order      []*pendingRow          // values of rows, in order of first report
	second     int64                  // number of calls to Seal
	reports    int                    // reports merged in this second
	passes     uint64                 // numbers each scan of a report, to detect duplicate rows
	discarded  map[Reason]uint64
	batch      map[string]Counts               // the current report's totals, keyed by service
	tallies    map[string]*[Dimensions][]Tally // keyed by service
	unlabeled  map[string]*[Dimensions]bool    // services with unlabeled callers
	identities Identities
	quotas     map[string]*Quota // keyed by instance ID
}

// pendingRow accumulates an instance's results for the current second.
type pendingRow struct {
	Merged
	stats Accumulator
	parts [Dimensions]Breakdown // results from clients whose requests mostly failed
	pass  uint64                // last pass over a report that included the instance
}

// NewMerger returns an empty Merger. service looks up the service that an instance belongs to.
func NewMerger(service func(instance string) (string, bool)) *Merger {
	return &Merger{Service: service, rows: map[string]*pendingRow{}, discarded: map[Reason]uint64{}, batch: map[string]Counts{}, tallies: map[string]*[Dimensions][]Tally{}, unlabeled: map[string]*[Dimensions]bool{}, identities: Identities{}, quotas: map[string]*Quota{}}
}

// Add merges the report with the given sequence number from stream t. Invalid rows and rows for
// unknown instances are discarded individually.
func (m *Merger) Add(t *Stream, number uint64, rows []Observation) {
	if !t.Admit(number, len(rows), m.second, m.discarded) {
		return
	}
	m.reports++
	shared := m.identities.Shared(t, m.second)
	clear(m.batch)
	m.passes += 2
	for i := range rows { // first pass: per-service totals for the peer comparison
		if service, row, ok := m.row(&rows[i]); ok && m.firstInPass(rows[i].Instance, m.passes) {
			n, failed := row.Capped()
			f := m.batch[service]
			m.batch[service] = Counts{f.Results + uint64(n), f.Failed + uint64(failed)}
		}
	}
	for service, f := range m.batch {
		for k := range Dimensions {
			if f.Results > 0 {
				m.addTally(service, k, t.Tally(k, f))
			}
		}
	}
	for i := range rows {
		switch service, row, ok := m.row(&rows[i]); {
		case !ok:
			m.discarded[m.discardReason(&row)]++
		case !m.firstInPass(rows[i].Instance, m.passes+1):
			m.discarded[TooMany]++
		default:
			m.add(t, shared, rows[i].Instance, m.batch[service], row)
		}
	}
}

// row converts a client's request counts for one instance to a Row, and looks up the instance's
// service. ok is false if the counts are invalid or the instance is unknown.
func (m *Merger) row(s *Observation) (service string, row Row, ok bool) {
	row = Row{OK: s.OK, Failed: s.Failed, Refused: s.Refused, Unanswered: s.Unanswered, Timing: s.Timing}
	service, ok = m.Service(s.Instance)
	return service, row, ok && row.Valid()
}

func (m *Merger) discardReason(row *Row) Reason {
	if row.Valid() {
		return UnknownInstance
	}
	return OutOfRange
}

// firstInPass reports whether this is the instance's first row in the current scan of a client's
// report. pass is that scan's unique number. It creates the instance's entry in m.rows if needed.
func (m *Merger) firstInPass(instance string, pass uint64) bool {
	x := m.rows[instance]
	if x == nil {
		x = &pendingRow{Merged: Merged{Instance: instance}}
		m.rows[instance] = x
		m.order = append(m.order, x)
	}
	first := x.pass != pass
	x.pass = pass
	return first
}

// add merges row, the request results of client t for one instance. all is the client's total for the
// whole service. shared means that other streams use t's identity and share its per-second limit.
func (m *Merger) add(t *Stream, shared bool, instance string, all Counts, row Row) {
	n, failed := row.Capped()
	if n == 0 {
		return
	}
	o := m.rows[instance]
	o.stats.AddRow(&row)
	x := t.Compare(all, n, failed, row.Refused > 0)
	x.Unanswered = min(row.Unanswered, failed)
	if shared {
		if m.quotas[instance] == nil {
			m.quotas[instance] = &Quota{}
		}
		x = m.quotas[instance].Scale(x, m.second)
	}
	if x.OK+x.Failed > 0 {
		t.Record(&o.Outcomes, &o.parts, all, x)
	}
}

// addTally adds a client's request totals for a service to those of its zone or revision.
func (m *Merger) addTally(service string, k Dimension, t Tally) {
	if t.Caller == (Label{}) {
		if m.unlabeled[service] == nil {
			m.unlabeled[service] = &[Dimensions]bool{}
		}
		m.unlabeled[service][k] = true
		return
	}
	if m.tallies[service] == nil {
		m.tallies[service] = &[Dimensions][]Tally{}
	}
	all := &m.tallies[service][k]
	if at, _ := FindOrInsert(all, t.Caller, func(x Tally) Label { return x.Caller }, func() Tally { return Tally{Caller: t.Caller} }); at >= 0 {
		(*all)[at].Add(&t)
	}
}

// Seal ends the current second and returns the reports merged during it as one batch.
func (m *Merger) Seal() MergedBatch {
	out := MergedBatch{Reports: m.reports}
	indexes := map[Label]int{} // 1-based index into Callers
	for _, x := range m.order {
		healthy := x.Outcomes
		x.Outcomes, x.Stats = Total(healthy, &x.parts), x.stats.Stats()
		if x.Stats.Requests == 0 {
			continue
		}
		if len(x.parts[ByZone]) > 0 {
			x.Partition = Partition{out.encodeParts(x.parts[ByZone], indexes), out.encodeParts(x.parts[ByRevision], indexes), healthy}
		}
		out.Rows = append(out.Rows, x.Merged)
	}
	for service, all := range m.tallies {
		for k := range Dimensions {
			for _, t := range all[k] {
				out.Groups = append(out.Groups, Group{service, k == ByRevision, out.labelIndex(t.Caller, indexes), t.Results, t.Failed, t.Reporters, t.Failing})
			}
		}
	}
	for service, some := range m.unlabeled {
		for k := range Dimensions {
			if some[k] && m.tallies[service] != nil {
				out.Groups = append(out.Groups, Group{Service: service, Revision: k == ByRevision})
			}
		}
	}
	slices.SortStableFunc(out.Groups, func(a, b Group) int { return cmp.Compare(a.Service, b.Service) })
	m.rows, m.order, m.reports = map[string]*pendingRow{}, nil, 0
	clear(m.tallies)
	clear(m.unlabeled)
	m.identities.Expire(m.second)
	maps.DeleteFunc(m.quotas, func(_ string, v *Quota) bool { return m.second-v.tick > expiryInterval })
	m.second++
	return out
}

// labelIndex returns the 1-based index of the zone or revision name c in s.Callers, adding it if
// needed. It returns 0 if c is empty or does not fit. indexes caches the names already added.
func (s *MergedBatch) labelIndex(c Label, indexes map[Label]int) int {
	at, known := indexes[c]
	if !known && c != (Label{}) && len(s.Callers) < MaxCallers {
		s.Callers = append(s.Callers, c.Value())
		at = len(s.Callers)
		indexes[c] = at
	}
	return at
}

// encodeParts converts ps to wire form, replacing each label with its index in s.Callers.
func (s *MergedBatch) encodeParts(ps Breakdown, indexes map[Label]int) (out []Part) {
	for _, p := range ps {
		out = append(out, Part{s.labelIndex(p.Caller, indexes), p.Outcomes})
	}
	return out
}

// Discarded returns the number of discarded rows by reason.
func (m *Merger) Discarded() map[Reason]uint64 { return m.discarded }
