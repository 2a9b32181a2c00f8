package relay

import (
	"context"
	"errors"
	"io"
	"log/slog"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/dataplane/ingest"
	"github.com/fairlead-platform/fairlead/internal/model/outcome"
	"github.com/fairlead-platform/fairlead/internal/platform/authz"
	"github.com/fairlead-platform/fairlead/view"
)

// fan merges what reporters saw within a second, and tells it to the control
// that is followed. What no control takes is dropped: what is old says little.
type fan struct {
	log *slog.Logger

	mu        sync.Mutex
	merger    *outcome.Merger
	services  map[string]string        // :: instance → its service
	views     map[string]*view.Service // :: service → by which services was made
	bytes     uint64                   // of the reports of this second
	calls     uint64                   // that they tell of
	dropped   uint64                   // rows that no control took, and those beyond what it takes
	sent      uint64
	forbidden uint64 // rows by who may not call the service
}

func newFan(log *slog.Logger) *fan {
	f := &fan{log: log, services: map[string]string{}, views: map[string]*view.Service{}}
	f.merger = outcome.NewMerger(func(instance string) (string, bool) {
		s, ok := f.services[instance]
		return s, ok
	})
	return f
}

// see learns which instances a service has.
func (f *fan) see(v *view.Service) {
	f.mu.Lock()
	defer f.mu.Unlock()
	old := f.views[v.Name]
	f.views[v.Name] = v
	for _, e := range v.Endpoints {
		f.services[e.ID] = v.Name
	}
	if old == nil {
		return
	}
	for _, e := range old.Endpoints {
		if _, still := v.Endpoint(e.ID); !still {
			delete(f.services, e.ID)
		}
	}
}

func (f *fan) forget(service string) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if v := f.views[service]; v != nil {
		for _, e := range v.Endpoints {
			delete(f.services, e.ID)
		}
		delete(f.views, service)
	}
}

// reporter begins a stream of one reporter.
func (f *fan) reporter(identity string, by authz.Caller) func(*pb.ReportOutcomesRequest) bool {
	t := outcome.NewStream(identity)
	return func(m *pb.ReportOutcomesRequest) bool {
		allowed := make([]*pb.OutcomeRow, 0, len(m.GetRows()))
		f.mu.Lock()
		defer f.mu.Unlock()
		for _, o := range m.GetRows() {
			if v := f.views[f.services[o.GetInstance()]]; v != nil && authz.Check(by, v.Name, v.Callers) != nil {
				f.forbidden++
				continue
			}
			allowed = append(allowed, o)
		}
		seen, calls := ingest.DecodeRows(allowed)
		f.bytes += uint64(proto.Size(m))
		f.calls += calls
		t.From(outcome.Caller{Zone: m.GetZone(), Revision: m.GetRevision()})
		f.merger.Take(t, m.GetNumber(), seen)
		return true
	}
}

// seal ends the second; nil is nothing to tell.
func (f *fan) seal() *pb.ReportMergedRequest {
	f.mu.Lock()
	defer f.mu.Unlock()
	second := f.merger.Seal()
	if excess := len(second.Rows) - outcome.MaxMerged; excess > 0 {
		f.dropped += uint64(excess)
		second.Rows = second.Rows[:outcome.MaxMerged]
	}
	m := ingest.EncodeMerged(second)
	m.Bytes, m.Calls = f.bytes, f.calls
	f.bytes, f.calls = 0, 0
	if len(m.Rows) == 0 {
		return nil
	}
	return m
}

const sealEvery = time.Second

// send tells each second to the control at the other end, until ctx ends.
func (f *fan) send(ctx context.Context, conn grpc.ClientConnInterface) {
	f.seal() // what came while no control was followed
	var stream pb.EvidenceService_ReportMergedClient
	end := func() {}
	defer func() { end() }()
	tick := time.NewTicker(sealEvery)
	defer tick.Stop()
	for number := uint64(1); ; number++ {
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		}
		m := f.seal()
		if m == nil {
			continue
		}
		m.Number = number
		var err error
		if stream == nil {
			one, cancel := context.WithCancel(ctx)
			end = cancel
			stream, err = pb.NewEvidenceServiceClient(conn).ReportMerged(one)
		}
		if err == nil {
			err = stream.Send(m)
		}
		if errors.Is(err, io.EOF) && stream != nil { // it has ended: it does not wait, and says why
			if _, why := stream.CloseAndRecv(); why != nil {
				err = why
			}
		}
		f.mu.Lock()
		if f.sent++; err != nil {
			end()
			stream = nil
			f.dropped += uint64(len(m.GetRows()))
			f.log.Debug("what callers saw is dropped", "error", err)
		}
		f.mu.Unlock()
	}
}
