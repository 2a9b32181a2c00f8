package resolvertest

import (
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"time"

	"google.golang.org/grpc"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/schema/outcome"
)

// evidenceServer records the outcomes that clients report.
type evidenceServer struct {
	pb.UnimplementedEvidenceServiceServer
	server *Server
}

func (e *evidenceServer) ReportOutcomes(st grpc.ClientStreamingServer[pb.ReportOutcomesRequest, pb.ReportOutcomesResponse]) error {
	for {
		m, err := st.Recv()
		if errors.Is(err, io.EOF) {
			return st.SendAndClose(&pb.ReportOutcomesResponse{})
		}
		if err != nil {
			return err
		}
		e.server.recordOutcomes(m)
	}
}

func (srv *Server) recordOutcomes(m *pb.ReportOutcomesRequest) {
	srv.mu.Lock()
	defer srv.mu.Unlock()
	for _, r := range m.GetRows() {
		o := srv.outcomes[r.GetInstance()]
		o.OK, o.Failed, o.Refused = o.OK+uint64(r.GetOk()), o.Failed+uint64(r.GetFailed()), o.Refused+uint64(r.GetRefused())
		o.ClientErrors += uint64(r.GetClientErrors())
		o.Busy += time.Duration(r.GetBusyMicros()) * time.Microsecond
		o.MaxLatency = max(o.MaxLatency, outcome.Histogram(r.GetLatency()).Quantile(1))
		o.Zone, o.Revision = m.GetZone(), m.GetRevision()
		srv.outcomes[r.GetInstance()] = o
		for _, part := range r.GetRoutes() {
			key := [2]string{r.GetInstance(), part.GetRoute()}
			o = srv.routeOutcomes[key]
			o.OK, o.Failed = o.OK+uint64(part.GetOk()), o.Failed+uint64(part.GetFailed())
			o.ClientErrors += uint64(part.GetClientErrors())
			o.MaxLatency = max(o.MaxLatency, outcome.Histogram(part.GetLatency()).Quantile(1))
			srv.routeOutcomes[key] = o
		}
	}
	srv.changed.Notify()
}

// Outcomes returns the totals reported so far, keyed by instance ID.
func (srv *Server) Outcomes() map[string]Outcomes {
	srv.mu.Lock()
	defer srv.mu.Unlock()
	return maps.Clone(srv.outcomes)
}

// RouteOutcomes returns the part of an instance's totals that belongs to a named route. Only OK, Failed,
// ClientErrors and MaxLatency are set.
func (srv *Server) RouteOutcomes(instance, route string) Outcomes {
	srv.mu.Lock()
	defer srv.mu.Unlock()
	return srv.routeOutcomes[[2]string{instance, route}]
}

// AwaitOutcomes waits until ok returns true for the reported totals, or ctx is done. Resolvers report
// once a second.
func (srv *Server) AwaitOutcomes(ctx context.Context, ok func(map[string]Outcomes) bool) error {
	for {
		srv.mu.Lock()
		changed, got := srv.changed.Wait(), maps.Clone(srv.outcomes)
		srv.mu.Unlock()
		if ok(got) {
			return nil
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return fmt.Errorf("expected outcomes were not reported (got %v): %w", got, ctx.Err())
		}
	}
}
