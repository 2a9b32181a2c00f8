package viewstream_test

import (
	"context"
	"errors"
	"fmt"
	"net"
	"strings"
	"testing"
	"time"

	"go.uber.org/goleak"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/metadata"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/schema/viewdiff"
	"github.com/fairlead-platform/fairlead/internal/schema/wire"
	"github.com/fairlead-platform/fairlead/internal/stream/viewstream"
	"github.com/fairlead-platform/fairlead/internal/testutil/grpctest"
	"github.com/fairlead-platform/fairlead/view"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

const waitTimeout = 20 * time.Second

var (
	first  = view.Epoch{Incarnation: "01JDXH3W8PZ6QK2M4N5R7S9TVW", Number: 1, Nonce: "n"}
	second = view.Epoch{Incarnation: first.Incarnation, Number: 2, Nonce: "m"}
)

// published returns a view with the given number of endpoints in rotation.
func published(e view.Epoch, service string, counter uint64, endpoints int) *view.Service {
	s := &view.Service{Name: service, Epoch: e, Version: view.Version{Incarnation: e.Incarnation, Epoch: e.Number, Counter: counter}}
	for i := range endpoints {
		s.Endpoints = append(s.Endpoints, view.Endpoint{ID: fmt.Sprintf("i%04d", i), Address: "127.0.0.1:1", Weight: 1000, Verdict: view.Eligible})
	}
	s.Zones = []view.ZoneStatus{{Group: service + "-00001", Counted: endpoints, InRotation: endpoints}}
	return s
}

func nameInMetadata(ctx context.Context) (role, name string, err error) {
	md, _ := metadata.FromIncomingContext(ctx)
	if names := md.Get("name"); len(names) == 1 {
		if role, name, ok := strings.Cut(names[0], "/"); ok {
			return role, name, nil
		}
		for _, role := range []string{"relay", "service"} {
			if strings.HasPrefix(names[0], role) {
				return role, names[0], nil
			}
		}
		return "gateway", names[0], nil
	}
	return "", "", errors.New("no name")
}

// serve runs a server on loopback and returns it with a dial function.
func serve(t testing.TB, cfg viewstream.Config) (*viewstream.Server, func() pb.SubscriptionServiceClient) {
	t.Helper()
	s, address := listen(t, cfg)
	return s, func() pb.SubscriptionServiceClient {
		conn, err := grpc.NewClient(address, grpc.WithTransportCredentials(insecure.NewCredentials()))
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { conn.Close() })
		return pb.NewSubscriptionServiceClient(conn)
	}
}

func listen(t testing.TB, cfg viewstream.Config) (s *viewstream.Server, address string) {
	t.Helper()
	cfg.Peer = nameInMetadata
	s = viewstream.New(cfg)
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	g := grpc.NewServer(viewstream.ServerOptions()...)
	s.Register(g)
	done := make(chan error, 1)
	go func() { done <- grpctest.Serve(g, l) }()
	t.Cleanup(func() {
		g.Stop()
		if err := <-done; err != nil {
			t.Error(err)
		}
	})
	return s, l.Addr().String()
}

// rawStream is a Subscribe stream driven by the test.
type rawStream struct {
	t testing.TB
	pb.SubscriptionService_SubscribeClient
	epoch view.Epoch
	batch []*pb.ViewChange // received, but not yet returned by change
	crash func()           // ends the stream without closing it cleanly
}

func subscribe(t testing.TB, c pb.SubscriptionServiceClient, name string, hello *pb.SubscribeHello) *rawStream {
	t.Helper()
	ctx, cancel := context.WithCancel(metadata.AppendToOutgoingContext(context.Background(), "name", name))
	t.Cleanup(cancel)
	stream, err := c.Subscribe(ctx)
	if err != nil {
		t.Fatal(err)
	}
	if hello == nil {
		hello = &pb.SubscribeHello{Name: name[strings.Index(name, "/")+1:], Session: "s1", Library: "test 1"}
	}
	r := &rawStream{t: t, SubscriptionService_SubscribeClient: stream, crash: cancel}
	r.send(&pb.SubscribeRequest{Message: &pb.SubscribeRequest_Hello{Hello: hello}})
	return r
}

func (r *rawStream) send(m *pb.SubscribeRequest) {
	r.t.Helper()
	if err := r.Send(m); err != nil {
		r.t.Fatal(err)
	}
}

func (r *rawStream) edit(e *pb.SubscriptionEdit) {
	r.t.Helper()
	r.send(&pb.SubscribeRequest{Message: &pb.SubscribeRequest_Edit{Edit: e}})
}

// add subscribes to services without a cached view.
func (r *rawStream) add(services ...string) *rawStream {
	r.t.Helper()
	e := &pb.SubscriptionEdit{}
	for _, s := range services {
		e.Add = append(e.Add, &pb.Subscription{Service: s})
	}
	r.edit(e)
	return r
}

// addCached subscribes to a service with s as the cached view.
func (r *rawStream) addCached(s *view.Service) *rawStream {
	r.t.Helper()
	r.edit(&pb.SubscriptionEdit{Add: []*pb.Subscription{{Service: s.Name, Cached: wire.SnapshotRefProto(s.Version, viewdiff.DigestOf(s).String())}}})
	return r
}

func (r *rawStream) ack(s *view.Service, nackReason string) {
	r.t.Helper()
	r.send(&pb.SubscribeRequest{Message: &pb.SubscribeRequest_Applied{Applied: &pb.ViewsApplied{Views: []*pb.AppliedView{
		{Service: s.Name, Epoch: s.Version.Epoch, Counter: s.Version.Counter, NackReason: nackReason},
	}}}})
}

// next returns the next message, skipping heartbeats.
func (r *rawStream) next() *pb.SubscribeResponse {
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

func (r *rawStream) welcome() *rawStream {
	r.t.Helper()
	m := r.next()
	if m.GetWelcome() == nil {
		r.t.Fatalf("got %v, want a welcome", m)
	}
	previous := r.epoch.Incarnation
	if r.epoch = wire.Epoch(m.GetWelcome().GetEpoch()); r.epoch.Incarnation == "" {
		r.epoch.Incarnation = previous
	}
	return r
}

func (r *rawStream) change() viewdiff.Change {
	r.t.Helper()
	m := &pb.SubscribeResponse{}
	if len(r.batch) == 0 {
		m = r.next()
		r.batch = m.GetChanges().GetChanges()
	}
	if len(r.batch) > 0 {
		m.Message, r.batch = &pb.SubscribeResponse_Change{Change: r.batch[0]}, r.batch[1:]
	}
	c, err := wire.Change(m.GetChange(), "", r.epoch)
	if m.GetChange() == nil || err != nil {
		r.t.Fatalf("got %v (%v), want a change", m, err)
	}
	return c
}

// awaitClose reads until the stream closes and returns the rejection, if any, and the error.
func (r *rawStream) awaitClose() (rejection *pb.StreamRejection, err error) {
	r.t.Helper()
	deadline := time.AfterFunc(waitTimeout, func() { r.t.Error("the stream did not close") })
	defer deadline.Stop()
	for {
		m, err := r.Recv()
		if err != nil {
			return rejection, err
		}
		if m.GetRejection() != nil {
			rejection = m.GetRejection()
		}
	}
}

// eventually polls until ok returns true.
func eventually(t testing.TB, desc string, ok func() bool) {
	t.Helper()
	for end := time.Now().Add(waitTimeout); time.Now().Before(end); time.Sleep(time.Millisecond) {
		if ok() {
			return
		}
	}
	t.Fatalf("timed out waiting for: %s", desc)
}

// subscriberSummary formats a service's subscribers, such as "a 1/3 current, b 1/2".
func subscriberSummary(s *viewstream.Server, service string) string {
	var out []string
	for _, h := range s.Inspector.ServiceSubscribers(service) {
		text := fmt.Sprintf("%s %d/%d", h.Name, h.Version.Epoch, h.Version.Counter)
		if h.Current {
			text += " current"
		}
		if !h.Connected {
			text += " disconnected"
		}
		if h.NackReason != "" {
			text += " nack: " + h.NackReason
		}
		out = append(out, text)
	}
	return strings.Join(out, ", ")
}
