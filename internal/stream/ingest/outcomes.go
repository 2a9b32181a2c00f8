package ingest

import (
	"slices"
	"sync"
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
	// Submit processes a report, and must not retain its slices or instance IDs. It
	// returns false if this server is not accepting reports.
	Submit(outcome.Report) bool
}

// A MergedSink receives the request outcomes that one relay has merged from its clients.
type MergedSink interface {
	// AddWireBytes adds the size of clients' reports, and of the requests they cover, to the metrics.
	AddWireBytes(reportBytes, trafficBytes uint64)
	// Submit processes some of one second's reports, and must not retain their data. It returns false if this
	// server is not accepting reports.
	Submit(sequence uint64, reports []outcome.EncodedReport) (accepted bool)
	// AddRequests receives the summaries of requests, which have not been validated.
	AddRequests([]*pb.RequestReport)
}

// maxInstanceBytes caps the traffic bytes that one report can claim for one instance.
const maxInstanceBytes = 1 << 40

// ClientHandler returns a function that decodes a client's outcome reports and submits them to s. The
// function reports whether s accepted the report.
func ClientHandler(s Sink) func(*pb.ReportOutcomesRequest) bool {
	return func(m *pb.ReportOutcomesRequest) bool {
		s.AddWireBytes(uint64(proto.Size(m)), 0)
		return Submit(m, s)
	}
}

// Submit is like the result of [ClientHandler], for a report whose own size has been counted.
func Submit(m *pb.ReportOutcomesRequest, s Sink) bool {
	b := rowBuffers.Get().(*rowBuffer)
	defer rowBuffers.Put(b)
	rows, trafficBytes := b.decode(m.GetRows())
	s.AddWireBytes(0, trafficBytes)
	return s.Submit(outcome.Report{
		Sequence: m.GetSequence(), Caller: outcome.Caller{Zone: m.GetZone(), Revision: m.GetRevision()},
		Rows: rows, Loads: decodeLoads(m.GetLoads()), Unsent: decodeUnsent(m.GetUnsent()),
		Convictions: wire.MapSlice(m.GetConvictions(), decodeConviction), Rehearsals: wire.MapSlice(m.GetRehearsals(), decodeRehearsal),
	})
}

// rowBuffer holds the converted rows of one report.
type rowBuffer struct {
	rows    []outcome.Observation
	timings []outcome.Timing
	routes  []outcome.RouteCounts
}

var rowBuffers = sync.Pool{New: func() any { return new(rowBuffer) }}

// decode converts a client's per-instance request outcomes, and sums their traffic in bytes.
func (b *rowBuffer) decode(messages []*pb.InstanceOutcomes) (out []outcome.Observation, trafficBytes uint64) {
	out, timings := slices.Grow(b.rows[:0], len(messages))[:len(messages)], slices.Grow(b.timings[:0], len(messages))[:len(messages)]
	b.rows, b.timings, b.routes = out, timings, b.routes[:0]
	for i, r := range messages {
		trafficBytes += min(r.GetBytes(), maxInstanceBytes)
		timings[i] = outcome.Timing{
			BusyMicros: r.GetBusyMicros(), Latency: r.GetLatency(), Overdue: r.GetOverdue(), ClientErrors: r.GetClientErrors(),
		}
		start := len(b.routes)
		for _, x := range r.GetRoutes() {
			b.routes = append(b.routes, outcome.RouteCounts{
				Route: x.GetRoute(), OK: x.GetOk(), Failed: x.GetFailed(), ClientErrors: x.GetClientErrors(), Latency: x.GetLatency(),
			})
		}
		out[i] = outcome.Observation{
			Instance: r.GetInstance(), OK: r.GetOk(), Failed: r.GetFailed(),
			Refused: r.GetRefused(), Unanswered: r.GetUnanswered(), Timing: &timings[i], Routes: tail(b.routes, start),
		}
	}
	return out, trafficBytes
}

// decodeLoads decodes per-revision request counts.
func decodeLoads(messages []*pb.RevisionLoad) []outcome.Load {
	return wire.MapSlice(messages, func(m *pb.RevisionLoad) outcome.Load {
		return outcome.Load{
			Service: m.GetService(), Revision: m.GetRevision(), OK: m.GetOk(), Failed: m.GetFailed(),
			InFlight: m.GetInFlight(), MilliConcurrency: m.GetMilliConcurrency(), AvoidedInstance: m.GetAvoidedInstance(),
			Busy: m.GetBusyInstances(),
		}
	})
}

func decodeConviction(m *pb.Conviction) outcome.Conviction {
	return outcome.Conviction{Service: m.GetService(), Conviction: wire.Conviction(m)}
}

func decodeRehearsal(m *pb.Rehearsal) outcome.Rehearsal {
	return outcome.Rehearsal{Service: m.GetService(), Revision: m.GetRevision(), Finished: m.GetFinished()}
}

// decodeUnsent decodes the counts of calls that reached no instance, up to the limit of a batch.
func decodeUnsent(messages []*pb.UnsentCalls) []outcome.Unsent {
	return wire.MapSlice(messages[:min(len(messages), outcome.MaxBatchInstances)], func(m *pb.UnsentCalls) outcome.Unsent {
		return outcome.Unsent{Service: m.GetService(), Unroutable: m.GetUnroutable(), Abandoned: m.GetAbandoned(), Denied: m.GetDenied()}
	})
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
	reporterID string, newHandler func(reporterID string) func(*pb.ReportOutcomesRequest) bool,
	discard func(reason outcome.DiscardReason, rows int),
) func(*pb.ReportOutcomesRequest) bool {
	own := newHandler(reporterID)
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
		if authz.ParseCaller(reporterID).Role == string(identity.Agent) {
			id += "/" + name
		}
		workloads[name] = newHandler(id)
		return workloads[name](m)
	}
}
