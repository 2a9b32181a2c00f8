package outcome

import (
	"cmp"
	"maps"
	"slices"
)

// Observation is what one reporter saw of one instance in one second, by the
// instance's identity: a relay knows no handles.
type Observation struct {
	Instance                        string
	OK, Failed, Refused, Unanswered uint32  // Failed includes Refused and Unanswered
	Timing                          *Timing // nil if not measured
}

// Merged is what all reporters of one relay saw of one instance in one second.
type Merged struct {
	Instance string
	Outcomes
	Apart
	Stats Stats
}

// Apart is what those saw of an instance most of whose results of its service
// failed, by who called: each all that they saw. Well is what the others saw. It
// is empty where there are no such.
type Apart struct {
	Zones, Revisions []Part
	Well             Outcomes
}

// Part is what callers of one name saw: the place of the name in a second's
// names, from 1; 0 is of no name, and of those for whom there was no place.
type Part struct {
	Caller int
	Outcomes
}

// Group is what callers of one name, of a zone or of a revision, saw of a service
// in all. Caller is as in a part; 0 says only that some of no name called.
type Group struct {
	Service            string
	Revision           bool
	Caller             int
	Results, Failed    uint64
	Reporters, Failing Sketch // all, and those most of whose results failed
}

// MergedSecond is a relay's second.
type MergedSecond struct {
	Number  uint64   // increases on a stream; set by the sender
	Rows    []Merged // in the order in which instances were told of first
	Groups  []Group  // by service
	Callers []string // names that parts and groups speak of
	Reports int      // how many there were
}

// MaxCallers names of a relay's second; those beyond are told as of no name.
const MaxCallers = 10_000

// Merger does at a relay what the server does with each reporter's second, so that
// what control adds up from relays is what it would have added up from their
// reporters. Its state grows with instances, and ends with each second. It
// belongs to one goroutine at a time.
type Merger struct {
	// Service that an instance is of, by the views that the relay holds.
	Service func(instance string) (service string, known bool)

	rows      map[string]*merging // :: instance → what was seen of it
	order     []*merging
	second    int64
	reports   int
	passes    uint64
	discarded map[Reason]uint64
	batch     map[string]Counts               // :: service → of the batch in hand
	tallies   map[string]*[Dimensions][]Tally // :: service → of its callers in the second
	unnamed   map[string]*[Dimensions]bool    // :: service → some of no name called
	speakers  Identities
	voices    map[string]*Quota // :: instance → what identities of several streams say of it
}

// merging is an instance's open second.
type merging struct {
	Merged
	stats Accumulator
	parts [Dimensions]Breakdown
	pass  uint64 // over a batch that named it last
}

// NewMerger makes one that has seen nothing.
func NewMerger(service func(instance string) (string, bool)) *Merger {
	return &Merger{Service: service, rows: map[string]*merging{}, discarded: map[Reason]uint64{}, batch: map[string]Counts{}, tallies: map[string]*[Dimensions][]Tally{}, unnamed: map[string]*[Dimensions]bool{}, speakers: Identities{}, voices: map[string]*Quota{}}
}

// Take takes a reporter's second in. Rows that cannot be attributed are
// discarded one by one; the rest counts.
func (m *Merger) Take(t *Stream, number uint64, seen []Observation) {
	if !t.Admit(number, len(seen), m.second, m.discarded) {
		return
	}
	m.reports++
	shared := m.speakers.Shared(t, m.second)
	clear(m.batch)
	m.passes += 2
	for i := range seen { // first what the reporter saw in all, for comparison
		if service, row, ok := m.row(&seen[i]); ok && m.once(seen[i].Instance, m.passes) {
			n, failed := row.Capped()
			f := m.batch[service]
			m.batch[service] = Counts{f.Results + uint64(n), f.Failed + uint64(failed)}
		}
	}
	for service, f := range m.batch {
		for k := range Dimensions {
			if f.Results > 0 {
				m.tell(service, k, t.Tally(k, f))
			}
		}
	}
	for i := range seen {
		switch service, row, ok := m.row(&seen[i]); {
		case !ok:
			m.discarded[m.why(&row)]++
		case !m.once(seen[i].Instance, m.passes+1):
			m.discarded[TooMany]++
		default:
			m.add(t, shared, seen[i].Instance, m.batch[service], row)
		}
	}
}

func (m *Merger) row(s *Observation) (service string, row Row, ok bool) {
	row = Row{OK: s.OK, Failed: s.Failed, Refused: s.Refused, Timing: s.Timing}
	service, ok = m.Service(s.Instance)
	return service, row, ok && row.Valid()
}

func (m *Merger) why(row *Row) Reason {
	if row.Valid() {
		return UnknownInstance
	}
	return OutOfRange
}

// once says whether this is the first row about the instance in a pass over a
// batch. It makes the instance's open second.
func (m *Merger) once(instance string, pass uint64) bool {
	x := m.rows[instance]
	if x == nil {
		x = &merging{Merged: Merged{Instance: instance}}
		m.rows[instance] = x
		m.order = append(m.order, x)
	}
	first := x.pass != pass
	x.pass = pass
	return first
}

func (m *Merger) add(t *Stream, shared bool, instance string, all Counts, row Row) {
	n, failed := row.Capped()
	if n == 0 {
		return
	}
	o := m.rows[instance]
	o.stats.AddRow(&row)
	x := t.Compare(all, n, failed, row.Refused > 0)
	if shared {
		if m.voices[instance] == nil {
			m.voices[instance] = &Quota{}
		}
		x = m.voices[instance].Scale(x, m.second)
	}
	if x.OK+x.Failed > 0 {
		t.Record(&o.Outcomes, &o.parts, all, x)
	}
}

// tell notes what callers of one name saw of a service, in all.
func (m *Merger) tell(service string, k Dimension, t Tally) {
	if t.Caller == (Label{}) {
		if m.unnamed[service] == nil {
			m.unnamed[service] = &[Dimensions]bool{}
		}
		m.unnamed[service][k] = true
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

// Seal ends the second: what was seen in it.
func (m *Merger) Seal() MergedSecond {
	out := MergedSecond{Reports: m.reports}
	places := map[Label]int{} // :: name → its place in Callers, from 1
	for _, x := range m.order {
		well := x.Outcomes
		x.Outcomes, x.Stats = Total(well, &x.parts), x.stats.Stats()
		if x.Stats.Requests == 0 {
			continue
		}
		if len(x.parts[ByZone]) > 0 {
			x.Apart = Apart{out.told(x.parts[ByZone], places), out.told(x.parts[ByRevision], places), well}
		}
		out.Rows = append(out.Rows, x.Merged)
	}
	for service, all := range m.tallies {
		for k := range Dimensions {
			for _, t := range all[k] {
				out.Groups = append(out.Groups, Group{service, k == ByRevision, out.place(t.Caller, places), t.Results, t.Failed, t.Reporters, t.Failing})
			}
		}
	}
	for service, some := range m.unnamed {
		for k := range Dimensions {
			if some[k] && m.tallies[service] != nil {
				out.Groups = append(out.Groups, Group{Service: service, Revision: k == ByRevision})
			}
		}
	}
	slices.SortStableFunc(out.Groups, func(a, b Group) int { return cmp.Compare(a.Service, b.Service) })
	m.rows, m.order, m.reports = map[string]*merging{}, nil, 0
	clear(m.tallies)
	clear(m.unnamed)
	m.speakers.Expire(m.second)
	maps.DeleteFunc(m.voices, func(_ string, v *Quota) bool { return m.second-v.tick > forgetEvery })
	m.second++
	return out
}

// place of a name, from 1; 0 is none.
func (s *MergedSecond) place(c Label, places map[Label]int) int {
	at, known := places[c]
	if !known && c != (Label{}) && len(s.Callers) < MaxCallers {
		s.Callers = append(s.Callers, c.Value())
		at = len(s.Callers)
		places[c] = at
	}
	return at
}

func (s *MergedSecond) told(ps Breakdown, places map[Label]int) (out []Part) {
	for _, p := range ps {
		out = append(out, Part{s.place(p.Caller, places), p.Outcomes})
	}
	return out
}

// Discarded says how much was discarded, by reason.
func (m *Merger) Discarded() map[Reason]uint64 { return m.discarded }
