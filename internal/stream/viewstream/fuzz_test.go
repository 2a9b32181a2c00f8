package viewstream_test

import (
	"context"
	"encoding/binary"
	"io"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"
	"google.golang.org/protobuf/proto"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/schema/viewdiff"
	"github.com/fairlead-platform/fairlead/internal/stream/viewstream"
)

// scripted is a stream that replays fuzz input as protobuf messages with two-byte length prefixes.
type scripted struct {
	grpc.ServerStream
	ctx context.Context
	in  []byte
}

func (s *scripted) Context() context.Context         { return s.ctx }
func (s *scripted) SendHeader(metadata.MD) error     { return nil }
func (s *scripted) Send(*pb.SubscribeResponse) error { return nil }
func (s *scripted) SendMsg(any) error                { return nil }
func (s *scripted) Recv() (*pb.SubscribeRequest, error) {
	m := &pb.SubscribeRequest{}
	return m, s.RecvMsg(m)
}

func (s *scripted) RecvMsg(m any) error {
	if len(s.in) < 2 {
		return io.EOF
	}
	n := min(int(binary.BigEndian.Uint16(s.in)), len(s.in)-2)
	err := proto.Unmarshal(s.in[2:2+n], m.(proto.Message))
	s.in = s.in[2+n:]
	return err
}

func script(f *testing.F, messages ...*pb.SubscribeRequest) []byte {
	var out []byte
	for _, m := range messages {
		b, err := proto.Marshal(m)
		if err != nil {
			f.Fatal(err)
		}
		out = append(binary.BigEndian.AppendUint16(out, uint16(len(b))), b...)
	}
	return out
}

// FuzzSubscriberMessages checks that no subscriber message crashes the server, registers another name
// or acknowledges an unpublished view.
func FuzzSubscriberMessages(f *testing.F) {
	hello := &pb.SubscribeRequest{Message: &pb.SubscribeRequest_Hello{Hello: &pb.SubscribeHello{Name: "g", Session: "s"}}}
	cached := &pb.SnapshotRef{Version: &pb.Version{Incarnation: first.Incarnation, Epoch: 1, Counter: 2}, Digest: "x"}
	edit := &pb.SubscribeRequest{Message: &pb.SubscribeRequest_Edit{Edit: &pb.SubscriptionEdit{
		Add: []*pb.Subscription{{Service: "a", Cached: cached}, {}}, Drop: []string{"a", "b"},
	}}}
	applied := &pb.SubscribeRequest{Message: &pb.SubscribeRequest_Applied{Applied: &pb.ViewsApplied{Views: []*pb.AppliedView{{Service: "a", Epoch: 9, Counter: 1 << 60}, {}}}}}
	f.Add(script(f, hello))
	f.Add(script(f, hello, edit, applied))
	f.Add(script(f, hello, &pb.SubscribeRequest{}, hello))
	f.Add(script(f, applied))
	tally := &pb.SubscribeRequest{Message: &pb.SubscribeRequest_Tally{Tally: &pb.RelayTally{Services: []*pb.SubscriberCounts{{Service: "a", Subscribers: 1 << 31, Versions: []*pb.VersionTally{{Epoch: 1, Counter: 2, Subscribers: 9}}}}}}}
	f.Add(script(f, hello, edit, tally))
	f.Fuzz(func(t *testing.T, in []byte) {
		s := viewstream.New(viewstream.Config{Peer: nameInMetadata})
		s.Views.BeginTerm(first)
		s.Views.Publish(published(first, "a", 2, 1), viewdiff.Adds)
		ctx, cancel := context.WithCancel(metadata.NewIncomingContext(t.Context(), metadata.Pairs("name", "g")))
		defer cancel()
		_ = s.Subscribe(&scripted{ctx: ctx, in: in}) // any error is acceptable
		s.Views.Publish(published(first, "a", 3, 2), viewdiff.Withdraws)
		for _, x := range s.Inspector.Subscribers() {
			if x.Name != "g" || x.Connected {
				t.Fatalf("unexpected state after the stream closed: %+v", x)
			}
		}
		for _, h := range s.Inspector.ServiceSubscribers("a") {
			if h.Current {
				t.Fatalf("the subscriber is current with a view that was never sent: %+v", h)
			}
		}
	})
}
