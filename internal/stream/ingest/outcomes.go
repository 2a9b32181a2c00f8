package ingest

import (
	"slices"
	"time"

	"google.golang.org/protobuf/proto"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/authz"
	"github.com/fairlead-platform/fairlead/internal/base/identity"
	"github.com/fairlead-platform/fairlead/internal/schema/outcome"
	"github.com/fairlead-platform/fairlead/internal/schema/wire"
)

// A Sink receives the batches of request outcomes that one client reports.
type Sink interface {
	// AddWireBytes adds the size of a report, and of the requests that it covers, to the metrics.
	AddWireBytes(reportBytes, trafficBytes uint64)
	// SetCaller sets the client zone and revision to which later batches are attributed.
	SetCaller(outcome.Caller)
	// SetUnsent adds calls that reached no instance to the next batch.
	SetUnsent([]outcome.Unsent)
	// Submit processes a batch. It returns false if this server is not accepting reports.
	Submit(sequence uint64, rows []outcome.Observation, loads ...outcome.Load) bool
}

// A MergedSink receives the request outcomes that one relay has merged from its clients.
type MergedSink interface {
	// AddWireBytes adds the size of clients' reports, and of the requests they cover, to the metrics.
	AddWireBytes(reportBytes, trafficBytes uint64)
	// Submit processes a part of one second's outcomes, and must not retain its slices or instance IDs.
	// It returns false if this server is not accepting reports.
	Submit(outcome.MergedBatch) (accepted bool)
}

// maxInstanceBytes caps the traffic bytes that one report can claim for one instance.
const maxInstanceBytes = 1 << 40

// ClientHandler returns a function that decodes a client's outcome reports and submits them to s. The
// function reports whether s accepted the report.
func ClientHandler(s Sink) func(*pb.ReportOutcomesRequest) bool {
	return func(m *pb.ReportOutcomesRequest) bool {
		rows, calls := new(RowDecoder).Decode(m.GetRows())
		s.AddWireBytes(uint64(proto.Size(m)), calls)
		s.SetCaller(outcome.Caller{Zone: m.GetZone(), Revision: m.GetRevision()})
		s.SetUnsent(DecodeUnsent(m.GetUnsent()))
		return s.Submit(m.GetSequence(), rows, DecodeLoads(m.GetLoads())...)
	}
}

// RowDecoder converts the rows of clients' reports, reusing its buffers. The zero value is ready to use.
type RowDecoder struct {
	rows    []outcome.Observation
	timings []outcome.Timing
}

// Decode converts a client's per-instance request outcomes, and sums their traffic in bytes. The result
// is valid until the next call.
func (d *RowDecoder) Decode(messages []*pb.InstanceOutcomes) (out []outcome.Observation, trafficBytes uint64) {
	clear(d.rows) // or the tail of a longer report would stay reachable
	clear(d.timings)
	out, timings := slices.Grow(d.rows[:0], len(messages))[:len(messages)], slices.Grow(d.timings[:0], len(messages))[:len(messages)]
	d.rows, d.timings = out, timings
	for i, r := range messages {
		trafficBytes += min(r.GetBytes(), maxInstanceBytes)
		timings[i] = outcome.Timing{
			BusyMicros: r.GetBusyMicros(), Latency: r.GetLatency(), Overdue: r.GetOverdue(), ClientErrors: r.GetClientErrors(),
		}
		out[i] = outcome.Observation{
			Instance: r.GetInstance(), OK: r.GetOk(), Failed: r.GetFailed(),
			Refused: r.GetRefused(), Unanswered: r.GetUnanswered(), Timing: &timings[i],
		}
	}
	return out, trafficBytes
}

// DecodeLoads decodes per-revision request counts.
func DecodeLoads(messages []*pb.RevisionLoad) []outcome.Load {
	return wire.MapSlice(messages, func(m *pb.RevisionLoad) outcome.Load {
		return outcome.Load{
			Service: m.GetService(), Revision: m.GetRevision(), OK: m.GetOk(), Failed: m.GetFailed(),
			InFlight: m.GetInFlight(), MilliConcurrency: m.GetMilliConcurrency(), AvoidedInstance: m.GetAvoidedInstance(),
			Busy: m.GetBusyInstances(),
		}
	})
}

// DecodeUnsent decodes the counts of calls that reached no instance, up to the limit of a batch.
func DecodeUnsent(messages []*pb.UnsentCalls) []outcome.Unsent {
	return wire.MapSlice(messages[:min(len(messages), outcome.MaxBatchInstances)], func(m *pb.UnsentCalls) outcome.Unsent {
		return outcome.Unsent{Service: m.GetService(), Unroutable: m.GetUnroutable(), Denied: m.GetDenied()}
	})
}

func callsToProto(c outcome.Calls) *pb.CallCounts {
	return &pb.CallCounts{Caller: c.Caller.String(), Service: c.Service, Requests: c.Requests, Errors: c.Errors, Denied: c.Denied}
}

func callsFromProto(m *pb.CallCounts) outcome.Calls {
	return outcome.Calls{
		Caller: authz.ParseCaller(m.GetCaller()), Service: m.GetService(),
		Requests: m.GetRequests(), Errors: m.GetErrors(), Denied: m.GetDenied(),
	}
}

func loadToProto(l outcome.Load) *pb.RevisionLoad {
	return &pb.RevisionLoad{
		Service: l.Service, Revision: l.Revision, Ok: l.OK, Failed: l.Failed,
		InFlight: l.InFlight, MilliConcurrency: l.MilliConcurrency, AvoidedInstance: l.AvoidedInstance,
	}
}

func revisionSampleToProto(s outcome.RevisionSample) *pb.ReporterSample {
	return &pb.ReporterSample{
		Service: s.Service, Revision: s.Revision, Group: s.Group,
		Requests: s.Requests, Errors: s.Errors, ClientErrors: s.ClientErrors, Latency: s.Latency,
	}
}

func revisionSampleFromProto(m *pb.ReporterSample) outcome.RevisionSample {
	return outcome.RevisionSample{
		Service: m.GetService(), Revision: m.GetRevision(), Group: m.GetGroup(),
		Requests: m.GetRequests(), Errors: m.GetErrors(), ClientErrors: m.GetClientErrors(), Latency: m.GetLatency(),
	}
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

const (
	// maxWorkloads limits the workloads that are tracked for one stream.
	maxWorkloads = 256
	// workloadResetInterval is the minimum time between resets of a full set of workloads. A reset
	// admits new workloads, and the interval keeps a peer from evading the batch limit with new names.
	workloadResetInterval = 10 * time.Second
)

// SplitByWorkload returns a handler for a peer's stream that passes the peer's own batches, and those
// of each of its workloads, to separate handlers. Each therefore has its own batch limit.
//
// An agent's workload is the reporter "reporterID/WORKLOAD". The workloads of any other peer share
// reporterID. discard is called with the number of rows in a batch that reaches no handler.
func SplitByWorkload(
	reporterID string, peer authz.Caller,
	newHandler func(reporterID string, caller authz.Caller) func(*pb.ReportOutcomesRequest) bool,
	discard func(reason outcome.DiscardReason, rows int),
) func(*pb.ReportOutcomesRequest) bool {
	own := newHandler(reporterID, peer)
	workloads := map[string]func(*pb.ReportOutcomesRequest) bool{}
	lastReset := time.Now()
	return func(m *pb.ReportOutcomesRequest) bool {
		name, rows := m.GetWorkload(), len(m.GetRows())+len(m.GetLoads())+len(m.GetUnsent())
		if name == "" {
			return own(m)
		}
		if handle := workloads[name]; handle != nil {
			return handle(m)
		}
		if identity.CheckName(name) != nil {
			discard(outcome.NotAllowed, rows)
			return true
		}
		if len(workloads) == maxWorkloads {
			if time.Since(lastReset) < workloadResetInterval {
				discard(outcome.TooMany, rows)
				return true
			}
			clear(workloads)
			lastReset = time.Now()
		}
		id := reporterID
		if peer.Role == string(identity.Agent) {
			id += "/" + name
		}
		workloads[name] = newHandler(id, authz.Caller{Role: peer.Role, Name: peer.Name, Workload: name})
		return workloads[name](m)
	}
}
