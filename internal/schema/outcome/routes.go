package outcome

import (
	"encoding/binary"
	"iter"
	"maps"
	"slices"
	"strings"

	"github.com/fairlead-platform/fairlead/internal/schema/rules"
)

// RouteOutcomes is the evidence about one instance's requests for the routing rules with one name. Each client's
// counts are capped for the route alone, so that a busy route cannot hide a quiet one, and are compared with the same
// route on other instances.
type RouteOutcomes struct {
	Route string
	Outcomes
	// PartOK and PartFailed are how many of the results in the instance's own Outcomes are the route's.
	PartOK, PartFailed uint32
}

// Add adds results from the same instance and second.
func (r *RouteOutcomes) Add(x *RouteOutcomes) {
	Accumulate(&r.Outcomes, &x.Outcomes)
	saturatingAdd(&r.PartOK, x.PartOK)
	saturatingAdd(&r.PartFailed, x.PartFailed)
}

// AppendRouteOutcomes appends x, except for its name, for [Decoder.RouteOutcomes].
func AppendRouteOutcomes(b []byte, x *RouteOutcomes) []byte {
	return AppendNumbers(AppendOutcomes(b, &x.Outcomes), x.PartOK, x.PartFailed)
}

// RouteOutcomes reads the result of [AppendRouteOutcomes] into x, whose counts must be zero.
func (d *Decoder) RouteOutcomes(x *RouteOutcomes) {
	d.Outcomes(&x.Outcomes)
	x.PartOK, x.PartFailed = d.Uint32(), d.Uint32()
}

// RouteReport is the part of a [ServiceReport] that belongs to one name. A relay does not know whether a rule has it.
type RouteReport struct {
	Route string
	Total Counts          // of all rows
	Stats []RevisionStats // for all clients, and by group as in ServiceReport.Groups
	// Failing has the rows with failures, and Served the others. They stay encoded, because the latter matter only
	// while some instance fails the route.
	Failing, Served RouteRows
}

// RouteRows is a sequence of instances' keys and their encoded [RouteOutcomes].
type RouteRows []byte

// Plausible iterates over the rows that are achievable with the given number of clients' reports. Each is valid until
// the next, and has no name.
func (rows RouteRows) Plausible(numReports uint32) iter.Seq2[InstanceKey, *RouteOutcomes] {
	return func(yield func(InstanceKey, *RouteOutcomes) bool) {
		var x RouteOutcomes
		for d := NewDecoder(rows); d.More(); x = (RouteOutcomes{}) {
			key := InstanceKey(d.fixed64())
			if d.RouteOutcomes(&x); !d.failed && plausible(&x.Outcomes, min(numReports, maxReports)) && !yield(key, &x) {
				return
			}
		}
	}
}

func appendRouteReport(b []byte, r *RouteReport) []byte {
	b = AppendNumbers(AppendText(b, r.Route), r.Total.Results, r.Total.Failed, uint64(len(r.Stats)))
	for i := range r.Stats {
		b = appendRevisionStats(b, &r.Stats[i])
	}
	b = append(AppendNumbers(b, len(r.Failing)), r.Failing...)
	return append(AppendNumbers(b, len(r.Served)), r.Served...)
}

func (r *ServiceReport) decodeRoute(d *Decoder) (x RouteReport) {
	x.Route, x.Total.Results = d.Text(), uint64(d.Uint32())
	x.Total.Failed = min(d.Uint64(), x.Total.Results)
	start := len(r.routeStats)
	for range d.Length(maxReportElements) {
		r.routeStats = append(r.routeStats, RevisionStats{d.Text(), d.Text(), d.stats(&r.histograms)})
	}
	x.Stats, x.Failing, x.Served = r.routeStats[start:], d.Bytes(), d.Bytes()
	return x
}

const (
	// maxReportedRoutes limits the names that a Merger tracks for a service. Each client identity may add
	// [rules.MaxNames] of them, so that invented names do not displace the real ones.
	maxReportedRoutes = 32 * rules.MaxNames
	// maxRouteBytes is the size of the routes' rows at which a Merger starts another report.
	maxRouteBytes = 1 << 20
)

// routeTotals accumulates what was reported about one route of a service since it was last flushed.
type routeTotals struct {
	name      string
	addedBy   uint64 // the hash of the identity that first reported it
	instances map[InstanceKey]*routeRow
	called    []*routeRow
	stats     map[routeGroup]*Accumulator
	groups    []routeGroup // the keys of stats, in order of arrival

	passID uint64
	capped Counts // in the report that passID identifies
}

type routeGroup struct{ revision, group string }

type routeRow struct {
	route    *routeTotals
	instance InstanceKey
	passID   uint64
	tick     int64 // of the last report
	called   bool  // it is in route.called
	RouteOutcomes
	quota Quota
}

// routeObservation is a checked entry of [Observation.Routes].
type routeObservation struct {
	of     *Observation
	row    *routeRow
	counts Observation
}

// route returns the totals for a name, or nil if it is invalid or there is no room for it.
func (s *serviceTotals) route(name string, stream *Stream) *routeTotals {
	if r := s.routes[name]; r != nil {
		return r
	}
	if name == "" || !isIdentifier(name) || s.routesBy[stream.hash] >= rules.MaxNames && !stream.isGateway || len(s.routes) >= maxReportedRoutes {
		return nil
	}
	if s.routes == nil {
		s.routes, s.routesBy = map[string]*routeTotals{}, map[uint64]int{}
	}
	r := &routeTotals{
		name: strings.Clone(name), addedBy: stream.hash, instances: map[InstanceKey]*routeRow{}, stats: map[routeGroup]*Accumulator{},
	}
	s.routes[r.name] = r
	s.routesBy[stream.hash]++
	return r
}

// checkRoutes adds the statistics of a valid row's routes, and queues their evidence in m.routeRows. It limits their
// counts to the row's.
func (m *Merger) checkRoutes(stream *Stream, x *instanceTotals, o *Observation) {
	ok, failed := o.OK, o.Failed
	for _, c := range o.Routes[:min(len(o.Routes), rules.MaxNames)] {
		counts := Observation{OK: min(c.OK, ok), Failed: min(c.Failed, failed)}
		if counts.OK+counts.Failed == 0 {
			continue
		}
		r := x.service.route(c.Route, stream)
		if r == nil {
			continue
		}
		row := r.instances[x.Instance]
		if row == nil {
			row = &routeRow{route: r, instance: x.Instance}
			r.instances[x.Instance] = row
		} else if row.passID == m.passID {
			continue
		}
		row.passID, row.tick, ok, failed = m.passID, m.tick, ok-counts.OK, failed-counts.Failed
		timing := Timing{Latency: c.Latency, ClientErrors: c.ClientErrors}
		r.addStats(routeGroup{x.revision.name, ""}, &counts, &timing)
		if x.service.info.ByGroup && stream.group != "" && (len(r.groups) < 2*maxGroups || stream.isGateway) {
			r.addStats(routeGroup{x.revision.name, stream.group}, &counts, &timing)
		}
		if o.Refused+o.Unanswered > 0 { // those failures are the whole instance's
			continue
		}
		if r.passID != m.passID {
			r.passID, r.capped = m.passID, Counts{}
		}
		n, failed := counts.capped()
		r.capped.Add(Counts{uint64(n), uint64(failed)})
		m.routeRows = append(m.routeRows, routeObservation{o, row, counts})
	}
}

func (r *routeTotals) addStats(key routeGroup, counts *Observation, t *Timing) {
	a := r.stats[key]
	if a == nil {
		a = new(Accumulator)
		r.stats[key], r.groups = a, append(r.groups, key)
	}
	a.add(counts.OK+counts.Failed, counts.Failed, t)
}

// addRouteEvidence records the leading entries of queued that belong to o, and returns the others. counted is what o
// has added to the evidence about the whole instance.
func (m *Merger) addRouteEvidence(stream *Stream, sharesQuota bool, o *Observation, counted Counts, queued []routeObservation) []routeObservation {
	// Each part is taken from what the earlier ones have left, so that rounding leaves no remainder.
	ok, failed := uint64(o.OK), uint64(o.Failed)
	countedOK, countedFailed := counted.Results-counted.Failed, counted.Failed
	take := func(n uint32, of, counted *uint64) uint32 {
		part := (uint64(n)**counted + *of/2) / max(*of, 1)
		*of, *counted = *of-uint64(n), *counted-part
		return uint32(part)
	}
	for ; len(queued) > 0 && queued[0].of == o; queued = queued[1:] {
		row, counts := queued[0].row, &queued[0].counts
		requests, failures := counts.capped()
		x := RouteOutcomes{Outcomes: stream.compareWithPeers(row.route.capped, requests, failures, false)}
		if sharesQuota {
			x.Outcomes = row.quota.Scale(x.Outcomes, m.tick)
		}
		if x.Failed > 0 {
			x.TopFailingClients = FailuresByClient{{Identity: stream.identity, Sample: x.Sample()}}
		} else if x.OK == 0 {
			x.Outcomes = Outcomes{}
		}
		x.PartOK, x.PartFailed = take(counts.OK, &ok, &countedOK), take(counts.Failed, &failed, &countedFailed)
		if row.Add(&x); !row.called {
			row.called, row.route.called = true, append(row.route.called, row)
		}
	}
	return queued
}

// takeRoutes moves the named routes' results to r until it is full, and returns the remaining names.
func (s *serviceTotals) takeRoutes(names []string, r *ServiceReport) []string {
	for ; len(names) > 0 && len(r.routeRows) < maxRouteBytes; names = names[1:] {
		t := s.routes[names[0]]
		if len(t.groups) == 0 {
			continue
		}
		x, start := RouteReport{Route: t.name}, len(r.routeStats)
		for _, key := range t.groups {
			r.routeStats = append(r.routeStats, RevisionStats{key.revision, key.group, t.stats[key].take(&r.histograms)})
		}
		x.Stats = r.routeStats[start:]
		for _, list := range []*RouteRows{&x.Failing, &x.Served} {
			start := len(r.routeRows)
			for _, row := range t.called {
				if (row.Failed+row.PartFailed > 0) == (list == &x.Failing) {
					r.routeRows = AppendRouteOutcomes(binary.LittleEndian.AppendUint64(r.routeRows, uint64(row.instance)), &row.RouteOutcomes)
				}
			}
			*list = r.routeRows[start:]
		}
		for _, row := range t.called {
			x.Total.AddOutcomes(&row.Outcomes)
			row.called, row.RouteOutcomes = false, RouteOutcomes{}
		}
		clear(t.stats)
		t.called, t.groups, r.Routes = t.called[:0], t.groups[:0], append(r.Routes, x)
	}
	return names
}

func (s *serviceTotals) routeNames() []string {
	if len(s.routes) == 0 {
		return nil
	}
	return slices.Sorted(maps.Keys(s.routes))
}

// expireRoutes forgets the routes and rows that were last reported before the given tick.
func (s *serviceTotals) expireRoutes(before int64) {
	for name, r := range s.routes {
		if maps.DeleteFunc(r.instances, func(_ InstanceKey, row *routeRow) bool { return row.tick < before }); len(r.instances) > 0 {
			continue
		}
		delete(s.routes, name)
		if s.routesBy[r.addedBy]--; s.routesBy[r.addedBy] == 0 {
			delete(s.routesBy, r.addedBy)
		}
	}
}
