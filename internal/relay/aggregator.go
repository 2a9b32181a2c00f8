package relay

import (
	"cmp"
	"context"
	"errors"
	"io"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/authz"
	"github.com/fairlead-platform/fairlead/internal/base/reconnect"
	"github.com/fairlead-platform/fairlead/internal/schema/canary"
	"github.com/fairlead-platform/fairlead/internal/schema/outcome"
	"github.com/fairlead-platform/fairlead/internal/schema/requests"
	"github.com/fairlead-platform/fairlead/internal/schema/viewdiff"
	"github.com/fairlead-platform/fairlead/internal/stream/balance"
	"github.com/fairlead-platform/fairlead/internal/stream/ingest"
	"github.com/fairlead-platform/fairlead/view"
)

// aggregator merges subscribers' outcome reports and sends them to the control plane every second.
// Batches that cannot be sent are dropped, because old outcomes have little value.
type aggregator struct {
	log       *slog.Logger
	calls     outcome.CallTable
	discarded outcome.Discards
	dropped   atomic.Uint64 // rows that could not be sent

	reportBytes  atomic.Uint64 // size of the reports since the last flush
	trafficBytes atomic.Uint64 // bytes of traffic that those reports cover

	// The requests that clients have reported, and those among them that failed or had no endpoint.
	requests, failed, unroutable atomic.Uint64

	summaries requests.Merger

	inbox   inbox
	catalog catalog
	mu      sync.Mutex // guards merger and encoder; views do not wait for it
	merger  *outcome.Merger
	encoder ingest.RelayEncoder
}

func newAggregator(log *slog.Logger) *aggregator {
	a := &aggregator{log: log, catalog: catalog{services: map[string]catalogEntry{}, instances: map[string]string{}}}
	a.inbox.discarded, a.inbox.filled = &a.discarded, make(chan struct{}, 1)
	a.merger = outcome.NewMerger(&a.catalog, &a.discarded)
	return a
}

// catalog implements [outcome.Catalog] for the relay's views. It is safe for concurrent use.
type catalog struct {
	mu        sync.Mutex
	services  map[string]catalogEntry
	instances map[string]string // the service of each
	moved     []string          // the instances that have left or changed their revision since the last flush
}

type catalogEntry struct {
	view *view.Service
	info *outcome.ServiceInfo
}

// set replaces a service's view. v is nil if the relay no longer has one.
func (c *catalog) set(service string, v *view.Service) {
	next := catalogEntry{cmp.Or(v, &view.Service{}), &outcome.ServiceInfo{}}
	for i := range next.view.Endpoints {
		if revision := v.Endpoints[i].Revision; !slices.Contains(next.info.Revisions, revision) {
			next.info.Revisions = append(next.info.Revisions, revision)
		}
	}
	next.info.Callers = next.view.Callers
	next.info.ByGroup = len(next.info.Revisions) > 1 && (v.Deployed || balance.HasSources(v))
	c.mu.Lock()
	defer c.mu.Unlock()
	old := cmp.Or(c.services[service].view, &view.Service{})
	if c.services[service] = next; v == nil {
		delete(c.services, service)
	}
	for before, after := range viewdiff.ChangedEndpoints(old.Endpoints, next.view.Endpoints) {
		switch {
		case before == nil:
			c.instances[after.ID] = service
		case after == nil:
			delete(c.instances, before.ID)
			fallthrough
		case after.Revision != before.Revision:
			c.moved = append(c.moved, before.ID)
		}
	}
}

func (c *catalog) Locate(instance string) (service, revision string, ok bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if service, ok = c.instances[instance]; !ok {
		return "", "", false
	}
	e, ok := c.services[service].view.Endpoint(instance)
	return service, e.Revision, ok
}

// Describe uses the directory too, because a node proxy may deny a call without subscribing to the service.
func (c *catalog) Describe(service string) *outcome.ServiceInfo {
	c.mu.Lock()
	defer c.mu.Unlock()
	if e, ok := c.services[service]; ok {
		return e.info
	}
	directory := cmp.Or(c.services[view.DirectoryName].view, &view.Service{}).Directory
	i, found := slices.BinarySearchFunc(directory, service, func(e view.DirectoryEntry, name string) int { return cmp.Compare(e.Name, name) })
	if !found {
		return nil
	}
	return &outcome.ServiceInfo{Callers: directory[i].Callers}
}

func (c *catalog) takeMoved() (ids []string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	ids, c.moved = c.moved, nil
	return ids
}

// newReceiver returns the receiver of the encoded reports on one client's stream.
func (a *aggregator) newReceiver(reporterID string) func(report []byte) {
	from := &inboxSender{handle: a.newStreamHandler(reporterID)}
	return func(report []byte) {
		a.reportBytes.Add(uint64(len(report)))
		time.Sleep(a.inbox.add(from, report))
	}
}

// newStreamHandler is like newReportHandler, for a client that may also report for its workloads.
func (a *aggregator) newStreamHandler(reporterID string) func(*pb.ReportOutcomesRequest) bool {
	return ingest.SplitByWorkload(reporterID, a.newReportHandler, a.discarded.Add)
}

// newReportHandler returns a handler that merges one client's outcomes under reporterID. It accepts every report.
func (a *aggregator) newReportHandler(reporterID string) func(*pb.ReportOutcomesRequest) bool {
	caller := authz.ParseCaller(reporterID)
	group := canary.GroupOf(caller)
	r := &reporter{aggregator: a, stream: outcome.NewStream(reporterID, string(group))}
	return func(m *pb.ReportOutcomesRequest) bool {
		requests.Accept(caller, m.GetRequests(), &a.catalog, a.summaries.Add)
		return ingest.Submit(m, r)
	}
}

// reporter implements [ingest.Sink] for one client.
type reporter struct {
	*aggregator
	stream *outcome.Stream
	edges  outcome.CallCache
}

func (r *reporter) AddWireBytes(reportBytes, trafficBytes uint64) {
	r.reportBytes.Add(reportBytes)
	r.trafficBytes.Add(trafficBytes)
}

func (r *reporter) Submit(report outcome.Report) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	if accepted := r.merger.Add(r.stream, report); accepted != nil {
		r.calls.AddCached(accepted.Calls, &r.edges)
		var errs, unroutable uint64
		for _, c := range accepted.Calls {
			if c.Missing { // it would fail without an outage too
				continue
			}
			r.requests.Add(uint64(c.Requests))
			errs += uint64(c.Errors)
		}
		for _, u := range report.Unsent { // those that were accepted are among the errors
			unroutable = min(errs, unroutable+uint64(u.Unroutable))
		}
		r.failed.Add(errs - unroutable)
		r.unroutable.Add(unroutable)
	}
	return true
}

// requestTotals is for outage reports. A client that stays connected to the relay makes none of its own.
func (a *aggregator) requestTotals() (all, failed, unroutable uint64) {
	failed, unroutable = a.failed.Load(), a.unroutable.Load()
	return a.requests.Load(), failed, unroutable
}

// flush returns the messages that report the outcomes merged since the last call. They are valid until the next.
func (a *aggregator) flush() []*pb.ReportMergedRequest {
	a.inbox.drain()
	a.mu.Lock()
	defer a.mu.Unlock()
	e := &a.encoder
	e.Reset()
	a.calls.Tick(a.merger.AddCalls)
	a.merger.Flush(e.Add)
	e.AddRequests(a.summaries.Flush())
	for _, id := range a.catalog.takeMoved() {
		a.merger.Forget(id)
	}
	if len(e.Messages) > 0 {
		e.Messages[0].Bytes, e.Messages[0].TrafficBytes = a.reportBytes.Swap(0), a.trafficBytes.Swap(0)
	}
	return e.Messages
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
			stream, err = pb.NewEvidenceServiceClient(conn).ReportMerged(streamCtx, reconnect.NoReplay())
		}
		for err == nil && len(reports) > 0 {
			sequence++
			reports[0].Sequence = sequence
			if err = stream.Send(reports[0]); err == nil {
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

func (a *aggregator) drop(unsent []*pb.ReportMergedRequest, cause error) {
	for _, m := range unsent {
		for _, s := range m.GetServices() {
			a.dropped.Add(uint64(s.GetRows()))
		}
	}
	a.log.Debug("cannot forward request results to the control plane; dropping the batch", "error", cause)
}
