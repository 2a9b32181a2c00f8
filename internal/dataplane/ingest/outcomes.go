package ingest

import (
	"google.golang.org/protobuf/proto"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/model/outcome"
)

// A Sink receives the batches of request outcomes that one client reports.
type Sink interface {
	// AddWireBytes records the size in bytes of a report and of the requests that it covers.
	AddWireBytes(reportBytes, trafficBytes uint64)
	SetCaller(outcome.Caller)
	// Submit processes a batch. It returns false if this server is not accepting reports.
	Submit(sequence uint64, rows []outcome.Observation) bool
}

// A MergedSink receives the request outcomes that one relay has merged from its clients.
type MergedSink interface {
	AddWireBytes(reportBytes, trafficBytes uint64)
	Submit(outcome.MergedBatch) (accepted bool)
}

// maxRowBytes caps the traffic bytes that one report can claim for one instance.
const maxRowBytes = 1 << 40

// Handler returns a function for [Config.Reporter] that decodes batches into s.
func Handler(s Sink) func(*pb.ReportOutcomesRequest) bool {
	return func(m *pb.ReportOutcomesRequest) bool {
		rows, calls := DecodeRows(m.GetRows())
		s.AddWireBytes(uint64(proto.Size(m)), calls)
		s.SetCaller(outcome.Caller{Zone: m.GetZone(), Revision: m.GetRevision()})
		return s.Submit(m.GetSequence(), rows)
	}
}

// MergedHandler returns a function for [Config.Merged] that decodes batches into s.
func MergedHandler(s MergedSink) func(*pb.ReportMergedRequest) bool {
	return func(m *pb.ReportMergedRequest) bool {
		s.AddWireBytes(m.GetBytes(), min(m.GetTrafficBytes(), maxRowBytes*uint64(len(m.GetRows()))))
		return s.Submit(decodeMerged(m))
	}
}

// DecodeRows decodes a client's per-instance request outcomes, and sums their traffic in bytes.
func DecodeRows(rows []*pb.InstanceOutcomes) (out []outcome.Observation, bytes uint64) {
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

// EncodeMerged converts the request outcomes that a relay merged from its clients to protobuf.
func EncodeMerged(s outcome.MergedBatch) *pb.ReportMergedRequest {
	m := &pb.ReportMergedRequest{
		Sequence: s.Number, Reporters: uint32(s.Reports), Callers: s.Callers, Groups: convertAll(s.Groups, toGroup),
	}
	for _, x := range s.Rows {
		row := &pb.MergedOutcomes{
			Instance: x.Instance, Total: partToProto(outcome.Part{Outcomes: x.Outcomes}),
			Zones: convertAll(x.Zones, partToProto), Revisions: convertAll(x.Revisions, partToProto),
			Requests: x.Stats.Requests, Errors: x.Stats.Errors,
			BusyMicros: x.Stats.BusyMicros, Latency: x.Stats.Latency,
		}
		if len(x.Zones)+len(x.Revisions) > 0 {
			row.HealthyCallers = partToProto(outcome.Part{Outcomes: x.Healthy})
		}
		m.Rows = append(m.Rows, row)
	}
	return m
}

func decodeMerged(m *pb.ReportMergedRequest) outcome.MergedBatch {
	rows := make([]outcome.Merged, len(m.GetRows()))
	for i, r := range m.GetRows() {
		x := &rows[i]
		x.Instance, x.Outcomes = r.GetInstance(), partFromProto(r.GetTotal()).Outcomes
		x.Zones, x.Revisions = convertAll(r.GetZones(), partFromProto), convertAll(r.GetRevisions(), partFromProto)
		x.Healthy = partFromProto(r.GetHealthyCallers()).Outcomes
		x.Stats.Requests, x.Stats.Errors = r.GetRequests(), r.GetErrors()
		x.Stats.BusyMicros, x.Stats.Latency = r.GetBusyMicros(), r.GetLatency()
	}
	return outcome.MergedBatch{
		Number: m.GetSequence(), Reports: int(m.GetReporters()), Callers: m.GetCallers(),
		Groups: convertAll(m.GetGroups(), fromGroup), Rows: rows,
	}
}

// partToProto encodes the request outcomes from one subset of callers, such as a zone.
func partToProto(p outcome.Part) *pb.MergedPart {
	return &pb.MergedPart{
		Caller: uint32(p.Caller), Ok: p.OK, Failed: p.Failed, Compared: p.Compared, Expected: p.Expected,
		Reporters: uint64(p.Reporters), FailingReporters: uint64(p.Failing), RefusedReporters: uint64(p.Refused),
		Sources: convertAll(p.Sources, toSource), Unanswered: p.Unanswered,
	}
}

// partFromProto decodes the request outcomes from one subset of callers, such as a zone.
func partFromProto(m *pb.MergedPart) outcome.Part {
	return outcome.Part{Caller: int(m.GetCaller()), Outcomes: outcome.Outcomes{
		OK: m.GetOk(), Failed: m.GetFailed(), Compared: m.GetCompared(), Expected: m.GetExpected(),
		Reporters: outcome.Sketch(m.GetReporters()), Failing: outcome.Sketch(m.GetFailingReporters()), Refused: outcome.Sketch(m.GetRefusedReporters()),
		Sources: convertAll(m.GetSources(), fromSource), Unanswered: m.GetUnanswered(),
	}}
}

// toGroup encodes a group of callers' request totals as protobuf.
func toGroup(g outcome.Group) *pb.MergedGroup {
	return &pb.MergedGroup{
		Service: g.Service, Revision: g.Revision, Caller: uint32(g.Caller), Results: g.Results, Failed: g.Failed,
		Reporters: uint64(g.Reporters), Failing: uint64(g.Failing),
	}
}

// fromGroup decodes a group of callers' request totals from protobuf.
func fromGroup(m *pb.MergedGroup) outcome.Group {
	return outcome.Group{
		Service: m.GetService(), Revision: m.GetRevision(), Caller: int(m.GetCaller()), Results: m.GetResults(), Failed: m.GetFailed(),
		Reporters: outcome.Sketch(m.GetReporters()), Failing: outcome.Sketch(m.GetFailing()),
	}
}

// toSource encodes one reporting client's request and failure counts as protobuf.
func toSource(s outcome.Source) *pb.FailureSource {
	return &pb.FailureSource{
		Identity: s.Identity, Results: s.Results, Failed: s.Failed,
		Compared: s.Compared, Expected: s.Expected,
	}
}

// fromSource decodes one reporting client's request and failure counts from protobuf.
func fromSource(m *pb.FailureSource) outcome.Source {
	return outcome.Source{Identity: m.GetIdentity(), Sample: outcome.Sample{
		Results: m.GetResults(), Failed: m.GetFailed(),
		Compared: m.GetCompared(), Expected: m.GetExpected(),
	}}
}

func convertAll[From, To any](all []From, convert func(From) To) (out []To) {
	for _, v := range all {
		out = append(out, convert(v))
	}
	return out
}
