package outcome

import (
	"hash/maphash"
	"maps"
	"slices"
	"strings"

	"github.com/fairlead-platform/fairlead/internal/base/authz"
	"github.com/fairlead-platform/fairlead/internal/base/prefetch"
)

// Report is what one client reports about one second.
type Report struct {
	Sequence uint64 // the report is discarded unless it has increased
	Caller   Caller
	Rows     []Observation
	Loads    []Load
	Unsent   []Unsent

	Convictions []Conviction
	Rehearsals  []Rehearsal
}

// Catalog tells a [Merger] which instances and services exist.
type Catalog interface {
	// Locate returns an instance's service and revision. The Merger remembers them until [Merger.Forget].
	// It must not retain its argument.
	Locate(instance string) (service, revision string, ok bool)
	// Describe returns nil if the service does not exist.
	Describe(service string) *ServiceInfo
}

// ServiceInfo is what is needed to check and merge reports about a service. It is immutable.
type ServiceInfo struct {
	Callers   []string // as published in its view
	Revisions []string // those to which clients may send requests
	// ByGroup asks for sums by group of clients, because the comparison of revisions limits each group's influence.
	ByGroup bool
}

// Merger checks clients' reports and sums them by service, for one second at a time. Relays use it, and so does
// the leader for its own clients. Its memory use is proportional to the number of instances. It is not safe for
// concurrent use.
type Merger struct {
	catalog   Catalog
	discarded *Discards

	// instances has those that were reported recently, by a hash of their ID. A string key would cost another cache miss
	// for each row. The seed is secret, so that nobody can choose an ID that collides.
	instances  map[uint64]*instanceTotals
	seed       maphash.Seed
	services   map[string]*serviceTotals
	identities IdentityTracker
	tick       int64  // the current second; Flush advances it
	passID     uint64 // numbers the reports, to detect duplicate rows
	accepted   uint64

	// Reused buffers.
	rows      []*instanceTotals
	routeRows []routeObservation
	reported  []*serviceTotals
	result    Accepted
	report    ServiceReport
	encoded   []byte
}

// serviceTotals accumulates what was reported about a service since it was last flushed.
type serviceTotals struct {
	name      string
	known     int // its entries in Merger.instances
	reports   uint32
	called    []*instanceTotals // those with results
	withStats []*instanceTotals
	revisions []*revisionTotals
	groups    []groupTotals
	numGroups int // distinct names in groups
	tallies   [NumDimensions][]Tally
	unlabeled [NumDimensions]bool // some caller's zone or revision is unknown
	calls     []Calls
	routes    map[string]*routeTotals
	routesBy  map[uint64]int // the number of routes that each identity has added

	convictions []Conviction
	rehearsals  []Rehearsal

	// The remaining fields describe the report that passID identifies.
	passID  uint64
	info    *ServiceInfo
	denied  bool
	failing bool
	capped  Counts
}

type revisionTotals struct {
	name    string
	known   int // its entries in Merger.instances
	stats   Accumulator
	load    Load
	hasLoad bool
}

type groupTotals struct {
	group    string
	revision *revisionTotals
	stats    Accumulator
}

type instanceTotals struct {
	service  *serviceTotals
	revision *revisionTotals
	passID   uint64 // detects an instance that one report lists twice
	tick     int64  // of the last report
	called   bool   // it is in service.called
	Row
	samplesBuf [4]LatencySamples // inline storage for Samples
	quota      Quota
	stats      Accumulator
}

// NewMerger returns an empty Merger, which counts what it rejects in discarded.
func NewMerger(catalog Catalog, discarded *Discards) *Merger {
	return &Merger{
		catalog: catalog, discarded: discarded, identities: IdentityTracker{},
		instances: map[uint64]*instanceTotals{}, seed: maphash.MakeSeed(), services: map[string]*serviceTotals{},
	}
}

func (m *Merger) service(name string) *serviceTotals {
	s := m.services[name]
	if s == nil {
		s = &serviceTotals{name: strings.Clone(name)}
		m.services[s.name] = s
	}
	return s
}

func (s *serviceTotals) revision(name string) *revisionTotals {
	for _, r := range s.revisions {
		if r.name == name {
			return r
		}
	}
	s.revisions = append(s.revisions, &revisionTotals{name: strings.Clone(name)})
	return s.revisions[len(s.revisions)-1]
}

// lookUp returns an instance's totals, or nil if the instance is unknown.
func (m *Merger) lookUp(instance string) *instanceTotals {
	key := maphash.String(m.seed, instance)
	if x := m.instances[key]; x != nil {
		return x
	}
	service, revision, known := m.catalog.Locate(instance)
	if !known {
		return nil
	}
	x := &instanceTotals{service: m.service(service), tick: m.tick}
	x.revision, x.Instance, x.Samples = x.service.revision(revision), KeyOf(instance), x.samplesBuf[:0]
	x.service.known++
	x.revision.known++
	m.instances[key] = x
	return x
}

// Forget drops the service and revision that the Merger remembers for an instance, so that the next row about it asks
// the catalog again. Rows that were merged before are still reported.
func (m *Merger) Forget(instance string) { m.forget(maphash.String(m.seed, instance)) }

func (m *Merger) forget(key uint64) {
	if x := m.instances[key]; x != nil {
		delete(m.instances, key)
		x.service.known--
		x.revision.known--
	}
}

// Accepted describes the valid parts of a report.
type Accepted struct {
	Calls   CallList
	Loads   []Load
	Failing []string // the services with a conviction, with an instance that refused connections, or for which [IsFailing] holds
}

// IsFailing reports whether at least one in seven requests failed. It affects no verdict.
func IsFailing(succeeded, failed uint32) bool {
	return failed > 0 && 6*uint64(failed) >= uint64(succeeded)
}

// Add merges one client's report, without the parts that are invalid or that the client may not report. The
// result is valid until the next call. It is nil if the whole report is rejected, for being repeated, too large
// or too frequent.
func (m *Merger) Add(stream *Stream, r Report) *Accepted {
	if !stream.admit(r, m.tick, m.discarded) {
		return nil
	}
	m.passID++
	m.result = Accepted{m.result.Calls[:0], m.result.Loads[:0], m.result.Failing[:0]}
	m.addRows(stream, r.Rows)
	m.addLoads(stream, r.Loads)
	m.addConvictions(stream, r.Convictions)
	m.addRehearsals(stream, r.Rehearsals)
	for _, u := range r.Unsent {
		if info := m.catalog.Describe(u.Service); info != nil {
			m.result.Calls = m.result.Calls.WithUnsent(stream.caller, u, info.Callers)
		} else {
			m.result.Calls = m.result.Calls.WithMissing(stream.caller, u.Service, u.Unroutable)
		}
	}
	return &m.result
}

func (m *Merger) addRows(stream *Stream, rows []Observation) {
	m.rows, m.reported, m.routeRows = m.rows[:0], m.reported[:0], m.routeRows[:0]
	for i := range rows { // in a loop of their own, the cache misses of these lookups overlap
		m.rows = append(m.rows, m.lookUp(rows[i].Instance))
	}
	for i, x := range prefetch.All(m.rows) { // an instance is compared with the client's totals for its service
		if reason := m.check(stream, x, &rows[i]); reason != "" {
			m.discarded.Add(reason, 1)
			m.rows[i] = nil
			continue
		}
		n, failed := rows[i].capped()
		x.service.capped.Add(Counts{uint64(n), uint64(failed)})
		if len(rows[i].Routes) > 0 {
			m.checkRoutes(stream, x, &rows[i])
		}
	}
	sharesQuota, routeRows := m.identities.RecordReport(stream, m.tick), m.routeRows
	for i, x := range m.rows {
		if x == nil {
			continue
		}
		row, s := &rows[i], x.service
		m.accepted++
		m.result.Calls = m.result.Calls.With(stream.caller, s.name, row.OK, row.Failed)
		s.failing = s.failing || row.Refused > 0 || IsFailing(row.OK, row.Failed)
		x.tick = m.tick
		x.addStats(stream, row)
		if counted := x.addEvidence(stream, sharesQuota, row); len(routeRows) > 0 {
			routeRows = m.addRouteEvidence(stream, sharesQuota, row, counted, routeRows)
		}
	}
	for _, s := range m.reported {
		if s.addTallies(stream); s.failing {
			m.result.Failing = append(m.result.Failing, s.name)
		}
	}
}

// check returns the reason to discard a row about x, which is nil if the instance is unknown, or "".
func (m *Merger) check(stream *Stream, x *instanceTotals, row *Observation) DiscardReason {
	if x == nil {
		return UnknownInstance
	}
	s := x.service
	if s.passID != m.passID {
		s.passID, s.info, s.capped, s.failing = m.passID, m.catalog.Describe(s.name), Counts{}, false
		if s.denied = s.info != nil && authz.Check(stream.caller, s.name, s.info.Callers) != nil; !s.denied {
			s.reports++
			m.reported = append(m.reported, s)
		}
	}
	switch {
	case s.info == nil:
		return UnknownInstance
	case s.denied:
		return NotAllowed
	case !row.valid():
		return OutOfRange
	case x.passID == m.passID:
		return TooMany
	}
	x.passID = m.passID
	return ""
}

func (t *instanceTotals) addStats(stream *Stream, row *Observation) {
	s, wasEmpty := t.service, t.stats.Empty()
	if t.stats.add(row.OK+row.Failed, row.Failed, row.Timing); wasEmpty && !t.stats.Empty() {
		s.withStats = append(s.withStats, t)
	}
	t.revision.stats.add(row.OK+row.Failed, row.Failed, row.Timing)
	if s.info.ByGroup {
		s.addToGroup(stream, t.revision, row.OK, row.Failed, row.Timing)
	}
}

// addEvidence adds a client's capped counts, and returns them. sharesQuota is true if other streams have the same
// identity.
func (t *instanceTotals) addEvidence(stream *Stream, sharesQuota bool, row *Observation) (counted Counts) {
	if !t.called {
		t.called, t.service.called = true, append(t.service.called, t)
	}
	stream.sampleLatency(&t.Samples, row)
	n, failed := row.capped()
	if n == 0 {
		return counted
	}
	x := stream.compareWithPeers(t.service.capped, n, failed, row.Refused > 0)
	x.Unanswered = min(row.Unanswered, failed)
	if sharesQuota {
		x = t.quota.Scale(x, t.tick)
	}
	if x.OK+x.Failed > 0 {
		stream.record(&t.Row, t.service.capped, x)
	}
	counted.AddOutcomes(&x)
	return counted
}

// maxGroups limits the groups of clients per service and report. Further ones are omitted rather than merged,
// because a workload that appeared under two names could confirm its own reports.
const maxGroups = 64

func (s *serviceTotals) addToGroup(stream *Stream, revision *revisionTotals, ok, failed uint32, t *Timing) {
	if stream.group == "" {
		return
	}
	known := false
	for i := range s.groups {
		if g := &s.groups[i]; g.group == stream.group {
			if known = true; g.revision == revision {
				g.stats.add(ok+failed, failed, t)
				return
			}
		}
	}
	if !known && s.numGroups >= maxGroups && !stream.isGateway {
		return
	} else if !known {
		s.numGroups++
	}
	s.groups = append(s.groups, groupTotals{group: stream.group, revision: revision})
	s.groups[len(s.groups)-1].stats.add(ok+failed, failed, t)
}

// addTallies adds the totals of the client's current report to those of its zone and its revision.
func (s *serviceTotals) addTallies(stream *Stream) {
	if s.capped.Results == 0 {
		return
	}
	for dim := range NumDimensions {
		t := stream.newTally(dim, s.capped)
		if t.Caller == (Label{}) {
			s.unlabeled[dim] = true
			continue
		}
		labelOf, create := func(x Tally) Label { return x.Caller }, func() Tally { return Tally{Caller: t.Caller} }
		if at, _ := FindOrInsert(&s.tallies[dim], t.Caller, labelOf, create); at >= 0 {
			s.tallies[dim][at].Add(&t)
		}
	}
}

func (m *Merger) addLoads(stream *Stream, loads []Load) {
	if len(loads) > MaxBatchInstances {
		m.discarded.Add(TooLarge, len(loads))
		return
	}
	for _, l := range loads {
		switch info := m.catalog.Describe(l.Service); {
		case info == nil || !slices.Contains(info.Revisions, l.Revision):
			m.discarded.Add(UnknownRevision, 1)
		case !l.Valid():
			m.discarded.Add(OutOfRange, 1)
		case authz.Check(stream.caller, l.Service, info.Callers) != nil:
			m.discarded.Add(NotAllowed, 1)
		default:
			s := m.service(l.Service)
			r := s.revision(l.Revision)
			r.load.Add(l)
			if r.hasLoad = true; info.ByGroup && l.OK+l.Failed > 0 {
				s.addToGroup(stream, r, l.OK, l.Failed, nil)
			}
			m.result.Loads = append(m.result.Loads, l)
			m.result.Calls = m.result.Calls.With(stream.caller, l.Service, l.OK, l.Failed)
		}
	}
}

// AddCalls includes calls in the next report about their service.
func (m *Merger) AddCalls(c Calls) {
	s := m.service(c.Service)
	s.calls = append(s.calls, c)
}

// The statistics of instances are only displayed, and are the largest part of a report. They are sent less often
// for every instancesPerStatsSecond instances, and at least every MaxStatsSeconds.
const (
	MaxStatsSeconds         = 10
	instancesPerStatsSecond = 1000
)

// Flush ends the current second, and passes its reports to emit, which must not retain their data.
func (m *Merger) Flush(emit func(EncodedReport)) {
	statsSeconds := uint64(min(1+len(m.instances)/instancesPerStatsSecond, MaxStatsSeconds))
	for _, name := range slices.Sorted(maps.Keys(m.services)) {
		m.flush(m.services[name], (uint64(m.tick)+stableHash(name)>>1)%statsSeconds == 0, emit)
	}
	m.expire()
	m.tick++
}

// FlushService is like Flush for one service, and does not end the second.
func (m *Merger) FlushService(name string, emit func(EncodedReport)) {
	m.flush(m.service(name), false, emit)
}

func (m *Merger) flush(s *serviceTotals, withStats bool, emit func(EncodedReport)) {
	r := &m.report
	r.Reset()
	s.takeTotals(r)
	called, stats, routes := s.called, s.withStats, s.takeRoutes(s.routeNames(), r)
	if s.called = s.called[:0]; withStats {
		s.withStats = s.withStats[:0]
	} else {
		stats = nil
	}
	for reports := r.Reports; len(called)+len(stats)+len(r.Revisions)+len(r.Loads)+len(r.Calls)+len(r.Routes)+len(r.Convictions)+len(r.Rehearsals) > 0; {
		refused := false
		n := min(len(called), maxReportElements)
		for _, x := range prefetch.All(called[:n]) {
			r.Rows, refused = append(r.Rows, x.Row), refused || x.Healthy.Refused != 0 || x.Failing != nil && x.Total().Refused != 0
			x.called, x.Row = false, Row{Instance: x.Instance, Samples: x.Samples[:0]}
		}
		for called = called[n:]; len(stats) > 0 && len(r.Instances) < maxReportElements; stats = stats[1:] {
			r.Instances = append(r.Instances, InstanceStats{stats[0].Instance, stats[0].stats.take(&r.histograms)})
		}
		r.Reports = reports
		m.encoded = r.Append(m.encoded[:0])
		emit(EncodedReport{Service: s.name, Refused: refused, Rows: len(r.Rows), Data: m.encoded})
		r.Reset()
		routes = s.takeRoutes(routes, r)
	}
}

// takeTotals moves everything but the instances' results to r.
func (s *serviceTotals) takeTotals(r *ServiceReport) {
	for dim := range NumDimensions {
		if r.Tallies[dim] = append(r.Tallies[dim], s.tallies[dim]...); s.unlabeled[dim] {
			r.Tallies[dim] = append(r.Tallies[dim], Tally{})
		}
		s.tallies[dim], s.unlabeled[dim] = s.tallies[dim][:0], false
	}
	for _, x := range s.revisions {
		if !x.stats.Empty() {
			r.Revisions = append(r.Revisions, RevisionStats{Revision: x.name, Stats: x.stats.take(&r.histograms)})
		}
		if x.hasLoad {
			x.load.Revision = x.name
			r.Loads, x.load, x.hasLoad = append(r.Loads, x.load), Load{}, false
		}
	}
	for i := range s.groups {
		g := &s.groups[i]
		r.Groups = append(r.Groups, RevisionStats{g.revision.name, g.group, g.stats.take(&r.histograms)})
	}
	r.Convictions, s.convictions = s.convictions, nil
	r.Rehearsals, s.rehearsals = s.rehearsals, nil
	r.Reports, r.Calls = s.reports, append(r.Calls, s.calls...)
	s.reports, s.calls, s.groups, s.numGroups = 0, s.calls[:0], s.groups[:0], 0
}

// expire forgets idle clients, instances, revisions and services. It acts once every expiryInterval ticks.
func (m *Merger) expire() {
	if m.identities.Expire(m.tick); m.tick%expiryInterval != 0 {
		return
	}
	for key, x := range m.instances {
		if m.tick-x.tick > expiryInterval {
			m.forget(key)
		}
	}
	maps.DeleteFunc(m.services, func(_ string, s *serviceTotals) bool {
		s.revisions = slices.DeleteFunc(s.revisions, func(r *revisionTotals) bool { return r.known == 0 })
		s.expireRoutes(m.tick - expiryInterval)
		return s.known == 0
	})
}

// AcceptedRows returns the number of observations that were merged.
func (m *Merger) AcceptedRows() uint64 { return m.accepted }
