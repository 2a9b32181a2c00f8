package routestream_test

import (
	"context"
	"errors"
	"net"
	"testing"
	"time"

	"go.uber.org/goleak"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/metadata"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/internal/schema/wire"
	"github.com/fairlead-platform/fairlead/internal/stream/routestream"
	"github.com/fairlead-platform/fairlead/internal/testutil/gatewaytest"
	"github.com/fairlead-platform/fairlead/internal/testutil/grpctest"
	"github.com/fairlead-platform/fairlead/view"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

var leader = view.Epoch{Incarnation: "i", Number: 1, Nonce: "n"}

func admitAll(context.Context, routing.GatewayState) (view.Epoch, error) { return leader, nil }

func table(counter uint64, revisions ...string) *routing.Table {
	var routes []routing.Route
	for _, r := range revisions {
		service := r[:1]
		routes = append(routes, routing.Route{
			Service: service, Sequence: counter, Hosts: []string{service + ".localhost"},
			Splits: []routing.Split{{Revision: r, Percent: 100, Group: r, Allowed: []string{r}}},
		})
	}
	return routing.NewTable(view.Version{Incarnation: "i", Epoch: 1, Counter: counter}, leader, routes)
}

func nameInMetadata(ctx context.Context) (string, error) {
	md, _ := metadata.FromIncomingContext(ctx)
	if names := md.Get("name"); len(names) == 1 {
		return names[0], nil
	}
	return "", errors.New("no name")
}

// serve runs a server on loopback and returns a client of it.
func serve(t testing.TB, cfg routestream.Config) (*routestream.Server, pb.RouteServiceClient) {
	t.Helper()
	if cfg.Admit == nil {
		cfg.Admit = admitAll
	}
	cfg.PeerName = nameInMetadata
	s := routestream.New(cfg)
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	g := grpc.NewServer(routestream.ServerOptions()...)
	s.Register(g)
	done := make(chan error, 1)
	go func() { done <- grpctest.Serve(g, l) }()
	conn, err := grpc.NewClient(l.Addr().String(), grpc.WithTransportCredentials(insecure.NewCredentials()))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := conn.Close(); err != nil {
			t.Error(err)
		}
		g.Stop()
		if err := <-done; err != nil {
			t.Error(err)
		}
	})
	return s, pb.NewRouteServiceClient(conn)
}

// rawStream is a WatchRoutes stream driven by the test.
type rawStream struct {
	t testing.TB
	pb.RouteService_WatchRoutesClient
}

func watch(t testing.TB, c pb.RouteServiceClient, name string, hello *pb.RouteHello) rawStream {
	t.Helper()
	ctx, cancel := context.WithCancel(metadata.AppendToOutgoingContext(context.Background(), "name", name))
	t.Cleanup(cancel)
	f, err := c.WatchRoutes(ctx)
	if err != nil {
		t.Fatal(err)
	}
	if hello == nil {
		hello = &pb.RouteHello{Name: name, Session: "s1"}
	}
	r := rawStream{t, f}
	r.send(&pb.WatchRoutesRequest{Message: &pb.WatchRoutesRequest_Hello{Hello: hello}})
	return r
}

func (r rawStream) send(m *pb.WatchRoutesRequest) {
	r.t.Helper()
	if err := r.Send(m); err != nil {
		r.t.Fatal(err)
	}
}

func (r rawStream) ack(t *routing.Table) {
	r.t.Helper()
	h := wire.SnapshotRefProto(t.Version, t.Digest.String())
	r.send(&pb.WatchRoutesRequest{Message: &pb.WatchRoutesRequest_Ack{Ack: &pb.RouteAck{Serving: h, Persisted: h}}})
}

// next returns the next message, skipping heartbeats.
func (r rawStream) next() *pb.WatchRoutesResponse {
	r.t.Helper()
	for {
		m, err := r.Recv()
		if err != nil {
			r.t.Fatal(err)
		}
		if m.GetHeartbeat() == nil {
			return m
		}
	}
}

func (r rawStream) welcome() view.Epoch {
	r.t.Helper()
	m := r.next()
	if m.GetWelcome() == nil {
		r.t.Fatalf("got %v, want a welcome", m)
	}
	return wire.Epoch(m.GetWelcome().GetEpoch())
}

func (r rawStream) delta() routing.Delta {
	r.t.Helper()
	m := r.next()
	d, err := wire.Delta(m.GetRoutes())
	if m.GetRoutes() == nil || err != nil {
		r.t.Fatalf("got %v (%v), want a table", m, err)
	}
	return d
}

// awaitClose reads until the stream closes and returns the error.
func (r rawStream) awaitClose() error {
	r.t.Helper()
	deadline := time.AfterFunc(gatewaytest.Timeout, func() { r.t.Error("the stream did not close") })
	defer deadline.Stop()
	for {
		if _, err := r.Recv(); err != nil {
			return err
		}
	}
}
