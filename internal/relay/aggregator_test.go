package relay

import (
	"bytes"
	"context"
	"io"
	"log/slog"
	"reflect"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/schema/outcome"
	"github.com/fairlead-platform/fairlead/view"
)

// rejectingConn fails every stream immediately.
type rejectingConn struct {
	grpc.ClientConnInterface
	streams []context.Context
}

type rejectedStream struct {
	grpc.ClientStream
}

func (r *rejectingConn) NewStream(ctx context.Context, _ *grpc.StreamDesc, _ string, _ ...grpc.CallOption) (grpc.ClientStream, error) {
	r.streams = append(r.streams, ctx)
	return rejectedStream{}, nil
}

func (rejectedStream) SendMsg(any) error { return io.EOF }
func (rejectedStream) CloseSend() error  { return nil }
func (rejectedStream) RecvMsg(any) error {
	return status.Error(codes.PermissionDenied, "not a relay")
}

func TestAggregator_LogsRejectionAndClosesStreams(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var logged bytes.Buffer
		f := newAggregator(slog.New(slog.NewTextHandler(&logged, &slog.HandlerOptions{Level: slog.LevelDebug})))
		f.catalog.set("s", &view.Service{Name: "s", Endpoints: []view.Endpoint{{ID: "i"}}})
		take := f.newReportHandler("caller/c")
		ctx, cancel := context.WithCancel(t.Context())
		conn := &rejectingConn{}
		done := make(chan struct{})
		go func() {
			defer close(done)
			f.sendLoop(ctx, conn)
		}()
		for n := range uint64(5) {
			time.Sleep(flushInterval / 2)
			take(&pb.ReportOutcomesRequest{Sequence: n + 1, Rows: []*pb.InstanceOutcomes{{Instance: "i", Ok: 1}}})
			time.Sleep(flushInterval / 2)
		}
		synctest.Wait()
		open := 0
		for _, c := range conn.streams {
			if c.Err() == nil {
				open++
			}
		}
		cancel()
		<-done
		if open != 0 || len(conn.streams) < 4 || int(f.dropped.Load()) != len(conn.streams) {
			t.Errorf("%d of %d streams are still open, and %d rows were dropped", open, len(conn.streams), f.dropped.Load())
		}
		if !strings.Contains(logged.String(), "not a relay") {
			t.Errorf("log = %q, want the rejection reason", logged.String())
		}
	})
}

func TestAggregator_WorkloadsAreReporters(t *testing.T) {
	for role, want := range map[string][]string{"agent": {"agent/m/a", "agent/m/b"}, "caller": {"caller/m"}} {
		f := newAggregator(slog.New(slog.DiscardHandler))
		f.catalog.set("s", &view.Service{
			Name: "s", Endpoints: []view.Endpoint{{ID: "i"}},
			Attributes: view.Attributes{Callers: []string{"agent/m/a", "agent/m/b", "caller/m"}},
		})
		handle := f.newStreamHandler(role + "/m")
		workloads := append(slices.Repeat([]string{"a"}, outcome.MaxBatches+3), "b", "c")
		for i, w := range workloads {
			handle(&pb.ReportOutcomesRequest{Sequence: uint64(i + 1), Workload: w, Rows: []*pb.InstanceOutcomes{{Instance: "i", Failed: 1}}})
		}
		report := received(t, f.flush())["s"]
		var got []string
		for _, s := range report.Rows[0].Total().TopFailingClients {
			got = append(got, s.Identity)
		}
		// Workload a exceeds only its own batch limit, and the policy denies the agent's workload c.
		requests := map[string]uint32{"agent": outcome.MaxBatches + 1, "caller": outcome.MaxBatches + 2}[role]
		if !slices.Equal(got, want) || report.Instances[0].Requests != requests {
			t.Errorf("%s: %d requests from %v, want %d from %v", role, report.Instances[0].Requests, got, requests, want)
		}
	}
}

func TestAggregator_SumsLoads(t *testing.T) {
	f := newAggregator(slog.New(slog.DiscardHandler))
	for _, revision := range []string{"old", "new"} {
		f.catalog.set("s", &view.Service{
			Name: "s", Endpoints: []view.Endpoint{{ID: "i-" + revision, Revision: revision}},
			Attributes: view.Attributes{Callers: []string{"caller/a", "caller/b"}},
		})
	}
	report := func(name string) {
		handle := f.newReportHandler("caller/" + name)
		for range 2 { // the second batch is a duplicate
			handle(&pb.ReportOutcomesRequest{Sequence: 1, Loads: []*pb.RevisionLoad{
				{Service: "s", Revision: "new", Ok: 5, Failed: 2, InFlight: 1},
				{Service: "s", Revision: "new", Ok: outcome.MaxCount + 1},
				{Service: "s", Revision: "old", Ok: 1},
				{Service: "unknown", Revision: "new", Ok: 1},
			}})
		}
	}
	for _, name := range []string{"a", "b", "denied"} {
		report(name)
	}
	got, forbidden := received(t, f.flush())["s"], f.discarded.Counts()[outcome.NotAllowed]
	want := []outcome.Load{{Service: "s", Revision: "new", OK: 10, Failed: 4, InFlight: 2}}
	if !reflect.DeepEqual(got.Loads, want) || len(got.Rows) > 0 || forbidden != 1 {
		t.Errorf("got %+v and %d forbidden; want the loads %v, no rows, 1 forbidden", got, forbidden, want)
	}
	f.catalog.set("s", nil)
	report("a")
	if m := f.flush(); m != nil {
		t.Errorf("batch after the service was forgotten = %v, want none", m)
	}
}

// received decodes the messages' reports, by service.
func received(t *testing.T, messages []*pb.ReportMergedRequest) map[string]*outcome.ServiceReport {
	t.Helper()
	out := map[string]*outcome.ServiceReport{}
	for _, m := range messages {
		for _, s := range m.GetServices() {
			out[s.GetService()] = &outcome.ServiceReport{}
			if err := out[s.GetService()].Decode(s.GetService(), s.GetData()); err != nil {
				t.Fatal(err)
			}
		}
	}
	return out
}

func TestAggregator_FollowsEndpointChanges(t *testing.T) {
	f := newAggregator(slog.New(slog.DiscardHandler))
	handle := f.newReportHandler("caller/c")
	for i, ids := range [][]string{{"a", "b"}, {"b", "c"}, {"a"}} {
		v := &view.Service{Name: "s"}
		for _, id := range ids {
			v.Endpoints = append(v.Endpoints, view.Endpoint{ID: id})
		}
		f.catalog.set("s", v)
		f.flush() // until then, results for the endpoints that have left are still accepted
		handle(&pb.ReportOutcomesRequest{Sequence: uint64(i + 1), Rows: []*pb.InstanceOutcomes{
			{Instance: "a", Ok: 1}, {Instance: "b", Ok: 1}, {Instance: "c", Ok: 1},
		}})
		var got, want []outcome.InstanceKey
		for _, row := range received(t, f.flush())["s"].Rows {
			got = append(got, row.Instance)
		}
		for _, id := range ids {
			want = append(want, outcome.KeyOf(id))
		}
		if !slices.Equal(got, want) {
			t.Errorf("forwarded rows for %v, want those of %v", got, ids)
		}
	}
}
