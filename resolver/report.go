package resolver

import (
	"context"
	"errors"
	"io"
	"sync/atomic"

	"google.golang.org/grpc"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/dataplane/viewclient"
)

func init() {
	viewclient.ResolverInternals = func(resolver any) viewclient.Internals {
		r := resolver.(*Resolver)
		return viewclient.Internals{Client: r.viewClient, Report: r.enqueueAgentBatch}
	}
}

// agentQueueSize allows for one batch from each of an agent's workloads.
const agentQueueSize = 256

// enqueueAgentBatch queues the outcomes of an agent's workload, unless they would be sent late.
func (r *Resolver) enqueueAgentBatch(b *pb.ReportOutcomesRequest) {
	if r.viewClient.Connected() {
		select {
		case r.agentBatches <- b:
			return
		default:
		}
	}
	r.countDropped(len(b.GetRows()))
}

// reportOutcomes sends queued request outcomes to the control plane over conn until ctx is done.
func (r *Resolver) reportOutcomes(ctx context.Context, conn grpc.ClientConnInterface) {
	client := pb.NewEvidenceServiceClient(conn)
	var stream pb.EvidenceService_ReportOutcomesClient
	for number := uint64(1); ; {
		var b *pb.ReportOutcomesRequest
		select {
		case b = <-r.outcomeBatches:
		case b = <-r.agentBatches:
		case <-ctx.Done():
			return
		}
		var err error
		if stream == nil {
			stream, err = client.ReportOutcomes(ctx)
			number = 1
		}
		if err == nil {
			b.Sequence = number
			number++
			err = stream.Send(b)
		}
		if err == nil {
			r.reported.Add(uint64(len(b.GetRows())))
			continue
		}
		r.countDropped(len(b.GetRows()))
		if ctx.Err() == nil {
			r.warnReportFailed(stream, err)
		}
		stream = nil
	}
}

// warnReportFailed records a warning that request outcomes could not be sent to the control plane.
func (r *Resolver) warnReportFailed(stream pb.EvidenceService_ReportOutcomesClient, err error) {
	if errors.Is(err, io.EOF) && stream != nil {
		if _, reason := stream.CloseAndRecv(); reason != nil { // does not block, because the stream is closed
			err = reason
		}
	}
	r.viewClient.Warn("cannot report request results to the control plane: " + err.Error())
}

// countDropped records that n per-endpoint request summaries could not be sent to the control plane.
func (r *Resolver) countDropped(n int) {
	r.dropped.Add(uint64(n))
	r.emit(Event{Kind: OutcomesDropped, Count: n})
}

// requestCounters counts the application's requests since Open. good and failed are updated once a
// second. unroutable counts the requests that found no endpoint, and is always current.
type requestCounters struct{ good, failed, unroutable atomic.Uint64 }

// totals returns the request counts since Open. Unroutable requests found no endpoint.
func (c *requestCounters) totals() (total, failed, unroutable uint64) {
	failed, unroutable = c.failed.Load(), c.unroutable.Load()
	return c.good.Load() + failed + unroutable, failed, unroutable
}
