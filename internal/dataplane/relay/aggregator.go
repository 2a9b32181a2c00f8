package relay

import (
	"context"
	"errors"
	"io"
	"iter"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/dataplane/ingest"
	"github.com/fairlead-platform/fairlead/internal/model/canary"
	"github.com/fairlead-platform/fairlead/internal/model/outcome"
	"github.com/fairlead-platform/fairlead/internal/platform/authz"
	"github.com/fairlead-platform/fairlead/view"
)

// aggregator merges subscribers' outcome reports and sends them to the control plane every second.
// Batches that cannot be sent are dropped, because old outcomes have little value.
type aggregator struct {
	log *slog.Logger

	mu                sync.Mutex
	merger            *outcome.Merger
	serviceByInstance map[string]string
	views             map[string]*view.Service         // keyed by service
	revisions         map[serviceRevision]bool         // those of the endpoints in views
	loads             map[serviceRevision]outcome.Load // sums since the last flush
	mixed             map[string]bool                  // deployed services with endpoints of several revisions
	samples           canary.Collector                 // requests to the mixed services since the last flush
	reportBytes       uint64                           // size of the reports since the last flush
	trafficBytes      uint64                           // bytes of traffic that those reports cover
	dropped           uint64                           // outcome summaries that were unusable, failed to send or did not fit a batch
	forbidden         uint64                           // outcome summaries from clients not allowed to call the service
}

type serviceRevision struct{ service, revision string }

func newAggregator(log *slog.Logger) *aggregator {
	f := &aggregator{
		log: log, serviceByInstance: map[string]string{}, views: map[string]*view.Service{},
		revisions: map[serviceRevision]bool{}, loads: map[serviceRevision]outcome.Load{}, mixed: map[string]bool{},
	}
	f.merger = outcome.NewMerger(func(instance string) (string, bool) {
		s, ok := f.serviceByInstance[instance]
		return s, ok
	})
	return f
}

// indexView updates the mapping from instances to services, and the set of known revisions.
func (a *aggregator) indexView(v *view.Service) {
	a.mu.Lock()
	defer a.mu.Unlock()
	old := a.views[v.Name]
	a.views[v.Name] = v
	if old != nil {
		for revision := range revisionsOf(old) {
			delete(a.revisions, revision)
		}
	}
	delete(a.mixed, v.Name)
	for revision := range revisionsOf(v) {
		a.revisions[revision] = true
		if v.Deployed && revision.revision != v.Endpoints[0].Revision {
			a.mixed[v.Name] = true
		}
	}
	for _, e := range v.Endpoints {
		a.serviceByInstance[e.ID] = v.Name
	}
	if old == nil {
		return
	}
	for _, e := range old.Endpoints {
		if _, still := v.Endpoint(e.ID); !still {
			delete(a.serviceByInstance, e.ID)
		}
	}
}

// revisionsOf iterates over the revisions of v's endpoints. It may repeat a revision.
func revisionsOf(v *view.Service) iter.Seq[serviceRevision] {
	return func(yield func(serviceRevision) bool) {
		for i := range v.Endpoints {
			revision := v.Endpoints[i].Revision
			if (i == 0 || revision != v.Endpoints[i-1].Revision) && !yield(serviceRevision{v.Name, revision}) {
				return
			}
		}
	}
}

func (a *aggregator) forgetService(service string) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if v := a.views[service]; v != nil {
		for _, e := range v.Endpoints {
			delete(a.serviceByInstance, e.ID)
			delete(a.revisions, serviceRevision{service, e.Revision})
		}
		delete(a.views, service)
		delete(a.mixed, service)
	}
}

// newStreamHandler is like newReportHandler, for a client that may also report for its workloads.
func (a *aggregator) newStreamHandler(reporterID string, peer authz.Caller) func(*pb.ReportOutcomesRequest) bool {
	return ingest.SplitByWorkload(reporterID, peer, a.newReportHandler, func(_ outcome.DiscardReason, rows int) {
		a.mu.Lock()
		defer a.mu.Unlock()
		a.dropped += uint64(rows)
	})
}

// newReportHandler returns a handler that merges one client's outcomes under reporterID. The handler
// skips services that the client is not allowed to call. It always returns true (accepted).
func (a *aggregator) newReportHandler(reporterID string, caller authz.Caller) func(*pb.ReportOutcomesRequest) bool {
	t, group := outcome.NewStream(reporterID), canary.GroupOf(caller)
	return func(m *pb.ReportOutcomesRequest) bool {
		allowed := make([]*pb.InstanceOutcomes, 0, len(m.GetRows()))
		a.mu.Lock()
		defer a.mu.Unlock()
		for _, o := range m.GetRows() {
			if v := a.views[a.serviceByInstance[o.GetInstance()]]; v != nil && authz.Check(caller, v.Name, v.Callers) != nil {
				a.forbidden++
				continue
			}
			allowed = append(allowed, o)
		}
		seen, calls := ingest.DecodeOutcomes(allowed)
		a.reportBytes += uint64(proto.Size(m))
		a.trafficBytes += calls
		t.SetCaller(outcome.Caller{Zone: m.GetZone(), Revision: m.GetRevision()})
		if a.merger.Add(t, m.GetSequence(), seen) {
			a.addSamples(group, seen)
			a.addLoads(caller, ingest.DecodeLoads(m.GetLoads()))
		}
		return true
	}
}

// addSamples sums a client's requests to services whose revisions may be under comparison. The caller
// must hold a.mu.
func (a *aggregator) addSamples(group canary.Group, observations []outcome.Observation) {
	if len(a.mixed) == 0 {
		return
	}
	for i := range observations {
		o := &observations[i]
		if service := a.serviceByInstance[o.Instance]; a.mixed[service] {
			if e, found := a.views[service].Endpoint(o.Instance); found {
				a.samples.Add(service, e.Revision, group, canary.CountsOf(o))
			}
		}
	}
}

// addLoads sums a client's per-revision counts. The caller must hold a.mu.
func (a *aggregator) addLoads(caller authz.Caller, loads []outcome.Load) {
	if len(loads) > outcome.MaxBatchInstances {
		a.dropped += uint64(len(loads))
		return
	}
	for _, l := range loads {
		key := serviceRevision{l.Service, l.Revision}
		sum, found := a.loads[key]
		switch {
		case !a.revisions[key] || !l.Valid() || !found && len(a.loads) == outcome.MaxRelayBatchInstances:
			a.dropped++
		case authz.Check(caller, l.Service, a.views[l.Service].Callers) != nil:
			a.forbidden++
		default:
			if a.mixed[l.Service] {
				a.samples.Add(l.Service, l.Revision, canary.GroupOf(caller), canary.CountsOfLoad(&l))
			}
			l.Add(sum)
			a.loads[key] = l
		}
	}
}

// flush returns the request outcomes merged since the last call, or nil if there are none.
func (a *aggregator) flush() *pb.ReportMergedRequest {
	a.mu.Lock()
	defer a.mu.Unlock()
	batch := a.merger.Flush()
	if excess := len(batch.Instances) - outcome.MaxRelayBatchInstances; excess > 0 {
		a.dropped += uint64(excess)
		batch.Instances = batch.Instances[:outcome.MaxRelayBatchInstances]
	}
	batch.Loads = slices.Collect(maps.Values(a.loads))
	clear(a.loads)
	batch.RevisionSamples = a.samples.Flush()
	m := ingest.EncodeRelayBatch(batch)
	m.Bytes, m.TrafficBytes = a.reportBytes, a.trafficBytes
	a.reportBytes, a.trafficBytes = 0, 0
	if len(m.Rows)+len(m.Loads) == 0 {
		return nil
	}
	return m
}

const flushInterval = time.Second

// sendLoop forwards the merged request outcomes to the control plane every second until ctx is done.
func (a *aggregator) sendLoop(ctx context.Context, conn grpc.ClientConnInterface) {
	a.flush() // discard outcomes collected while disconnected
	var stream pb.EvidenceService_ReportMergedClient
	closeStream := func() {}
	defer func() { closeStream() }()
	tick := time.NewTicker(flushInterval)
	defer tick.Stop()
	for number := uint64(1); ; number++ {
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		}
		m := a.flush()
		if m == nil {
			continue
		}
		m.Sequence = number
		var err error
		if stream == nil {
			streamCtx, cancel := context.WithCancel(ctx)
			closeStream = cancel
			stream, err = pb.NewEvidenceServiceClient(conn).ReportMerged(streamCtx)
		}
		if err == nil {
			err = stream.Send(m)
		}
		if errors.Is(err, io.EOF) && stream != nil { // the stream is closed, so fetching its status does not block
			if _, reason := stream.CloseAndRecv(); reason != nil {
				err = reason
			}
		}
		a.mu.Lock()
		if err != nil {
			closeStream()
			stream = nil
			a.dropped += uint64(len(m.GetRows()) + len(m.GetLoads()))
			a.log.Debug("cannot forward request results to the control plane; dropping the batch", "error", err)
		}
		a.mu.Unlock()
	}
}
