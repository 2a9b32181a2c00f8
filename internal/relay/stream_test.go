package relay_test

import (
	"context"
	"testing"
	"time"

	"google.golang.org/grpc"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/schema/viewdiff"
	"github.com/fairlead-platform/fairlead/internal/schema/wire"
	"github.com/fairlead-platform/fairlead/view"
)

// stream is a raw Subscribe stream driven by the test.
type stream struct {
	t testing.TB
	pb.SubscriptionService_SubscribeClient
	welcome   *pb.SubscribeWelcome
	epoch     view.Epoch
	rejection *pb.StreamRejection
	batch     []*pb.ViewChange // received, but not yet returned by next
}

func openStream(t testing.TB, at, role, name string, hello *pb.SubscribeHello) *stream {
	t.Helper()
	conn, err := grpc.NewClient(at, dial(role, name)...)
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithTimeout(context.Background(), waitTimeout)
	t.Cleanup(func() { cancel(); conn.Close() })
	return openStreamOn(ctx, t, conn, name, hello)
}

func openStreamOn(ctx context.Context, t testing.TB, conn *grpc.ClientConn, name string, hello *pb.SubscribeHello) *stream {
	t.Helper()
	s, err := pb.NewSubscriptionServiceClient(conn).Subscribe(ctx)
	if err != nil {
		t.Fatal(err)
	}
	if hello == nil {
		hello = &pb.SubscribeHello{Name: name, Session: "s", Library: "test", RelaysFailed: true}
	}
	r := &stream{t: t, SubscriptionService_SubscribeClient: s}
	r.send(&pb.SubscribeRequest{Message: &pb.SubscribeRequest_Hello{Hello: hello}})
	return r
}

func (r *stream) send(m *pb.SubscribeRequest) {
	if err := r.Send(m); err != nil {
		r.t.Logf("cannot send: %v", err) // Recv returns the cause
	}
}

func (r *stream) add(names ...string) {
	e := &pb.SubscriptionEdit{}
	for _, s := range names {
		e.Add = append(e.Add, &pb.Subscription{Service: s})
	}
	r.send(&pb.SubscribeRequest{Message: &pb.SubscribeRequest_Edit{Edit: e}})
}

func (r *stream) addCached(s *view.Service) {
	r.send(&pb.SubscribeRequest{Message: &pb.SubscribeRequest_Edit{Edit: &pb.SubscriptionEdit{
		Add: []*pb.Subscription{{Service: s.Name, Cached: wire.SnapshotRefProto(s.Version, viewdiff.DigestOf(s).String())}},
	}}})
}

// next returns the next message, skipping heartbeats and admission parameters.
func (r *stream) next() (*pb.SubscribeResponse, error) {
	for {
		if len(r.batch) > 0 {
			c := r.batch[0]
			r.batch = r.batch[1:]
			return &pb.SubscribeResponse{Message: &pb.SubscribeResponse_Change{Change: c}}, nil
		}
		m, err := r.Recv()
		if err != nil {
			return nil, err
		}
		switch x := m.GetMessage().(type) {
		case *pb.SubscribeResponse_Heartbeat, *pb.SubscribeResponse_Admission:
			continue
		case *pb.SubscribeResponse_Changes:
			r.batch = x.Changes.GetChanges()
			continue
		case *pb.SubscribeResponse_Welcome:
			previous := r.epoch.Incarnation
			if r.welcome, r.epoch = x.Welcome, wire.Epoch(x.Welcome.GetEpoch()); r.epoch.Incarnation == "" {
				r.epoch.Incarnation = previous
			}
		case *pb.SubscribeResponse_Rejection:
			r.rejection = x.Rejection
		}
		return m, nil
	}
}

// change returns the next change, skipping welcome messages.
func (r *stream) change() viewdiff.Change {
	r.t.Helper()
	for {
		m, err := r.next()
		if err != nil {
			r.t.Fatal(err)
		}
		if m.GetWelcome() != nil {
			continue
		}
		c, err := wire.Change(m.GetChange(), r.welcome.GetRegion(), r.epoch)
		if m.GetChange() == nil || err != nil {
			r.t.Fatalf("got %v (%v), want a change", m, err)
		}
		return c
	}
}

// fetchChange subscribes with a cached view and returns the change from it to version want.
func fetchChange(t testing.TB, at, name string, active *view.Service, want view.Version) viewdiff.Change {
	t.Helper()
	for end := time.Now().Add(waitTimeout); time.Now().Before(end); {
		r := openStream(t, at, "caller", name, nil)
		r.addCached(active)
		if c := r.change(); c.To == want {
			return c
		}
	}
	t.Fatalf("timed out waiting for version %s", want)
	return viewdiff.Change{}
}
