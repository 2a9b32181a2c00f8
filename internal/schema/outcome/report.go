package outcome

import (
	"encoding/binary"
	"errors"
	"slices"

	"github.com/fairlead-platform/fairlead/internal/base/authz"
)

// InstanceKey identifies an instance among those of its service.
type InstanceKey uint64

// KeyOf returns the key of the instance with the given ID.
func KeyOf(instanceID string) InstanceKey { return InstanceKey(stableHash(instanceID)) }

// ServiceReport sums what a relay's clients reported about one service in one second. Only Rows,
// Tallies and the rows of Routes are health evidence.
type ServiceReport struct {
	Reports uint32 // the number of clients' reports that were merged, which bounds the plausible counts
	Rows    []Row
	// SummedRows counts the further rows that a [SuccessTable] has taken.
	SummedRows int
	// Tallies has the totals of each calling zone and revision. One without a Caller only says that
	// there are unlabeled callers too.
	Tallies [NumDimensions][]Tally

	Revisions []RevisionStats // all clients' requests
	Groups    []RevisionStats // the same requests and the loads by group; see [ServiceInfo.ByGroup]
	Instances []InstanceStats // since the previous report that had any, up to MaxStatsSeconds ago
	Loads     []Load          // one for each revision
	Calls     []Calls         // of the last CallPeriodTicks seconds, or none
	Routes    []RouteReport

	Convictions []Conviction
	Rehearsals  []Rehearsal

	// They hold the elements of the rows' samples, of the histograms and of the routes.
	samples    SampleSet
	histograms Histogram
	routeStats []RevisionStats
	routeRows  RouteRows
}

// Row sums the requests to one instance, capped per client.
type Row struct {
	Instance InstanceKey
	// Healthy and Failing divide the results by whether at least half of a client's requests to the service
	// failed. Failing is nil if there is no such client.
	Healthy Outcomes
	Failing *FailingCallers
	Samples SampleSet
	// OtherRows counts the rows that a [SuccessTable] has added to this one. It is not encoded.
	OtherRows int
}

// Total returns the results from all clients.
func (r *Row) Total() Outcomes { return r.Failing.Plus(r.Healthy) }

// RevisionStats describes the requests to one revision, from one group of clients or from all.
type RevisionStats struct {
	Revision, Group string
	Stats
}

// InstanceStats describes the requests to one instance.
type InstanceStats struct {
	Instance InstanceKey
	Stats
}

// EncodedReport is a [ServiceReport] in the form in which it travels and waits for the leader's next tick.
type EncodedReport struct {
	Service string
	Refused bool // some instance refused connections, so the report must not wait
	Rows    int  // for the count of discarded evidence
	Data    []byte
}

// An encoded report is a number followed by sections, each with its kind and length. A reader skips the kinds
// that it does not know, so that relays and the control plane can be upgraded in any order.
const (
	rowsSection byte = iota + 1
	talliesSection
	revisionsSection
	groupsSection
	instancesSection
	loadsSection
	callsSection
	routesSection
	convictionsSection
	rehearsalsSection
)

// maxReportElements limits each list in a report. A Merger divides the rows of a larger service.
const maxReportElements = 10_000

// Reset empties r, and keeps its buffers.
func (r *ServiceReport) Reset() {
	*r = ServiceReport{
		Rows: r.Rows[:0], Tallies: [...][]Tally{r.Tallies[ByZone][:0], r.Tallies[ByRevision][:0]},
		Revisions: r.Revisions[:0], Groups: r.Groups[:0], Instances: r.Instances[:0], Loads: r.Loads[:0], Calls: r.Calls[:0],
		samples: r.samples[:0], histograms: r.histograms[:0], Routes: r.Routes[:0], routeStats: r.routeStats[:0], routeRows: r.routeRows[:0],
	}
}

// Append appends the encoded report to b.
func (r *ServiceReport) Append(b []byte) []byte {
	b = appendSection(AppendNumbers(b, r.Reports), rowsSection, r.Rows, appendRow)
	for dim := range NumDimensions {
		b = appendSection(b, talliesSection, r.Tallies[dim], func(b []byte, t *Tally) []byte {
			b = AppendNumbers(appendLabel(append(b, byte(dim)), t.Caller), t.Results, t.Failed)
			return appendClientSet(appendClientSet(b, t.Reporters), t.Failing)
		})
	}
	b = appendSection(b, revisionsSection, r.Revisions, appendRevisionStats)
	b = appendSection(b, groupsSection, r.Groups, appendRevisionStats)
	b = appendSection(b, instancesSection, r.Instances, func(b []byte, x *InstanceStats) []byte {
		return appendStats(binary.LittleEndian.AppendUint64(b, uint64(x.Instance)), &x.Stats)
	})
	b = appendSection(b, loadsSection, r.Loads, func(b []byte, l *Load) []byte {
		return AppendNumbers(AppendText(AppendText(b, l.Revision), l.AvoidedInstance), l.OK, l.Failed, l.InFlight, l.MilliConcurrency)
	})
	b = appendSection(b, routesSection, r.Routes, appendRouteReport)
	b = appendSection(b, convictionsSection, r.Convictions, appendConviction)
	b = appendSection(b, rehearsalsSection, r.Rehearsals, appendRehearsal)
	return appendSection(b, callsSection, r.Calls, func(b []byte, c *Calls) []byte {
		return AppendNumbers(AppendText(b, c.Caller.String()), c.Requests, c.Errors, c.Denied)
	})
}

func appendSection[T any](b []byte, kind byte, list []T, appendElement func([]byte, *T) []byte) []byte {
	if len(list) == 0 {
		return b
	}
	b = append(b, kind)
	start := len(b)
	for i := range list {
		b = appendElement(b, &list[i])
	}
	var length [binary.MaxVarintLen64]byte
	return slices.Insert(b, start, AppendNumbers(length[:0], len(b)-start)...)
}

func appendRow(b []byte, r *Row) []byte {
	b = AppendSamples(AppendOutcomes(binary.LittleEndian.AppendUint64(b, uint64(r.Instance)), &r.Healthy), r.Samples)
	if b = AppendFlags(b, r.Failing != nil); r.Failing == nil {
		return b
	}
	for _, breakdown := range r.Failing {
		b = AppendNumbers(b, len(breakdown))
		for i := range breakdown {
			b = AppendOutcomes(appendLabel(b, breakdown[i].Caller), &breakdown[i].Outcomes)
		}
	}
	return b
}

func appendLabel(b []byte, l Label) []byte {
	if l == (Label{}) {
		return AppendText(b, "")
	}
	return AppendText(b, l.Value())
}

func appendRevisionStats(b []byte, x *RevisionStats) []byte {
	return appendStats(AppendText(AppendText(b, x.Revision), x.Group), &x.Stats)
}

var errMalformedReport = errors.New("malformed report of request outcomes")

// Decode replaces r with an encoded report about the service. Only the rows of r.Routes refer to data. It does
// not check that the counts are plausible.
func (r *ServiceReport) Decode(service string, data []byte) error {
	return r.decode(service, data, nil)
}

func (r *ServiceReport) decode(service string, data []byte, successes *SuccessTable) error {
	r.Reset()
	sections := NewDecoder(data)
	for r.Reports = sections.Uint32(); sections.More(); {
		kind, d := sections.Byte(), NewDecoder(sections.Bytes())
		for d.More() {
			if kind == rowsSection && successes != nil {
				r.SummedRows += successes.addRows(&d, min(r.Reports, maxReports))
			}
			if d.More() && r.decodeElement(kind, &d, service) > maxReportElements {
				d.fail()
			}
		}
		if d.failed {
			return errMalformedReport
		}
	}
	if sections.failed {
		return errMalformedReport
	}
	return nil
}

// decodeElement adds one element to the list that a kind of section holds, and returns the length of that list.
func (r *ServiceReport) decodeElement(kind byte, d *Decoder, service string) int {
	switch kind {
	case rowsSection:
		r.Rows = append(r.Rows, Row{})
		r.decodeRow(d, &r.Rows[len(r.Rows)-1])
		return len(r.Rows)
	case talliesSection:
		list := &r.Tallies[Dimension(d.Byte())%NumDimensions]
		return push(list, Tally{d.label(), d.Uint64(), d.Uint64(), d.clientSet(), d.clientSet()})
	case revisionsSection:
		return push(&r.Revisions, RevisionStats{d.Text(), d.Text(), d.stats(&r.histograms)})
	case groupsSection:
		return push(&r.Groups, RevisionStats{d.Text(), d.Text(), d.stats(&r.histograms)})
	case instancesSection:
		return push(&r.Instances, InstanceStats{InstanceKey(d.fixed64()), d.stats(&r.histograms)})
	case loadsSection:
		return push(&r.Loads, Load{
			Service: service, Revision: d.Text(), AvoidedInstance: d.Text(),
			OK: d.Uint32(), Failed: d.Uint32(), InFlight: d.Uint32(), MilliConcurrency: d.Uint32(),
		})
	case routesSection:
		return push(&r.Routes, r.decodeRoute(d))
	case convictionsSection:
		return push(&r.Convictions, d.conviction(service))
	case rehearsalsSection:
		return push(&r.Rehearsals, d.rehearsal(service))
	case callsSection:
		return push(&r.Calls, Calls{Caller: authz.ParseCaller(d.Text()), Service: service, Requests: d.Uint32(), Errors: d.Uint32(), Denied: d.Uint32()})
	}
	d.at = len(d.data)
	return 0
}

func push[T any](list *[]T, x T) (length int) {
	*list = append(*list, x)
	return len(*list)
}

func (r *ServiceReport) decodeRow(d *Decoder, row *Row) {
	row.Instance = InstanceKey(d.fixed64())
	d.Outcomes(&row.Healthy)
	start := len(r.samples)
	r.samples = d.Samples(r.samples)
	if row.Samples = r.samples[start:]; d.Byte() == 0 {
		return
	}
	row.Failing = new(FailingCallers)
	for dim := range NumDimensions {
		row.Failing[dim] = make(Breakdown, d.Length(MaxLabels+1))
		for i := range row.Failing[dim] {
			x := &row.Failing[dim][i]
			x.Caller = d.label()
			d.Outcomes(&x.Outcomes)
		}
	}
}

// label reads a zone or revision name. An invalid one counts as unlabeled.
func (d *Decoder) label() Label {
	l, _ := ParseLabel(string(d.Bytes()))
	return l
}
