package relay

import (
	"cmp"
	"context"
	"errors"
	"io"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/authz"
	"github.com/fairlead-platform/fairlead/internal/schema/canary"
	"github.com/fairlead-platform/fairlead/internal/schema/outcome"
	"github.com/fairlead-platform/fairlead/internal/schema/viewdiff"
	"github.com/fairlead-platform/fairlead/internal/stream/balance"
	"github.com/fairlead-platform/fairlead/internal/stream/ingest"
	"github.com/fairlead-platform/fairlead/view"
)

// aggregator merges subscribers' outcome reports and sends them to the control plane every second.
// Batches that cannot be sent are dropped, because old outcomes have little value.
type aggregator struct {
	log   *slog.Logger
	calls outcome.CallTable

	mu                sync.Mutex
	merger            *outcome.Merger
	serviceByInstance map[string]string
	views             map[string]*view.Service         // keyed by service
	revisions         map[string]map[string]bool       // by service, those of the endpoints in its view
	loads             map[serviceRevision]outcome.Load // sums since the last flush
	mixed             map[string]bool                  // deployed services with endpoints of several revisions
	samples           canary.Collector                 // requests to the mixed services since the last flush
	reportBytes       uint64                           // size of the reports since the last flush
	trafficBytes      uint64                           // bytes of traffic that those reports cover
	dropped           uint64                           // outcome summaries that were unusable, failed to send or did not fit a batch
	forbidden         uint64                           // outcome summaries from clients not allowed to call the service

	// Reused for each report.
	allowed []*pb.InstanceOutcomes
	decoder ingest.RowDecoder
	called  outcome.CallList
}

type serviceRevision struct{ service, revision string }

func newAggregator(log *slog.Logger) *aggregator {
	f := &aggregator{
		log: log, serviceByInstance: map[string]string{}, views: map[string]*view.Service{},
		revisions: map[string]map[string]bool{}, loads: map[serviceRevision]outcome.Load{}, mixed: map[string]bool{},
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
	old := cmp.Or(a.views[v.Name], &view.Service{})
	revisions := map[string]bool{}
	for i := range v.Endpoints {
		if revision := v.Endpoints[i].Revision; i == 0 || revision != v.Endpoints[i-1].Revision {
			revisions[revision] = true
		}
	}
	a.views[v.Name], a.revisions[v.Name] = v, revisions
	delete(a.mixed, v.Name)
	if (v.Deployed || balance.HasSources(v)) && len(revisions) > 1 {
		a.mixed[v.Name] = true
	}
	for before, after := range viewdiff.ChangedEndpoints(old.Endpoints, v.Endpoints) {
		if before == nil {
			a.serviceByInstance[after.ID] = v.Name
			a.merger.Forget(after.ID)
		} else if after == nil {
			a.forgetInstance(before.ID)
		}
	}
}

func (a *aggregator) forgetInstance(id string) {
	delete(a.serviceByInstance, id)
	a.merger.Forget(id)
}

func (a *aggregator) forgetService(service string) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if v := a.views[service]; v != nil {
		for _, e := range v.Endpoints {
			a.forgetInstance(e.ID)
		}
		delete(a.views, service)
		delete(a.revisions, service)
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
	reporter := authz.ParseCaller(reporterID) // without a workload, unless the client is an agent
	return func(m *pb.ReportOutcomesRequest) bool {
		size := proto.Size(m)
		a.mu.Lock()
		defer a.mu.Unlock()
		clear(a.allowed) // or the tail of a longer report would stay reachable
		a.allowed, a.called = a.allowed[:0], a.called[:0]
		last, denied := "", false
		for _, o := range m.GetRows() {
			if service := a.merger.Service(o.GetInstance()); service != last {
				v := a.views[service]
				last, denied = service, v != nil && authz.Check(caller, service, v.Callers) != nil
			}
			if denied {
				a.forbidden++
			} else {
				a.allowed, a.called = append(a.allowed, o), a.called.With(reporter, last, o.GetOk(), o.GetFailed())
			}
		}
		seen, calls := a.decoder.Decode(a.allowed)
		a.reportBytes += uint64(size)
		a.trafficBytes += calls
		t.SetCaller(outcome.Caller{Zone: m.GetZone(), Revision: m.GetRevision()})
		if a.merger.Add(t, m.GetSequence(), seen) {
			a.addSamples(group, seen)
			a.addLoads(reporter, ingest.DecodeLoads(m.GetLoads()))
			for _, u := range ingest.DecodeUnsent(m.GetUnsent()) {
				if allowList, exists := a.allowList(u.Service); exists {
					a.called = a.called.WithUnsent(reporter, u, allowList)
				} else {
					a.dropped++
				}
			}
			a.calls.Add(a.called)
		}
		return true
	}
}

// allowList returns the callers that a service allows. A node proxy may deny a call without subscribing
// to the service, so the directory counts too. The caller must hold a.mu.
func (a *aggregator) allowList(service string) (list []string, exists bool) {
	if v := a.views[service]; v != nil {
		return v.Callers, true
	}
	directory := cmp.Or(a.views[view.DirectoryName], &view.Service{}).Directory
	i, found := slices.BinarySearchFunc(directory, service, func(e view.DirectoryEntry, name string) int { return cmp.Compare(e.Name, name) })
	if !found {
		return nil, false
	}
	return directory[i].Callers, true
}

// addSamples sums a client's requests to services whose revisions may be under comparison. The caller
// must hold a.mu.
func (a *aggregator) addSamples(group canary.Group, observations []outcome.Observation) {
	if len(a.mixed) == 0 {
		return
	}
	for i := range observations {
		o := &observations[i]
		if service := a.merger.Service(o.Instance); a.mixed[service] {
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
		case !a.revisions[l.Service][l.Revision] || !l.Valid() || !found && len(a.loads) == outcome.MaxRelayBatchInstances:
			a.dropped++
		case authz.Check(caller, l.Service, a.views[l.Service].Callers) != nil:
			a.forbidden++
		default:
			if a.mixed[l.Service] {
				a.samples.Add(l.Service, l.Revision, canary.GroupOf(caller), canary.CountsOfLoad(&l))
			}
			a.called = a.called.With(caller, l.Service, l.OK, l.Failed)
			l.Add(sum)
			a.loads[key] = l
		}
	}
}

// flush returns the request outcomes merged since the last call, or nil if there are none.
func (a *aggregator) flush() []ingest.RelayReport {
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
	a.calls.Tick(func(c outcome.Calls) { batch.Calls = append(batch.Calls, c) })
	reports := ingest.EncodeRelayBatch(batch)
	reports[0].Message.Bytes, reports[0].Message.TrafficBytes = a.reportBytes, a.trafficBytes
	a.reportBytes, a.trafficBytes = 0, 0
	if len(batch.Instances)+len(batch.Loads)+len(batch.Calls) == 0 {
		return nil
	}
	return reports
}

const flushInterval = time.Second

// sendLoop forwards the merged request outcomes to the control plane every second until ctx is done.
func (a *aggregator) sendLoop(ctx context.Context, conn grpc.ClientConnInterface) {
	a.flush() // discard outcomes collected while disconnected
	a.calls.Forget()
	var stream pb.EvidenceService_ReportMergedClient
	closeStream := func() {}
	defer func() { closeStream() }()
	tick := time.Tick(flushInterval)
	var sequence uint64
	for {
		select {
		case <-ctx.Done():
			return
		case <-tick:
		}
		reports := a.flush()
		var err error
		if stream == nil && len(reports) > 0 {
			streamCtx, cancel := context.WithCancel(ctx)
			closeStream = cancel
			stream, err = pb.NewEvidenceServiceClient(conn).ReportMerged(streamCtx)
		}
		for err == nil && len(reports) > 0 {
			sequence++
			reports[0].Message.Sequence = sequence
			if err = stream.Send(reports[0].Message); err == nil {
				reports = reports[1:]
			}
		}
		if errors.Is(err, io.EOF) && stream != nil { // the stream is closed, so fetching its status does not block
			if _, reason := stream.CloseAndRecv(); reason != nil {
				err = reason
			}
		}
		if err != nil {
			closeStream()
			stream = nil
			a.drop(reports, err)
		}
	}
}

func (a *aggregator) drop(unsent []ingest.RelayReport, cause error) {
	a.mu.Lock()
	defer a.mu.Unlock()
	for _, r := range unsent {
		a.dropped += uint64(r.Rows + len(r.Message.GetLoads()))
	}
	a.log.Debug("cannot forward request results to the control plane; dropping the batch", "error", cause)
}
