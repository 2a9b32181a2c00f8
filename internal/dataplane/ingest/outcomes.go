package ingest

import (
	"google.golang.org/protobuf/proto"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/model/outcome"
)

// A Sink receives one reporter's batches.
type Sink interface {
	// Weighed records the size in bytes of a report and of the requests that it covers.
	Weighed(report, calls uint64)
	From(outcome.Caller)
	// Take returns false if this server is not accepting reports.
	Take(number uint64, rows []outcome.Observation) bool
}

// A MergedSink receives one relay's batches. Its methods are as in [Sink].
type MergedSink interface {
	Weighed(report, calls uint64)
	Take(outcome.MergedSecond) bool
}

// maxRowBytes limits the traffic that one row can claim.
const maxRowBytes = 1 << 40

// Handler returns a function for [Config.Reporter] that decodes batches into s.
func Handler(s Sink) func(*pb.ReportOutcomesRequest) bool {
	return func(m *pb.ReportOutcomesRequest) bool {
		rows, calls := DecodeRows(m.GetRows())
		s.Weighed(uint64(proto.Size(m)), calls)
		s.From(outcome.Caller{Zone: m.GetZone(), Revision: m.GetRevision()})
		return s.Take(m.GetNumber(), rows)
	}
}

// MergedHandler returns a function for [Config.Merged] that decodes batches into s.
func MergedHandler(s MergedSink) func(*pb.ReportMergedRequest) bool {
	return func(m *pb.ReportMergedRequest) bool {
		s.Weighed(m.GetBytes(), min(m.GetCalls(), maxRowBytes*uint64(len(m.GetRows()))))
		return s.Take(decodeMerged(m))
	}
}

// DecodeRows converts a reporter's rows, and sums the bytes of the requests that they cover.
func DecodeRows(rows []*pb.OutcomeRow) (out []outcome.Observation, bytes uint64) {
	out = make([]outcome.Observation, len(rows))
	timings := make([]outcome.Timing, len(rows))
	for i, r := range rows {
		bytes += min(r.GetBytes(), maxRowBytes)
		timings[i] = outcome.Timing{BusyMicros: r.GetBusyMicros(), Latency: r.GetLatency()}
		out[i] = outcome.Observation{
			Instance: r.GetInstance(), OK: r.GetOk(), Failed: r.GetFailed(),
			Refused: r.GetRefused(), Unanswered: r.GetUnanswered(), Timing: &timings[i],
		}
	}
	return out, bytes
}

// EncodeMerged converts a relay's batch to protobuf.
func EncodeMerged(s outcome.MergedSecond) *pb.ReportMergedRequest {
	m := &pb.ReportMergedRequest{
		Number: s.Number, Reporters: uint32(s.Reports), Callers: s.Callers, Groups: toGroups(s.Groups),
	}
	for _, x := range s.Rows {
		row := &pb.MergedRow{
			Instance: x.Instance, Total: toPart(outcome.Part{Outcomes: x.Outcomes}),
			Zones: toParts(x.Zones), Revisions: toParts(x.Revisions),
			Requests: x.Stats.Requests, Errors: x.Stats.Errors,
			BusyMicros: x.Stats.BusyMicros, Latency: x.Stats.Latency,
		}
		if len(x.Zones)+len(x.Revisions) > 0 {
			row.Well = toPart(outcome.Part{Outcomes: x.Well})
		}
		m.Rows = append(m.Rows, row)
	}
	return m
}

func decodeMerged(m *pb.ReportMergedRequest) outcome.MergedSecond {
	rows := make([]outcome.Merged, len(m.GetRows()))
	for i, r := range m.GetRows() {
		x := &rows[i]
		x.Instance, x.Outcomes = r.GetInstance(), part(r.GetTotal()).Outcomes
		x.Zones, x.Revisions = parts(r.GetZones()), parts(r.GetRevisions())
		x.Well = part(r.GetWell()).Outcomes
		x.Stats.Requests, x.Stats.Errors = r.GetRequests(), r.GetErrors()
		x.Stats.BusyMicros, x.Stats.Latency = r.GetBusyMicros(), r.GetLatency()
	}
	return outcome.MergedSecond{
		Number: m.GetNumber(), Reports: int(m.GetReporters()), Callers: m.GetCallers(),
		Groups: groups(m.GetGroups()), Rows: rows,
	}
}

func toParts(all []outcome.Part) (out []*pb.MergedPart) {
	for _, p := range all {
		out = append(out, toPart(p))
	}
	return out
}

func toPart(p outcome.Part) *pb.MergedPart {
	return &pb.MergedPart{
		Caller: uint32(p.Caller), Ok: p.OK, Failed: p.Failed, Compared: p.Compared, Expected: p.Expected,
		Reporters: uint64(p.Reporters), Hurt: uint64(p.Hurt), Refusing: uint64(p.Refusing),
		Sources: toSources(p.Sources),
	}
}

func parts(all []*pb.MergedPart) (out []outcome.Part) {
	for _, m := range all {
		out = append(out, part(m))
	}
	return out
}

func part(m *pb.MergedPart) outcome.Part {
	return outcome.Part{Caller: int(m.GetCaller()), Outcomes: outcome.Outcomes{
		OK: m.GetOk(), Failed: m.GetFailed(), Compared: m.GetCompared(), Expected: m.GetExpected(),
		Reporters: outcome.Sketch(m.GetReporters()), Hurt: outcome.Sketch(m.GetHurt()), Refusing: outcome.Sketch(m.GetRefusing()),
		Sources: sources(m.GetSources()),
	}}
}

func toGroups(all []outcome.Group) (out []*pb.MergedGroup) {
	for _, g := range all {
		out = append(out, &pb.MergedGroup{
			Service: g.Service, Revision: g.Revision, Caller: uint32(g.Caller), Results: g.Results, Failed: g.Failed,
			Reporters: uint64(g.Reporters), Failing: uint64(g.Failing),
		})
	}
	return out
}

func groups(all []*pb.MergedGroup) (out []outcome.Group) {
	for _, m := range all {
		out = append(out, outcome.Group{
			Service: m.GetService(), Revision: m.GetRevision(), Caller: int(m.GetCaller()), Results: m.GetResults(), Failed: m.GetFailed(),
			Reporters: outcome.Sketch(m.GetReporters()), Failing: outcome.Sketch(m.GetFailing()),
		})
	}
	return out
}

func toSources(all outcome.Sources) (out []*pb.FailureSource) {
	for _, s := range all {
		out = append(out, &pb.FailureSource{
			Identity: s.Identity, Results: s.Results, Failed: s.Failed,
			Compared: s.Compared, Expected: s.Expected,
		})
	}
	return out
}

func sources(all []*pb.FailureSource) (out outcome.Sources) {
	for _, m := range all {
		out = append(out, outcome.Source{Identity: m.GetIdentity(), Sample: outcome.Sample{
			Results: m.GetResults(), Failed: m.GetFailed(),
			Compared: m.GetCompared(), Expected: m.GetExpected(),
		}})
	}
	return out
}
