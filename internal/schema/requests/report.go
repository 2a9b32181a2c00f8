package requests

import (
	"cmp"
	"slices"
	"sync"

	"google.golang.org/protobuf/proto"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/authz"
	"github.com/fairlead-platform/fairlead/internal/schema/outcome"
	"github.com/fairlead-platform/fairlead/internal/schema/wire"
)

// maxReportBytes limits the summaries that a proxy or relay sends in a second, so that they never crowd out the evidence
// on the same stream.
const maxReportBytes = 256 << 10

// condensers make a row ever smaller. Failures keep their detail the longest.
var condensers = []func(Row) Row{
	func(r Row) Row {
		r.Examples = r.Examples[:min(len(r.Examples), 1)]
		return r
	},
	func(r Row) Row {
		if !r.FailedOrRescued() {
			r.Kind, r.Examples = r.reduce(byResult), nil
		}
		return r
	},
	func(r Row) Row {
		r.Kind, r.Examples = r.reduce(byFailure), nil
		return r
	},
}

// Condense removes detail from the largest reports, in place, until they fit into one message. Their totals do not change.
func Condense(reports []*pb.RequestReport) []*pb.RequestReport {
	sizes, total := map[*pb.RequestReport]int{}, 0
	measure := func(report *pb.RequestReport) {
		size := proto.Size(report)
		total += size - sizes[report]
		sizes[report] = size
	}
	for _, report := range reports {
		measure(report)
	}
	for _, condense := range condensers {
		slices.SortFunc(reports, func(a, b *pb.RequestReport) int { return cmp.Compare(sizes[b], sizes[a]) })
		for _, report := range reports {
			if total <= maxReportBytes {
				return reports
			}
			t := Table{MaxKinds: len(report.GetRows()), MaxExamples: 1}
			for _, row := range report.GetRows() {
				t.Add(condense(RowOf(row)))
			}
			report.Rows = wire.MapSlice(t.Rows(), Row.Proto)
			measure(report)
		}
	}
	return reports
}

// Catalog describes services.
type Catalog interface {
	// Describe returns nil for an unknown service.
	Describe(service string) *outcome.ServiceInfo
}

// maxReportRows is more than a proxy or relay has for one service.
const maxReportRows = 2048

// Accept passes the rows of each report to add, unless the service is unknown or does not allow the reporter. Only a relay
// may name the callers; the rows of any other reporter are its own.
func Accept(reporter authz.Caller, reports []*pb.RequestReport, services Catalog, add func(service string, rows []Row)) {
	for _, report := range reports {
		service := report.GetService()
		if info := services.Describe(service); info == nil || authz.Check(reporter, service, info.Callers) != nil {
			continue
		}
		rows := wire.MapSlice(report.GetRows()[:min(len(report.GetRows()), maxReportRows)], RowOf)
		if reporter != Relay {
			caller := cleanName(reporter.String())
			for i := range rows {
				rows[i].Caller = caller
			}
		}
		add(service, rows)
	}
}

// Relay is the reporter of the rows that a relay has merged.
var Relay = authz.Caller{Role: "relay"}

// Merger sums the reports of a relay's clients. It is safe for concurrent use, and its zero value is ready.
type Merger struct {
	mu       sync.Mutex
	services map[string]*Table
}

// Add adds rows to a service's.
func (m *Merger) Add(service string, rows []Row) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.services == nil {
		m.services = map[string]*Table{}
	}
	if m.services[service] == nil {
		m.services[service] = &Table{MaxKinds: 2 * maxRecordedKinds, MaxExamples: maxRowExamples}
	}
	for _, r := range rows {
		m.services[service].Add(r)
	}
}

// Flush returns the condensed sums since the previous call.
func (m *Merger) Flush() (reports []*pb.RequestReport) {
	m.mu.Lock()
	services := m.services
	m.services = nil
	m.mu.Unlock()
	for service, t := range services {
		reports = append(reports, &pb.RequestReport{Service: service, Rows: wire.MapSlice(t.Rows(), Row.Proto)})
	}
	return Condense(reports)
}
