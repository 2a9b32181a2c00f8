package ingest

import (
	"math"

	"google.golang.org/protobuf/proto"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/model/outcome"
)

// A Sink receives the batches of request outcomes that one client reports.
type Sink interface {
	// AddWireBytes adds the size of a report, and of the requests that it covers, to the metrics.
	AddWireBytes(reportBytes, trafficBytes uint64)
	// SetCaller sets the client zone and revision to which later batches are attributed.
	SetCaller(outcome.Caller)
	// Submit processes a batch. It returns false if this server is not accepting reports.
	Submit(sequence uint64, rows []outcome.Observation, loads ...outcome.Load) bool
}

// A MergedSink receives the request outcomes that one relay has merged from its clients.
type MergedSink interface {
	// AddWireBytes adds the size of clients' reports, and of the requests they cover, to the metrics.
	AddWireBytes(reportBytes, trafficBytes uint64)
	Submit(outcome.MergedBatch) (accepted bool)
}

// maxInstanceBytes caps the traffic bytes that one report can claim for one instance.
const maxInstanceBytes = 1 << 40

// ClientHandler returns a function that decodes a client's outcome reports and submits them to s. The
// function reports whether s accepted the report.
func ClientHandler(s Sink) func(*pb.ReportOutcomesRequest) bool {
	return func(m *pb.ReportOutcomesRequest) bool {
		rows, calls := DecodeOutcomes(m.GetRows())
		s.AddWireBytes(uint64(proto.Size(m)), calls)
		s.SetCaller(outcome.Caller{Zone: m.GetZone(), Revision: m.GetRevision()})
		return s.Submit(m.GetSequence(), rows, DecodeLoads(m.GetLoads())...)
	}
}

// RelayHandler returns a function that decodes a relay's merged outcome reports and submits them to
// s. The function reports whether s accepted the report.
func RelayHandler(s MergedSink) func(*pb.ReportMergedRequest) bool {
	return func(m *pb.ReportMergedRequest) bool {
		s.AddWireBytes(m.GetBytes(), min(m.GetTrafficBytes(), maxInstanceBytes*uint64(len(m.GetRows()))))
		return s.Submit(decodeRelayBatch(m))
	}
}

// DecodeOutcomes decodes a client's per-instance request outcomes, and sums their traffic in bytes.
func DecodeOutcomes(messages []*pb.InstanceOutcomes) (out []outcome.Observation, trafficBytes uint64) {
	out = make([]outcome.Observation, len(messages))
	timings := make([]outcome.Timing, len(messages))
	for i, r := range messages {
		trafficBytes += min(r.GetBytes(), maxInstanceBytes)
		timings[i] = outcome.Timing{BusyMicros: r.GetBusyMicros(), Latency: r.GetLatency(), Overdue: r.GetOverdue()}
		out[i] = outcome.Observation{
			Instance: r.GetInstance(), OK: r.GetOk(), Failed: r.GetFailed(),
			Refused: r.GetRefused(), Unanswered: r.GetUnanswered(), Timing: &timings[i],
		}
	}
	return out, trafficBytes
}

// DecodeLoads decodes per-revision request counts.
func DecodeLoads(messages []*pb.RevisionLoad) []outcome.Load {
	return convertAll(messages, func(m *pb.RevisionLoad) outcome.Load {
		return outcome.Load{
			Service: m.GetService(), Revision: m.GetRevision(), OK: m.GetOk(), Failed: m.GetFailed(),
			InFlight: m.GetInFlight(), MilliConcurrency: m.GetMilliConcurrency(),
		}
	})
}

func loadToProto(l outcome.Load) *pb.RevisionLoad {
	return &pb.RevisionLoad{
		Service: l.Service, Revision: l.Revision, Ok: l.OK, Failed: l.Failed,
		InFlight: l.InFlight, MilliConcurrency: l.MilliConcurrency,
	}
}

func revisionSampleToProto(s outcome.RevisionSample) *pb.ReporterSample {
	return &pb.ReporterSample{Service: s.Service, Revision: s.Revision, Group: s.Group, Requests: s.Requests, Errors: s.Errors, Latency: s.Latency}
}

func revisionSampleFromProto(m *pb.ReporterSample) outcome.RevisionSample {
	return outcome.RevisionSample{
		Service: m.GetService(), Revision: m.GetRevision(), Group: m.GetGroup(),
		Requests: m.GetRequests(), Errors: m.GetErrors(), Latency: m.GetLatency(),
	}
}

// EncodeRelayBatch converts the request outcomes that a relay merged from its clients to protobuf.
func EncodeRelayBatch(s outcome.MergedBatch) *pb.ReportMergedRequest {
	m := &pb.ReportMergedRequest{
		Sequence: s.Sequence, Reporters: uint32(s.Reports), Callers: s.Labels, Groups: convertAll(s.ServiceSubtotals, serviceSubtotalToProto),
		Loads: convertAll(s.Loads, loadToProto), Samples: convertAll(s.RevisionSamples, revisionSampleToProto),
	}
	for _, x := range s.Instances {
		row := &pb.MergedOutcomes{
			Instance: x.Instance, Total: subtotalToProto(outcome.Subtotal{Outcomes: x.Outcomes}),
			Zones: convertAll(x.Zones, subtotalToProto), Revisions: convertAll(x.Revisions, subtotalToProto),
			Requests: x.Stats.Requests, Errors: x.Stats.Errors,
			BusyMicros: x.Stats.BusyMicros, Latency: x.Stats.Latency, Overdue: x.Stats.Overdue,
			LatencySamples: convertAll(x.Samples, latencySamplesToProto),
		}
		if len(x.Zones)+len(x.Revisions) > 0 {
			row.HealthyCallers = subtotalToProto(outcome.Subtotal{Outcomes: x.Healthy})
		}
		m.Rows = append(m.Rows, row)
	}
	return m
}

func decodeRelayBatch(m *pb.ReportMergedRequest) outcome.MergedBatch {
	rows := make([]outcome.MergedOutcomes, len(m.GetRows()))
	for i, r := range m.GetRows() {
		x := &rows[i]
		x.Instance, x.Outcomes = r.GetInstance(), subtotalFromProto(r.GetTotal()).Outcomes
		x.Zones, x.Revisions = convertAll(r.GetZones(), subtotalFromProto), convertAll(r.GetRevisions(), subtotalFromProto)
		x.Healthy = subtotalFromProto(r.GetHealthyCallers()).Outcomes
		x.Stats.Requests, x.Stats.Errors = r.GetRequests(), r.GetErrors()
		x.Stats.BusyMicros, x.Stats.Latency, x.Stats.Overdue = r.GetBusyMicros(), r.GetLatency(), r.GetOverdue()
		x.Samples = convertAll(r.GetLatencySamples(), latencySamplesFromProto)
	}
	return outcome.MergedBatch{
		Sequence: m.GetSequence(), Reports: int(m.GetReporters()), Labels: m.GetCallers(),
		ServiceSubtotals: convertAll(m.GetGroups(), serviceSubtotalFromProto), Instances: rows,
		Loads: DecodeLoads(m.GetLoads()), RevisionSamples: convertAll(m.GetSamples(), revisionSampleFromProto),
	}
}

// subtotalToProto encodes the outcomes from one subset of callers, such as a zone.
func subtotalToProto(p outcome.Subtotal) *pb.Subtotal {
	return &pb.Subtotal{
		Caller: uint32(p.LabelIndex), Ok: p.OK, Failed: p.Failed, Compared: p.Compared, Expected: p.ExpectedMilliFailures,
		Reporters: uint64(p.Reporters), FailingReporters: uint64(p.Failing), RefusedReporters: uint64(p.Refused),
		Sources: convertAll(p.TopFailingClients, clientFailuresToProto), Unanswered: p.Unanswered,
	}
}

// subtotalFromProto decodes the outcomes from one subset of callers, such as a zone.
func subtotalFromProto(m *pb.Subtotal) outcome.Subtotal {
	return outcome.Subtotal{LabelIndex: int(m.GetCaller()), Outcomes: outcome.Outcomes{
		OK: m.GetOk(), Failed: m.GetFailed(), Compared: m.GetCompared(), ExpectedMilliFailures: m.GetExpected(),
		Reporters: outcome.ClientSet(m.GetReporters()), Failing: outcome.ClientSet(m.GetFailingReporters()), Refused: outcome.ClientSet(m.GetRefusedReporters()),
		TopFailingClients: convertAll(m.GetSources(), clientFailuresFromProto), Unanswered: m.GetUnanswered(),
	}}
}

func serviceSubtotalToProto(g outcome.ServiceSubtotal) *pb.ServiceSubtotal {
	return &pb.ServiceSubtotal{
		Service: g.Service, Revision: g.IsRevision, Caller: uint32(g.LabelIndex), Results: g.Results, Failed: g.Failed,
		Reporters: uint64(g.Reporters), Failing: uint64(g.Failing),
	}
}

func serviceSubtotalFromProto(m *pb.ServiceSubtotal) outcome.ServiceSubtotal {
	return outcome.ServiceSubtotal{
		Service: m.GetService(), IsRevision: m.GetRevision(), LabelIndex: int(m.GetCaller()), Results: m.GetResults(), Failed: m.GetFailed(),
		Reporters: outcome.ClientSet(m.GetReporters()), Failing: outcome.ClientSet(m.GetFailing()),
	}
}

func clientFailuresToProto(s outcome.ClientFailures) *pb.ClientFailures {
	return &pb.ClientFailures{
		Identity: s.Identity, Results: s.Results, Failed: s.Failed,
		Compared: s.Compared, Expected: s.ExpectedMilliFailures,
	}
}

func clientFailuresFromProto(m *pb.ClientFailures) outcome.ClientFailures {
	return outcome.ClientFailures{Identity: m.GetIdentity(), Sample: outcome.Sample{
		Results: m.GetResults(), Failed: m.GetFailed(),
		Compared: m.GetCompared(), ExpectedMilliFailures: m.GetExpected(),
	}}
}

func latencySamplesToProto(s outcome.LatencySamples) *pb.LatencySamples {
	return &pb.LatencySamples{Bucket: uint32(s.Bucket), FromGateways: uint32(s.FromGateways), Reporters: uint64(s.Reporters)}
}

func latencySamplesFromProto(m *pb.LatencySamples) outcome.LatencySamples {
	reporters := outcome.ClientSet(m.GetReporters())
	return outcome.LatencySamples{
		Bucket: uint8(min(m.GetBucket(), math.MaxUint8)), FromGateways: uint16(min(m.GetFromGateways(), math.MaxUint16)),
		FromOthers: uint16(reporters.Count()), Reporters: reporters,
	}
}

func convertAll[From, To any](values []From, convert func(From) To) (out []To) {
	for _, v := range values {
		out = append(out, convert(v))
	}
	return out
}
